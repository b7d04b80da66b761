"""10,000 edges that follow one replica, and the same in a tree, simulated.

``python -m benchmarks.edge_tree [--edges N] [--fan-out N]`` prints what the replica sends, and how
soon the last edge has a change. Edges run the product's own code (``Follower`` and ``ConfigCopy``)
on virtual time. Modelled are processes and links: a process does one thing at a time, which takes
about as long as it did on a small machine; what it sends leaves one after another; and a link takes
as long for everything. What edges report of themselves is left out.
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
from paxos.edge.staleness import CopyStaleness
from paxos.edge.uplink import Uplink
from paxos.logging import setup as log_setup
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config.client import put_command
from statemachines.edge_config.machine import EdgeConfig

SCOPE: Final = ("global/",)
ANSWER_S: Final = 0.0002
"""Processor time of who is followed, to answer one question."""
TAKE_S: Final = 0.0012
"""Processor time of an edge, from a change's arrival until it has it."""
DELAY_S: Final = 0.02
"""One way over a link."""
BYTES_PER_S: Final = 12_500_000
"""What a host sends at most: 100 megabits."""
STARTS_S: Final = 5.0
"""For so long edges begin; in a tree, those that follow others begin after that."""


class Host:
    """A process with a state machine, and who follow it."""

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
        """Run a command, and wake who waits for something new."""
        self.slot += 1
        now = int(trio.current_time() * 1e6)
        answer = self.machine.apply(command, Stamp(self.slot, now, now))
        self.changed.set()
        self.changed, self.changed_at = trio.Event(), trio.current_time()
        return answer

    async def work(self, seconds: float) -> None:
        """Take the processor for so long, once it is free."""
        self._free_at = max(self._free_at, trio.current_time()) + seconds
        await trio.sleep_until(self._free_at)

    async def send(self, data: bytes) -> Answer:
        """Send an answer; return it when it has arrived."""
        frame = codec.encode(ReadAnswer(1, Status.DONE, self.slot, data))
        self.bytes_sent += len(frame) + 4
        start = max(self._sent_at, trio.current_time())
        self._sent_at = start + (len(frame) + 4) / BYTES_PER_S
        await trio.sleep_until(self._sent_at + DELAY_S)
        return Answer(self.slot, data)


class Line:
    """A client of a host, as the follower needs one."""

    urls = ()

    def __init__(self, host: Host) -> None:
        self._host = host
        self.cluster = host.cluster

    async def read(self, _machine: str, query: bytes, **_: object) -> Answer:
        """Ask over a link."""
        await trio.sleep(DELAY_S)
        await self._host.work(ANSWER_S)
        return await self._host.send(self._host.machine.query(query))

    async def read_many(self, machine: str, queries: Sequence[bytes], **_: object) -> list[Done]:
        """Ask several things."""
        return [Done(*await self.read(machine, query)) for query in queries]

    def rest(self) -> None:
        """Leave: that costs nothing here."""

    async def watch_once(self, _machine: str, query: bytes) -> Answer:
        """Wait for news over a link."""
        host = self._host
        await trio.sleep(DELAY_S)
        while (answer := host.machine.watch(query)) is None:
            await host.changed.wait()
        await host.work(ANSWER_S)
        return await host.send(answer)


class Inside:
    """A client of an edge's own replica."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def read(self, _machine: str, query: bytes, **_: object) -> Answer:
        """Ask."""
        await trio.lowlevel.checkpoint()
        return Answer(self._host.slot, self._host.machine.query(query))

    async def execute(self, _machine: str, command: bytes) -> Answer:
        """Take something over."""
        await self._host.work(TAKE_S)
        return Answer(self._host.slot, self._host.apply(command))

    async def watch_once(self, _machine: str, _query: bytes) -> None:
        """Wait for a write of the site: there is none."""
        await trio.sleep_forever()


class Silent:
    """In place of who reports for an edge: reports come seconds later, and once a minute."""

    def __init__(self, *_: object) -> None:
        pass

    async def run(self, *_: object) -> None:
        """Say nothing."""
        await trio.sleep_forever()


def follower(edge: Host, cluster: Host, relay: Host | None, rng: random.Random) -> Follower:
    """Return what keeps an edge's copy up to date."""

    @asynccontextmanager
    async def opening(host: Host) -> AsyncIterator[Any]:
        yield Line(host)

    local: Any = Inside(edge)
    return Follower(
        lambda: opening(cluster),
        None if relay is None else lambda: opening(relay),
        SCOPE,
        site="edge",
        name="edge",
        local=local,
        rate=256 * 1024,
        staleness=CopyStaleness(""),
        uplink=Uplink(log_setup.logger(node="edge")),
        log=log_setup.logger(node="edge"),
        rng=rng,
        rules=Rules({}),
        on_result=lambda judged: None,
    )


@dataclass(frozen=True, slots=True)
class Figures:
    """What came out.

    Attributes:
        last_s: From a change until the last edge had it.
        sent_bytes: What the replica sent for it.
    """

    last_s: float
    sent_bytes: int


@mock.patch.object(edge_follower, "Reporter", Silent)
async def simulate(count: int, fan_out: int) -> Figures:
    """Let edges follow a replica, all or (with a fan-out) so many, and the others those."""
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
