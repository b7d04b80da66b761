"""Edges under random faults: hours of disconnection, restarts and a faulty relay.

``python -m tests.edge.test_random_faults 0 2000`` runs that range of seeds.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from unittest import mock

import pytest
import trio
from trio.testing import MockClock

from paxos.edge import follower
from paxos.edge.follower import elapsed_us
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config import client
from tests.edge import faulty_relays
from tests.edge.virtual_network import KEYS, OTHERS, SCAN, Cluster, Edge, FakeClient, state_of
from tests.waiting import until

FALSE_DATA_MAX_S = 60.0
"""How long an edge may serve data that a relay falsified."""

RELAY_CLASSES = [
    ConfigCopy,
    ConfigCopy,
    faulty_relays.Alters,
    faulty_relays.LeavesOut,
    faulty_relays.HoldsBack,
    faulty_relays.Invents,
]


class FaultSchedule:
    """One random schedule and its invariants.

    Args:
        seed: Determines every random choice.
    """

    def __init__(self, seed: int) -> None:
        rng = self.rng = random.Random(seed)
        self.cluster = Cluster(keep=rng.choice([6, 60, 10_000]))
        make = rng.choice(RELAY_CLASSES)
        self.edges: list[Edge] = []
        for depth in range(rng.choice([2, 2, 3])):
            rule = rng.choice(["refuse", "last-writer", "site-wins"])
            relay = self.edges[-1] if depth else None
            made = ConfigCopy if depth else make  # only the first may be faulty
            self.edges.append(Edge(self.cluster, rng, relay, make=made, rule=rule))
        self.is_honest = make is ConfigCopy
        self.made: dict[bytes, Edge] = {}
        self.revisions = dict.fromkeys(self.edges, 0)
        self.wrong_since: dict[Edge, float] = {}

    async def play(self) -> None:
        """Run the schedule. A violated invariant raises AssertionError."""
        rng = self.rng
        async with trio.open_nursery() as nursery:
            for edge in self.edges:
                edge.look = self.look
                nursery.start_soon(edge.run)
            for step in range(rng.randint(20, 80)):
                self.happen(b"%d" % step)
                pause = rng.random() * rng.choice([0.3, 0.3, 3, 30, 100])
                await self.watch(pause if rng.random() < 0.995 else 7200)
            for edge in self.edges:
                edge.cable.set(True)
            await self.watch(400)
            self.judge()
            nursery.cancel_scope.cancel()

    def happen(self, name: bytes) -> None:
        """Perform one random action."""
        rng, chance = self.rng, self.rng.random()
        edge = rng.choice(self.edges)
        if chance < 0.35:
            for _ in range(rng.choice([1, 1, 1, 9])):
                key = rng.choice(KEYS + 4 * OTHERS)
                is_put = rng.random() < 0.8
                self.cluster.apply(
                    client.put_command(key, b"c" + name) if is_put else client.delete_command(key)
                )
        elif chance < 0.7:
            if edge.put(rng.choice(KEYS), b"s" + name):
                self.made[b"s" + name] = edge
        elif chance < 0.92:
            edge.cable.set(not edge.cable.is_up)
        else:
            edge.crash()

    async def watch(self, seconds: float) -> None:
        """Advance time with periodic checks, in addition to the check at each change of a copy."""
        end = trio.current_time() + seconds
        while trio.current_time() < end:
            await trio.sleep(min(end - trio.current_time(), max(5, seconds / 20)))
            for edge in self.edges:
                if edge.machine._cluster_id:
                    self.look(edge)

    def look(self, edge: Edge) -> None:
        """Check what an edge shows now."""
        revision, shown = edge.machine._store.revision, state_of(edge.machine)
        states = self.cluster.states
        is_so = revision < len(states) and shown == states[revision]
        if self.is_honest or edge.relay is None:
            assert is_so, f"shows {shown} at {revision}, which never was"
            assert revision >= self.revisions[edge], "goes back"
            self.revisions[edge] = revision
            known = self.cluster.revision_at((elapsed_us() - edge.ages.age(elapsed_us(), 0)) / 1e6)
            # A key created and deleted since then is not missing. A negative revision gives no
            # bound.
            is_fresh = shown in states[max(known, 0) :]
            assert is_fresh, f"is older than it says: at {revision}, not {known}"
        elif is_so:
            self.wrong_since.pop(edge, None)
        else:
            now = trio.current_time()
            since = max(self.wrong_since.setdefault(edge, now), edge.link.since, edge.process.since)
            assert now - since < FALSE_DATA_MAX_S, f"shows {shown} for {now - since:.0f} s"

    def judge(self) -> None:
        """Check the final state, after all connections have been up for a while."""
        for edge in self.edges:
            assert state_of(edge.machine) == self.cluster.states[-1], "not what the cluster has"
        if self.is_honest:
            said = {why for edge in self.edges for why in edge.errors}
            assert said <= {"the copy does not catch up with the cluster"}, (
                f"a sound relay is said to lie: {said}"
            )
        written = Counter(self.cluster.written)
        kept = {value for value, _ in self.cluster.states[-1].values()}
        for value, edge in self.made.items():
            judged = {each.applied for each in edge.judged if value in each.wanted.values()}
            assert len(judged) == 1, f"{value!r}: reported as {judged}"
            assert written[value] == judged.pop(), f"{value!r}: written {written[value]} times"
            assert written[value] or value in kept, f"{value!r}: lost"


def run_seed(seed: int) -> None:
    """Run one schedule."""
    runner = trio._core._run
    runner._ALLOW_DETERMINISTIC_SCHEDULING = True
    runner._r.seed(seed)
    day = FaultSchedule(seed)
    # Most of the time nothing happens.
    with mock.patch.multiple(follower, POLL_INTERVAL_S=30.0, SCAN_REVISIONS_MAX=SCAN):
        trio.run(day.play, clock=MockClock(autojump_threshold=0))


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 40, 10))
def test_edges_under_random_faults_serve_valid_states_and_lose_no_write(first: int) -> None:
    for seed in range(first, first + 10):
        try:
            run_seed(seed)
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise


def test_edge_without_write_permission_keeps_replicating() -> None:
    async def follow() -> None:
        rng = random.Random(1)
        cluster = Cluster(keep=60)
        edge = Edge(cluster, rng)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(edge.run)
            await until(lambda: edge.put("a/1", b"site"), "the first copy")
            for value in (b"1", b"2", b"3"):
                await trio.sleep(10)
                cluster.apply(client.put_command("a/2", value))
                await trio.sleep(1)
                assert state_of(edge.machine) == cluster.states[-1]
            nursery.cancel_scope.cancel()

    with mock.patch.object(FakeClient, "forbids", True):
        trio.run(follow, clock=MockClock(autojump_threshold=0))


def test_staleness_stays_bounded_and_correct_under_continuous_writes() -> None:
    async def follow() -> None:
        cluster = Cluster(keep=10_000)
        edge = Edge(cluster, random.Random(1))

        async def cross(seconds: float) -> bool:
            """Deliver every request, and make a change while it is in flight."""
            cluster.apply(client.put_command("a/2", b"%d" % cluster.slot))
            await trio.sleep(0.1)
            return True

        edge.link.cross = cross
        async with trio.open_nursery() as nursery:
            nursery.start_soon(edge.run)
            await until(lambda: edge.machine._cluster_id, "the first copy")
            for _ in range(30):
                await trio.sleep(1)
                age = edge.ages.age(elapsed_us(), 0)
                assert age < 2 * follower.POLL_INTERVAL_S * 1e6
                then = cluster.revision_at((elapsed_us() - age) / 1e6 - 0.001)
                assert edge.machine._store.revision >= then
            nursery.cancel_scope.cancel()

    trio.run(follow, clock=MockClock(autojump_threshold=0))


if __name__ == "__main__":
    for number in range(*map(int, sys.argv[1:])):
        try:
            run_seed(number)
        except BaseException as failure:  # noqa: BLE001 - all seeds are played
            while isinstance(failure, BaseExceptionGroup):
                failure = failure.exceptions[0]
            print(number, f"{type(failure).__name__}: {failure}")
        if number % 100 == 99:
            print("played through", number, flush=True)
