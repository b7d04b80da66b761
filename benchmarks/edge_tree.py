"""Simulates 10,000 edges that follow one replica, directly and through a tree of relays.

``python -m benchmarks.edge_tree [--edges N] [--fan-out N]`` prints the replica's traffic and the
time until a change reaches the last edge. Edges run the real ``Follower`` and ``ConfigCopy`` on
virtual time. Each simulated process works and sends sequentially, with CPU costs measured on a
small machine. Network latency is constant. Status reports are omitted.
"""

from __future__ import annotations

import argparse
import gc
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final
from unittest import mock

import trio
from trio.testing import MockClock

from paxos import codec
from paxos.client.freshness import Answer
from paxos.core.client.events import Done
from paxos.core.messages import ReadAnswer, Status
from paxos.core.state_machine import Stamp
from paxos.edge import follower as edge_follower
from paxos.edge.conflicts import Rules
from paxos.edge.follower import Follower
from paxos.edge.staleness import EdgeStalenessTracker
from paxos.edge.uplink import Uplink
from paxos.logging import setup as log_setup
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config.client import put_command
from statemachines.edge_config.machine import EdgeConfig

SCOPE: Final = ("global/",)
RESPONSE_CPU_S: Final = 0.0002
"""The upstream's CPU time per request."""
APPLY_CPU_S: Final = 0.0012
"""An edge's CPU time to apply a change."""
DELAY_S: Final = 0.02
"""One-way network latency."""
BYTES_PER_S: Final = 12_500_000
"""A host's outgoing bandwidth: 100 Mbit/s."""
STARTS_S: Final = 5.0
"""The period over which edges start. Edges behind relays start after it."""


class Host:
    """A process with a state machine and followers."""

    def __init__(self, machine: EdgeConfig, cluster: str) -> None:
        self.machine = machine
        self.cluster = cluster
        self.slot = 0
        self.changed = trio.Event()
        self.changed_at = 0.0
        self.bytes_sent = 0
        self._free_at = 0.0
        self._sent_at = 0.0

    def apply(self, command: bytes) -> bytes:
        """Apply a command, and wake the watchers."""
        self.slot += 1
        now = int(trio.current_time() * 1e6)
        answer = self.machine.apply(command, Stamp(self.slot, now, now))
        self.changed.set()
        self.changed, self.changed_at = trio.Event(), trio.current_time()
        return answer

    async def work(self, seconds: float) -> None:
        """Wait for the CPU, and occupy it for the given time."""
        self._free_at = max(self._free_at, trio.current_time()) + seconds
        await trio.sleep_until(self._free_at)

    async def send(self, data: bytes) -> Answer:
        """Send a response, and return it on arrival."""
        frame = codec.encode(ReadAnswer(1, Status.DONE, self.slot, data))
        self.bytes_sent += len(frame) + 4
        start = max(self._sent_at, trio.current_time())
        self._sent_at = start + (len(frame) + 4) / BYTES_PER_S
        await trio.sleep_until(self._sent_at + DELAY_S)
        return Answer(self.slot, data)


class RemoteClient:
    """A client of a host, as the follower needs one."""

    urls = ()

    def __init__(self, host: Host) -> None:
        self._host = host
        self.cluster = host.cluster

    async def read(self, _machine: str, query: bytes, **_: object) -> Answer:
        """Run a query over the network."""
        await trio.sleep(DELAY_S)
        await self._host.work(RESPONSE_CPU_S)
        return await self._host.send(self._host.machine.query(query))

    async def read_many(self, machine: str, queries: Sequence[bytes], **_: object) -> list[Done]:
        """Run several queries."""
        return [Done(*await self.read(machine, query)) for query in queries]

    def rest(self) -> None:
        """Do nothing: disconnecting is free in this model."""

    async def watch_once(self, _machine: str, query: bytes) -> Answer:
        """Wait for changes over the network."""
        host = self._host
        await trio.sleep(DELAY_S)
        while (answer := host.machine.watch(query)) is None:
            await host.changed.wait()
        await host.work(RESPONSE_CPU_S)
        return await host.send(answer)


