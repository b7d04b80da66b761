"""Records the application in ``hotel.py`` on one node with an archive; see ``make.py``.

| path              | contents                                                                    |
|-------------------|-----------------------------------------------------------------------------|
| ``cluster``       | round 1, a snapshot, rounds 2 and 3, and their results record               |
| ``archive``       | the same history, with that snapshot                                        |
| ``edge``          | pending writes of every kind, in its snapshot and in the log after it       |
| ``contents.json`` | what the release reported, and what it did next with a copy of all of these |

The tasks are in every state of a relay. Those of ``confirm`` are only in the outbox. Those of
``clean`` and ``bill`` from round 1 have moved to the task log. Later ones of ``bill`` are
in both, as after a relay that crashed.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import chdir, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import trio

import paxos
from paxos import cluster
from paxos.archive import settings
from paxos.archive.files import ClusterArchive
from paxos.tasks import TaskFunction, relay
from paxos.testing.processes import free_base_port
from paxos.testing.replay import check_replay
from tests.golden import hotel
from tests.golden.any_release import archiver_of
from tests.golden.hotel import SITE

MACHINES = {
    "config": "paxos:EdgeConfig",
    "tasks": "paxos:TaskLog",
    "hotel": "tests.golden.hotel:machine",
    "lift": "tests.golden.hotel:lift_machine",
}


Condition = Callable[[], Awaitable[bool]]


async def until(condition: Condition) -> None:
    """Poll without ``tests.waiting``, which is written for this tree and not for a release."""
    with trio.fail_after(120):
        while not await condition():  # noqa: ASYNC110 - files and statuses give no event
            await trio.sleep(0.05)


@contextmanager
def relative_archive(directory: Path) -> Iterator[None]:
    """Work in ``directory``, and let nodes store their archive's path relative to it.

    The policy would otherwise send every test to one absolute path, outside its own directory.
    """
    create = settings.ArchiveSettings

    def create_relative(location: str, retention_us: int) -> settings.ArchiveSettings:
        return create(os.path.relpath(location), retention_us)

    with chdir(directory), mock.patch.object(settings, "ArchiveSettings", create_relative):
        yield


async def relay_until(
    client: paxos.Client, condition: Condition, *functions: TaskFunction[..., Any]
) -> None:
    """Relay tasks without a worker, which would also run them."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(relay.Relay(client, "tasks", functions).run)
        await until(condition)
        nursery.cancel_scope.cancel()


async def archive_snapshot(node: paxos.Node, files: ClusterArchive) -> None:
    """Take a snapshot, and wait until the archive has it."""

    async def is_archived() -> bool:
        archiver_of(node).writer.checks.request_check()
        return any(each.last >= through for each in files.list_snapshots())

    through = node.applied_through
    await node.client.take_snapshot(node.client.endpoints[0])
    # A log that begins at slot 1 needs no snapshot, so the archive must be told that one is due.
    with mock.patch("paxos.archive.snapshot_uploads.REPLAY_BYTES_MIN", 1):
        await until(is_archived)


async def write_node(node: paxos.Node, files: ClusterArchive) -> dict[str, Any]:
    """Run three rounds, with a snapshot after the first. Return their results and the state."""
    client = node.client

    async def has_only_confirmations() -> bool:
        return list(await hotel.count_enqueued(client)) == ["confirm"]

    async def has_failed_to_remove() -> bool:
        return removal.called

    rounds = [await hotel.run_round(client, 1)]
    await relay_until(client, has_only_confirmations, hotel.clean, hotel.bill)
    badge = hotel.badge_task("front_desk").options(id="badge", wait_for_node=True)
    await client.tasks.submit(badge, "guest 1")
    await archive_snapshot(node, files)

    await hotel.submit(client, hotel.booking(9), key="expired", key_ttl=0.001)
    rounds.append(await hotel.run_round(client, 2))
    with mock.patch.object(relay, "removal_command", side_effect=paxos.PaxosError) as removal:
        await relay_until(client, has_failed_to_remove, hotel.bill)
    rounds.append(await hotel.run_round(client, 3))
    assert await hotel.submit(client, hotel.booking(1), key="guest 1") == rounds[0]["book"]
    return {"rounds": rounds, "state": await hotel.take_inventory(client)}


async def write_edge(edge: paxos.Node, phase: str) -> None:
    """Make one pending write of every kind. The cluster will have changed ``contested``."""
    config, prefix = edge.client.config, f"{SITE}{phase}/"
    await config.put(f"{prefix}json", {"lux": 300})
    await config.put(f"{prefix}bytes", b"\xff\x00")
    await config.put(f"{prefix}contested", "site")
    await config.delete(f"{prefix}deleted")
    found = await config.get(f"{prefix}compared")
    assert await config.compare_and_set(found.key, found.changed, "site")
    assert await config.transaction({}, put={f"{prefix}new": 1}, delete=[f"{prefix}json"])
    await config.put(f"{prefix}json", {"lux": 500})


async def write(directory: Path) -> None:
    """Create the directories and ``contents.json`` below ``directory``."""
    live, phases = directory.with_name("live-hotel"), ("snapshot", "tail")
    made = cluster.bootstrap_cluster(
        live / "cluster", replicas=1, machines=MACHINES, base_port=free_base_port(1)
    )
    made = replace(made, limits=replace(made.limits, kept_entries=5))
    made.path.write_text(cluster.dump(made))
    archive = live / "archive"

    with relative_archive(live):
        async with paxos.open_node(made, 1, archive=archive) as node:
            config = node.client.config
            for phase in phases:
                for name in ("contested", "deleted", "compared"):
                    await config.put(f"{SITE}{phase}/{name}", "first")
            async with hotel.open_lobby(live):
                pass  # it has fetched its first copy
            for phase in phases:
                await config.put(f"{SITE}{phase}/contested", "cluster")
            contents = await write_node(node, ClusterArchive(str(archive), made.cluster))
        async with hotel.open_lobby(live) as edge:
            await write_edge(edge, "snapshot")
            await edge.client.take_snapshot(edge.url)
            await write_edge(edge, "tail")
            contents["edge"] = await hotel.list_site(edge.client)
            shutil.copytree(live, directory)  # while the edge runs, so its log ends as in a crash

        contents["time_us"] = time.time_ns() // 1000
        contents["history"] = hotel.list_history(archive)
        report = check_replay(made.data_directory(1), hotel.MACHINES)
        contents["replay"] = hotel.summarize(report)
        async with paxos.open_node(made, 1) as node:
            async with node.client.tasks.worker(*hotel.TASKS_SINCE_0_9):
                await until(lambda: hotel.is_relayed(node.client))
                contents["task results"] = await hotel.wait_task_results(node.client)
            contents["next round"] = await hotel.run_round(node.client, 4)
            contents["uploaded"] = await hotel.upload(node.client, live)
    (directory / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
