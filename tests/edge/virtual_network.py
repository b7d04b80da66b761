"""A cluster, edges and the network between them, on virtual time.

Edges run the production code (``Follower``, its dependencies and ``ConfigCopy``). Only the clients
are fakes: they delay requests and lose requests or responses. A seed determines the schedule.
"""

from __future__ import annotations

import random
from bisect import bisect_right
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import trio

from paxos.client.freshness import Answer
from paxos.core.client.events import Done, Failed, Outcome, Unknown
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.edge.conflicts import Rules, UploadResult
from paxos.edge.follower import Follower
from paxos.edge.staleness import EdgeStalenessTracker
from paxos.edge.uplink import Uplink
from paxos.errors import OutcomeUnknown, RequestForbidden, RequestRefused
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config import client
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.mvcc import KEY, REVISION, VALUE

SCOPE = ("a/", "g/")
KEYS = ("a/1", "a/2", "a/3", "g/1")
OTHERS = ("b/1", "b/2")
CLUSTER = "c" * 32
SCAN = 4
"""The number of revisions that a replica scans for one response."""

State = dict[str, tuple[bytes, int]]
"""Maps each key to its value and the revision of its last change."""


class MachineHost:
    """A running state machine, with an event that signals its changes."""

    def __init__(self, machine: EdgeConfig) -> None:
        self.machine = machine
        self.slot = 0
        self.changed = trio.Event()

    def apply(self, command: bytes) -> bytes:
        self.slot += 1
        now = int(trio.current_time() * 1e6)
        try:
            return self.machine.apply(command, Stamp(self.slot, now, now))
        finally:
            self.changed.set()
            self.changed = trio.Event()


class Cluster(MachineHost):
    """The configuration store and its complete history."""

    def __init__(self, keep: int) -> None:
        limits = EdgeConfigLimits(keep_revisions=keep, answer_items_max=5, scan_max=SCAN)
        super().__init__(EdgeConfig(limits))
        self.written: list[bytes] = []
        """Every value ever written to the user keys, in order."""
        self.states: list[State] = [{}]
        """By revision, the keys in scope."""
        self.times = [0.0]
        """By revision, when it was made."""

    def apply(self, command: bytes) -> bytes:
        answer = super().apply(command)
        if self.machine._store.revision == len(self.states):
            self.states.append(state_of(self.machine))
            self.times.append(trio.current_time())
            changes = self.machine._store.log.get(len(self.times) - 1, ())
            self.written += [new[VALUE] for new, _ in changes if new[KEY] in KEYS and new[VALUE]]
        return answer

    def revision_at(self, moment: float) -> int:
        """Return the latest revision at the given time."""
        return bisect_right(self.times, moment) - 1


def state_of(machine: EdgeConfig) -> State:
    """Return the replicated keys in scope, without pending writes."""
    live = map(machine._store.newest_version, machine._store.latest)
    return {
        each[KEY]: (each[VALUE], each[REVISION])
        for each in live
        if each[VALUE] is not None and each[KEY].startswith(SCOPE)
    }


class Hop:
    """One cable or process on a network route."""

    def __init__(self) -> None:
        self.is_up = True
        self.since = 0.0

    def set(self, is_up: bool) -> None:
        self.is_up, self.since = is_up, trio.current_time()


class Route:
    """A lossy network route of one or more hops, each of which can go down."""

    def __init__(self, rng: random.Random, *stretches: Hop) -> None:
        self._rng = rng
        self._stretches = stretches

    @property
    def is_up(self) -> bool:
        return all(each.is_up for each in self._stretches)

    @property
    def since(self) -> float:
        """When a hop last went up or down."""
        return max(each.since for each in self._stretches)

    async def cross(self, seconds: float) -> bool:
        """Send a message, and return whether it arrives before the timeout."""
        await trio.sleep(self._rng.random() * 0.1)
        if self.is_up and self._rng.random() > 0.01:
            return True
        await trio.sleep(seconds)
        self._stretches[0].since = trio.current_time()  # to the sender, a loss is an outage
        return False