class LocalClient:
    """A client of an edge's own replica."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def read(self, _machine: str, query: bytes, **_: object) -> Answer:
        """Run a local query."""
        await trio.lowlevel.checkpoint()
        return Answer(self._host.slot, self._host.machine.query(query))

    async def execute(self, _machine: str, command: bytes) -> Answer:
        """Apply a command to the copy."""
        await self._host.work(APPLY_CPU_S)
        return Answer(self._host.slot, self._host.apply(command))

    async def watch_once(self, _machine: str, _query: bytes) -> None:
        """Wait for a local write, which never happens."""
        await trio.sleep_forever()


class NullReporter:
    """A stub reporter. Real reports are sent seconds later, and once a minute."""

    def __init__(self, *_: object, **_options: object) -> None:
        pass

    async def run(self, *_: object) -> None:
        """Report nothing."""
        await trio.sleep_forever()


def follower(edge: Host, cluster: Host, relay: Host | None, rng: random.Random) -> Follower:
    """Return the follower that updates an edge's copy."""

    @asynccontextmanager
    async def opening(host: Host) -> AsyncIterator[Any]:
        yield RemoteClient(host)

    local: Any = LocalClient(edge)
    return Follower(
        lambda: opening(cluster),
        None if relay is None else lambda: opening(relay),
        SCOPE,
        site="edge",
        name="edge",
        local=local,
        rate=256 * 1024,
        staleness=EdgeStalenessTracker(""),
        uplink=Uplink(log_setup.logger(node="edge")),
        log=log_setup.logger(node="edge"),
        rng=rng,
        rules=Rules({}),
        on_result=lambda _: None,
    )


@dataclass(frozen=True, slots=True)
class Figures:
    """The result of a simulation.

    Attributes:
        last_s: The time until a change reached the last edge.
        sent_bytes: The bytes that the replica sent for that change.
    """

    last_s: float
    sent_bytes: int


@mock.patch.object(edge_follower, "Reporter", NullReporter)
async def simulate(count: int, fan_out: int) -> Figures:
    """Simulate one change. With a fan-out, that many edges relay it to the others."""
    rng = random.Random(1)
    cluster = Host(EdgeConfig(), "c" * 32)
    cluster.apply(put_command("global/setting", b"0" * 100))
    edges = [Host(ConfigCopy(), f"edge {number}") for number in range(count)]
    async with trio.open_nursery() as nursery:

        async def run(number: int, relay: Host | None) -> None:
            await trio.sleep(STARTS_S * (rng.random() + (1.2 if relay else 0)))
            await follower(edges[number], cluster, relay, rng).run()

        for number in range(count):
            is_first = not fan_out or number < fan_out
            nursery.start_soon(run, number, None if is_first else edges[number % fan_out])
        await trio.sleep(3 * STARTS_S)
        before, began = cluster.bytes_sent, trio.current_time()
        cluster.apply(put_command("global/setting", b"1" * 100))
        for edge in edges:
            while edge.changed_at < began:
                await edge.changed.wait()
        last_s = max(edge.changed_at for edge in edges) - began
        sent_bytes = cluster.bytes_sent - before
        nursery.cancel_scope.cancel()
    return Figures(last_s, sent_bytes)


def main() -> None:
    """Simulate both, and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--edges", type=int, default=10_000)
    parser.add_argument("--fan-out", type=int, default=100)
    options = parser.parse_args()
    log_setup.configure(level="warning")
    gc.disable()  # it would look through all edges again and again
    print("layout           the last has a change after    the replica sends")
    for name, fan_out in (("flat", 0), (f"tree of {options.fan_out}", options.fan_out)):
        clock = MockClock(autojump_threshold=0)
        found = trio.run(simulate, options.edges, fan_out, clock=clock)
        sent = f"{found.sent_bytes / 1000:.0f} KB"
        print(f"{name:16} {found.last_s:26.2f} s {sent:>20}", flush=True)


if __name__ == "__main__":
    main()
