"""Records a cluster that started from a peer list, with its application's data; see ``make.py``.

| directory | state                                                                            |
|-----------|----------------------------------------------------------------------------------|
| ``a``     | node 1, a founder                                                                |
| ``b``     | a candidate: its log was absent at one start, and the intact ``node-2`` is back  |
| ``c``     | node 4, which replaced itself, and keeps the corrupt ``node-3.old``              |
| ``d``     | a candidate without a cluster, whose peer ``e`` has never started                |

The application writes one round before a snapshot, and one after it. The directories of ``a`` and
``c`` are copied while they run, so their logs end as in a crash. A third round follows the copy: it
shows what the release does next.
"""

from __future__ import annotations

import json
import shutil
import time
from datetime import date
from pathlib import Path
from typing import Any
from unittest import mock

import trio

import paxos
from paxos import typed
from paxos.tasks import Schedule
from tests.golden import peer_list, quirks
from tests.golden.peer_list import Nodes, Purge, purge, send_report

DAYS = {"from": date(2030, 1, 31)}


async def run_script(client: paxos.Client, round_number: int) -> dict[str, Any]:
    """Run one round of typed commands. Return their bytes and results, and the state after them."""
    shop, commands = typed.Client(client, "shop"), []
    apply = typed.Machine.apply
    applied: dict[int, dict[str, str]] = {}  # by slot, because every replica applies each command

    def record(machine: Any, command: bytes, at: paxos.Stamp) -> bytes:
        try:
            result = apply(machine, command, at)
        except paxos.CommandFailed as error:
            applied[at.slot] = {"bytes": command.hex(), "error": str(error)}
            raise
        except RuntimeError as error:  # from feature level 9, as in plain Python
            applied[at.slot] = {"bytes": command.hex(), "crash": type(error).__name__}
            raise
        applied[at.slot] = {"bytes": command.hex(), "result": result.hex()}
        return result

    with mock.patch.object(typed.Machine, "apply", record):
        for command in quirks.script(round_number):
            text, last_slot = repr(command), max(applied, default=0)
            try:
                outcome = repr(await shop.submit(command))
            except paxos.CommandFailed as error:
                outcome = repr(error)
            assert max(applied) > last_slot, f"{text} was not recorded"
            commands.append({"call": f"{text} -> {outcome}", **applied[max(applied)]})
    return {"commands": commands, "shop": await peer_list.read_shop(client)}


async def write_tasks(client: paxos.Client, phase: str) -> None:
    """Leave a finished task, queued ones, one that depends on them, and two schedules."""
    tasks = client.tasks
    await client.config.put(f"{phase}/fps", 25)
    async with tasks.worker(send_report, name=phase):  # by default, the host's name
        done = await tasks.submit(send_report.options(id=f"{phase}-done"), "ops", DAYS)
        await done.result()
    queued = purge.options(id=f"{phase}-default", wait_for_node=True)
    await tasks.submit(queued, Purge("ann", dry_run=True))
    urgent = queued.options(id=f"{phase}-urgent", priority=10)
    await tasks.submit(urgent, Purge("bob", dry_run=False), keep_days=7)
    blocked = send_report.options(id=f"{phase}-blocked", after=[f"{phase}-urgent"])
    await tasks.submit(blocked.options(wait_for_node=True), "sales", DAYS)
    daily = Schedule(f"{phase}-daily", cron="30 6 * * *", zone="Europe/Berlin", missed="all")
    await tasks.schedule(daily, send_report, "sales", DAYS)
    often = Schedule(f"{phase}-often", every=43_200.5, overlap="wait")
    await tasks.schedule(often, purge, Purge("cy"))


async def leave_candidate(nodes: Nodes, directory: Path, peers: str) -> None:
    """Start a node without its peers, and stop it once it is a candidate."""
    nodes.start_soon(directory.name, peers)
    while not (directory / "candidate").exists():  # noqa: ASYNC110 - a file gives no event
        await trio.sleep(0.05)
    await nodes.stop(directory.name)


def strip_paths(directory: Path) -> None:
    """Remove this machine's directories from the tracebacks in the event logs."""
    for events in directory.rglob("events.jsonl"):
        data = events.read_bytes()
        for root in (Path(paxos.__file__).parents[1], Path(__file__).parents[2]):
            data = data.replace(f"{root}/".encode(), b"")
        events.write_bytes(data)


async def write(directory: Path) -> None:
    """Create the directories and ``contents.json`` below ``directory``."""
    live = directory.with_name("live")
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            nodes = Nodes(live, nursery)
            await nodes.start("abc")
            client = nodes.running["a"].client
            rounds = [await run_script(client, 1)]
            await write_tasks(client, "snapshot")

            await nodes.stop("c")
            for path in (live / "c" / "node-3").iterdir():
                if path.name != "identity" and path.is_file():
                    with path.open("r+b") as file:
                        file.write(b"\xff" * 8192)
            await nodes.start("c")
            for name in "abc":
                await client.take_snapshot(f"memory://{name}")
            rounds.append(await run_script(client, 2))
            await write_tasks(client, "tail")

            state, time_us = await peer_list.take_inventory(client), time.time_ns() // 1000
            await nodes.stop("b")
            for name in "abc":
                shutil.copytree(live / name, directory / name)
            rounds.append(await run_script(client, 3))
            await nodes.stop("ac")

            nodes = Nodes(directory, nursery)
            (directory / "b" / "node-2").rename(live / "unmounted")
            await leave_candidate(nodes, directory / "b", "abc")
            (live / "unmounted").rename(directory / "b" / "node-2")
            await leave_candidate(nodes, directory / "d", "de")
    strip_paths(directory)
    contents = {"time_us": time_us, "state": state, "rounds": rounds}
    (directory / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
