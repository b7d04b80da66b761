"""A cluster under load whose nodes run either an older release or this tree.

The older release runs ``python -m paxos.cli serve`` from its unpacked wheel. Tests wait for a
number of acknowledged writes, or for a status.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import trio

from paxos import service
from paxos.client.client import Client
from paxos.core.config import FEATURE
from paxos.errors import OutcomeUnknown
from paxos.testing.processes import (
    ReplicaProcesses,
    free_base_port,
    replica_processes,
    serve_command,
)
from statemachines.edge_config.client import EdgeConfigClient
from tests.golden import release
from tests.waiting import until

NODES = (1, 2, 3)
WRITERS = 3
WAIT_S = 60.0
"""Only guards against a hang on a busy machine; it is not a guarantee."""

PAUSE_S = 0.01
"""Between one writer's writes. The load only detects loss, and leaves CPU for starting nodes."""

FEW_ENTRIES = 40
"""A snapshot every so many entries."""

NEVER = 1_000_000
"""Entries that no test here writes."""

OLD_CLIENT_PROGRAM = """
import sys

import trio

from paxos import service
from statemachines.edge_config.client import EdgeConfigClient


async def write(config, key):
    async with service.open_client(config, timeout=60) as client:
        store = EdgeConfigClient(client)
        number = 0
        while True:
            number += 1
            await store.put(key, b"%d" % number)
            print(number, flush=True)
            await trio.sleep(0.01)  # its pace: nobody waits for anything by it


trio.run(write, *sys.argv[1:])
"""
"""A client of the older release, which prints each acknowledged write."""

Fields = dict[str, Any]


@dataclass
class Acknowledged:
    """One writer's key, which it alone writes, with numbers that only grow."""

    key: str
    value: int = 0
    attempted: int = 0


class Load:
    """Continuous writers, and their acknowledged writes."""

    def __init__(self, store: EdgeConfigClient, old: Path, config: Path) -> None:
        self._store = store
        self._old, self._config = old, config
        self._mine = [Acknowledged(f"rolled/{writer}") for writer in range(WRITERS)]
        self._before = Acknowledged("rolled/before")
        self.written = [*self._mine, self._before]
        self._more = trio.Condition()
        self.scope = trio.CancelScope()

    @property
    def count(self) -> int:
        """How many writes were acknowledged."""
        return sum(each.value for each in self.written)

    async def run(self) -> None:
        """Write until ``scope`` is cancelled."""
        with self.scope:
            async with trio.open_nursery() as nursery:
                for each in self._mine:
                    nursery.start_soon(self._write, each)
                nursery.start_soon(self._write_by_release_before, self._before)

    async def _write(self, mine: Acknowledged) -> None:
        while True:
            mine.attempted += 1
            try:
                await self._store.put(mine.key, b"%d" % mine.attempted)
            except OutcomeUnknown:
                pass  # ``check`` accepts either outcome
            else:
                await self._note(mine, mine.attempted)
            await pause(PAUSE_S)

    async def _write_by_release_before(self, mine: Acknowledged) -> None:
        process = await trio.lowlevel.open_process(
            [sys.executable, "-c", OLD_CLIENT_PROGRAM, str(self._config), mine.key],
            env=release.environment(self._old),
            stdout=subprocess.PIPE,
        )
        assert process.stdout is not None
        try:
            printed = b""
            async for piece in process.stdout:
                *lines, printed = (printed + piece).split(b"\n")
                for line in lines:
                    await self._note(mine, int(line))
            raise AssertionError("the client of the release before ended; see standard error")
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
                await process.stdout.aclose()

    async def _note(self, mine: Acknowledged, number: int) -> None:
        async with self._more:
            mine.value = number
            self._more.notify_all()

    async def go_on_before(self, writes: int) -> None:
        """Wait for ``writes`` more acknowledged writes of the older release's client."""
        wanted = self._before.value + writes
        with trio.fail_after(WAIT_S):
            async with self._more:
                while self._before.value < wanted:
                    await self._more.wait()

    async def go_on(self, writes: int) -> None:
        """Wait until so many more writes were acknowledged."""
        wanted = self.count + writes
        with trio.fail_after(WAIT_S):
            async with self._more:
                while self.count < wanted:
                    await self._more.wait()

    async def check(self) -> None:
        """Read everything, linearizably: no read may miss what was acknowledged before it began."""
        for each in self.written:
            least = each.value
            item = (await self._store.get(each.key)).item
            found = 0 if item is None else int(item.value)
            assert found >= least, each
            # The other client's output may not have arrived yet.
            assert found <= each.attempted or each is self._before, each