class FakeClient:
    """A fake client with exactly the guarantees of ``paxos.Client``."""

    urls = ("tcp://somewhere:1",)
    forbids = False
    """Whether the cluster denies all writes from edges."""

    def __init__(self, place: MachineHost, link: Route | None, rng: random.Random) -> None:
        self._place = place
        self._link = link
        self._rng = rng
        self.cluster = CLUSTER if isinstance(place, Cluster) else "an edge's own"

    async def read(self, machine: str, query: bytes, **options: Any) -> Answer:
        if self._link is None:
            await trio.lowlevel.checkpoint()
        elif not await self._link.cross(options.get("timeout", 10.0)):
            raise RequestRefused("no answer in time")
        return Answer(self._place.slot, self._place.machine.query(query))

    async def query(self, machine: str, query: bytes, *_: object) -> Answer:
        return await self.read(machine, query)

    async def read_many(self, machine: str, queries: Sequence[bytes], **_: object) -> list[Done]:
        return [Done(*await self.read(machine, query)) for query in queries]

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        if self._link is not None and not await self._link.cross(10.0):
            if self._rng.random() < 0.5:
                self._late(command)
            raise OutcomeUnknown("no answer in time")
        if self._link is not None and self.forbids:
            raise RequestForbidden("not allowed", self._place.slot)
        answer = self._place.apply(command)
        if self._link is not None and not await self._link.cross(10.0):
            raise OutcomeUnknown("no answer in time")
        await trio.lowlevel.checkpoint()
        return self._place.slot, answer

    submit = execute

    async def submit_many(self, machine: str, commands: Sequence[bytes]) -> list[Outcome]:
        outcomes: list[Outcome] = []
        for command in commands:
            try:
                outcomes.append(Done(*await self.execute(machine, command)))
            except RequestForbidden as error:
                outcomes.append(Failed(self._place.slot, error.reason))
            except OutcomeUnknown as error:  # one timeout ends the whole call
                for later in commands[len(outcomes) + 1 :]:
                    self._late(later)
                return outcomes + [Unknown(str(error))] * (len(commands) - len(outcomes))
        return outcomes

    def error(self, outcome: Failed | Unknown) -> Exception:
        if isinstance(outcome, Failed):
            return RequestForbidden(outcome.reason, outcome.slot)
        return OutcomeUnknown(outcome.reason)

    def rest(self) -> None:
        """Do nothing: there is no real connection to close."""

    def _late(self, command: bytes) -> None:
        """Deliver a command after its sender has timed out."""

        async def arrive() -> None:
            await trio.sleep(self._rng.random() * 60)
            try:
                self._place.apply(command)
            except CommandFailed:
                pass  # rejected, as it would have been without the delay

        trio.lowlevel.spawn_system_task(arrive)

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        while True:
            if self._link is None or self._link.is_up:
                answer = self._place.machine.watch(query)
                if answer is not None:
                    return self._place.slot, answer
                await self._place.changed.wait()
            await trio.sleep(0.01 if self._link is None or self._link.is_up else 2)


class Edge(MachineHost):
    """An edge whose copy survives crashes of its process."""

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        relay: Edge | None = None,
        make: type[ConfigCopy] = ConfigCopy,
        rule: str = "refuse",
    ) -> None:
        super().__init__(make(EdgeConfigLimits(keep_revisions=50)))
        self.cable = Hop()
        self.process = Hop()
        self.relay = relay
        way = [self.cable] if relay is None else [self.cable, relay.process, *relay.way]
        self.way = way
        """The hops between this edge and the cluster."""
        self.link = Route(rng, *way)
        """To the cluster."""
        self.near = Route(rng, *way[:2])
        """To the relay."""
        self.judged: list[UploadResult] = []
        self.errors: list[str] = []
        self.ages = EdgeStalenessTracker("", wall_clock_us=lambda: 0)
        self.look: Callable[[Edge], None] = lambda edge: None
        """Called whenever the copy has changed."""
        self._cluster = cluster
        self._rng = rng
        self._make = make
        self._rules = Rules({"": rule})
        self._life = trio.CancelScope()

    def apply(self, command: bytes) -> bytes:
        answer = super().apply(command)
        if self.machine._cluster_id:
            self.look(self)
        return answer

    def crash(self) -> None:
        """Kill the process, which loses its volatile state."""
        self._life.cancel()

    async def run(self) -> None:
        """Follow the cluster, through any number of crashes."""
        while True:
            self.ages = EdgeStalenessTracker("", wall_clock_us=lambda: 0)
            with trio.CancelScope() as self._life:
                await self._follower().run()
            self.process.set(False)
            kept = list(self.machine.snapshot())
            self.machine = self._make(EdgeConfigLimits(keep_revisions=50))
            self.machine.restore(kept)
            await trio.sleep(self._rng.random() * 60)
            self.process.set(True)

    def _follower(self) -> Follower:
        @asynccontextmanager
        async def opening(place: MachineHost, link: Route) -> AsyncIterator[Any]:
            yield FakeClient(place, link, self._rng)

        log = SimpleNamespace(
            info=lambda *_, **__: None,
            warning=lambda *_, **__: None,
            error=lambda text, code, why: self.errors.append(why),
        )
        relay = self.relay
        local: Any = FakeClient(self, None, self._rng)
        return Follower(
            lambda: opening(self._cluster, self.link),
            None if relay is None else lambda: opening(relay, self.near),
            SCOPE,
            site="a",
            name="xyz"[len(self.way) // 2],
            local=local,
            rate=100_000,
            staleness=self.ages,
            uplink=Uplink(log),
            log=log,
            rng=self._rng,
            rules=self._rules,
            on_result=self.judged.append,
        )

    def put(self, key: str, value: bytes) -> bool:
        """Write at the edge, and return whether the write was accepted."""
        if not self.process.is_up:
            return False
        try:
            self.apply(client.put_command(key, value))
        except CommandFailed:
            return False  # it has no copy yet
        return True