@dataclass
class MixedCluster:
    """The processes of one cluster.

    Attributes:
        old: The older release, unpacked.
        config: The cluster file that it wrote; all nodes read it, whatever they run.
        logs: The directory of the nodes' standard error.
        new: Nodes that run this release; the others run the older one.
    """

    old: Path
    config: Path
    logs: Path
    processes: ReplicaProcesses = field(init=False)
    client: Client = field(init=False)
    load: Load = field(init=False)
    new: set[int] = field(default_factory=set)

    def command_for(self, node: int) -> Sequence[str]:
        """Return how a node is started, by the release that it runs."""
        if node in self.new:
            return serve_command(self.config)(node)
        arguments = ["serve", "--config", str(self.config), "--node", str(node)]
        return in_release(self.old, release.command(*arguments))

    async def upgrade(self, node: int) -> None:
        """Stop a node, and start it again with this release."""
        assert await self.processes.stop(node) == 0
        self.new.add(node)
        await self.processes.start(node)

    async def go_back(self, node: int) -> None:
        """Restart a node with the older release."""
        assert await self.processes.stop(node) == 0
        self.new.remove(node)
        await self.processes.start(node)

    async def step(self, writes: int = 30) -> None:
        """Wait for more writes, then verify all keys."""
        await self.load.go_on(writes)
        await self.load.go_on_before(3)
        await self.load.check()

    async def statuses(self) -> dict[int, Fields]:
        """Return the status of each reachable node."""
        answers = await self.client.status()
        return {each["node"]: each for each in answers.values() if "node" in each}

    async def wait_statuses(self, holds: Callable[[dict[int, Fields]], bool], what: str) -> None:
        """Poll all nodes until their statuses satisfy ``holds``."""
        seen: dict[int, Fields] = {}

        async def is_satisfied() -> bool:
            nonlocal seen
            return holds(seen := await self.statuses())

        await until(is_satisfied, lambda: f"{what}; {seen}")

    def log(self, node: int) -> str:
        """Return a node's standard error."""
        return (self.logs / f"node-{node}.log").read_text(encoding="utf-8")

    async def leader(self) -> int:
        """Wait until all nodes follow one leader; return it."""
        found: set[int] = set()

        def agreed(seen: dict[int, Fields]) -> bool:
            found.clear()
            found.update(fields["leader"] for fields in seen.values())
            return set(seen) == set(self.processes.running) and len(found) == 1 and 0 not in found

        await self.wait_statuses(agreed, "all nodes follow one leader")
        return found.pop()

    async def make_leader_new(self) -> None:
        """Make an upgraded node the leader of nodes that run the older release."""
        while (leader := await self.leader()) not in self.new:
            assert await self.processes.stop(leader) == 0
            await self.load.go_on(1)
            await self.processes.start(leader)

    async def wait_raised(self) -> None:
        """Wait until every node knows that the feature was raised."""

        def raised(seen: dict[int, Fields]) -> bool:
            features = [fields["configuration"]["feature"] for fields in seen.values()]
            return features == [FEATURE] * len(NODES)

        await self.wait_statuses(raised, "all nodes know the feature")

    async def end_load(self) -> None:
        """End the load, and wait until all nodes hold the same state."""
        self.load.scope.cancel()
        await self.wait_equal_states()
        await self.load.check()

    async def wait_equal_states(self) -> None:
        """Wait until all nodes hold the same state."""

        def equal(seen: dict[int, Fields]) -> bool:
            states = {(fields["applied_through"], fields["digest"]) for fields in seen.values()}
            taken = all(digest for _, digest in states)
            return taken and set(seen) == set(NODES) and len(states) == 1

        await self.wait_statuses(equal, "all nodes hold the same state")
        # Neither release sent a frame that the other could not decode.
        assert not [node for node in NODES if "bad frame" in self.log(node)]


def in_release(old: Path, command: Sequence[str]) -> list[str]:
    """Return a command line that runs ``command`` in an unpacked release."""
    return ["/usr/bin/env", f"PYTHONPATH={old}", "PYTHONSAFEPATH=1", *command]


async def pause(seconds: float) -> None:
    """Yield the CPU to the cluster's processes. No test depends on the duration."""
    with trio.move_on_after(seconds):
        await trio.sleep_forever()


async def raise_feature(rolling: MixedCluster) -> None:
    """Raise the feature level to the highest that this release supports."""
    latest = (await rolling.client.latest_configuration()).configuration
    wanted = replace(latest, version=latest.version + 1, feature=FEATURE)
    await rolling.client.reconfigure(wanted)


def compacted(seen: dict[int, Fields]) -> bool:
    """Whether all nodes have a snapshot, and a log that begins later."""
    return set(seen) == set(NODES) and all(
        fields["snapshot"] is not None and fields["compacted_through"] > 0
        for fields in seen.values()
    )


def bootstrap_with_old_release(
    tmp_path: Path,
    old: Path,
    storage: str,
    *,
    feature: int = release.LATEST.feature,
    entries: int = FEW_ENTRIES,
    secure: bool = False,
    machines: Sequence[str] = (),
) -> MixedCluster:
    """Bootstrap a three-node cluster with an older release.

    Args:
        tmp_path: The directory for the cluster and its logs.
        old: The older release, unpacked.
        storage: The storage backend.
        feature: The feature level. The release must support it.
        entries: How often a snapshot is taken.
        secure: Whether it uses mutual TLS.
        machines: Additional state machines, each as ``NAME=module:factory``.
    """
    directory = tmp_path / "cluster"
    arguments = ["init", str(directory), "--replicas", "3", "--storage", storage]
    arguments += ["--secure"] if secure else []
    arguments += [f"--machine={each}" for each in machines]
    made = release.run(old, [*arguments, "--base-port", str(free_base_port(3))])
    assert made.returncode == 0, made.stderr.decode()
    rolling = MixedCluster(old, directory / "cluster.toml", tmp_path)
    text = rolling.config.read_text()
    for key, value in {"feature": feature, "snapshot_entries": entries, "kept_entries": 5}.items():
        text, count = re.subn(rf"(?m)^{key} = .*$", f"{key} = {value}", text)
        assert count == 1
    rolling.config.write_text(text)
    return rolling


@asynccontextmanager
async def running(rolling: MixedCluster, nodes: Iterable[int]) -> AsyncIterator[MixedCluster]:
    """Start nodes, and a load of this release's client on the whole cluster."""
    async with (
        replica_processes(rolling.command_for, rolling.logs) as rolling.processes,
        service.open_client(rolling.config, timeout=WAIT_S) as rolling.client,
        trio.open_nursery() as nursery,
    ):
        await rolling.processes.start_all(nodes)
        store = EdgeConfigClient(rolling.client)
        rolling.load = Load(store, rolling.old, rolling.config)
        nursery.start_soon(rolling.load.run)
        yield rolling
        rolling.load.scope.cancel()
