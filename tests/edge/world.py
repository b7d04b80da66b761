"""A cluster, edges and the links between them, on virtual time: hours pass in a moment.

Edges run the product's own code (``Follower`` and all below it, ``ConfigCopy``). Made up are the
clients: they carry requests from machine to machine, late, never, or without an answer. One seed
gives one schedule.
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
from paxos.core.client_events import Done
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.edge.conflicts import Rules, UploadResult
from paxos.edge.follower import Follower
from paxos.edge.staleness import CopyStaleness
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
"""Revisions that a replica looks at for one answer."""

State = dict[str, tuple[bytes, int]]
"""By key its value, and the revision of its last change."""


class Place:
    """A state machine that somebody runs, and who wait for it to change."""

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


class Cluster(Place):
    """The configuration, and all that it ever was."""

    def __init__(self, keep: int) -> None:
        limits = EdgeConfigLimits(keep_revisions=keep, answer_items_max=5, scan_max=SCAN)
        super().__init__(EdgeConfig(limits))
        self.written: list[bytes] = []
        """Every value that keys of users ever had, in order."""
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
        """Return the last revision that was there at a moment."""
        return bisect_right(self.times, moment) - 1


def state_of(machine: EdgeConfig) -> State:
    """Return what is agreed of the keys in scope."""
    live = map(machine._store.newest, machine._store.latest)
    return {
        each[KEY]: (each[VALUE], each[REVISION])
        for each in live
        if each[VALUE] is not None and each[KEY].startswith(SCOPE)
    }


class Stretch:
    """One cable, or one process on the way."""

    def __init__(self) -> None:
        self.is_up = True
        self.since = 0.0

    def set(self, is_up: bool) -> None:
        self.is_up, self.since = is_up, trio.current_time()


class Link:
    """A way of one or more stretches. Each may be cut; some of what is carried is lost."""

    def __init__(self, rng: random.Random, *stretches: Stretch) -> None:
        self._rng = rng
        self._stretches = stretches

    @property
    def is_up(self) -> bool:
        return all(each.is_up for each in self._stretches)

    @property
    def since(self) -> float:
        """When the last of them came up or was cut."""
        return max(each.since for each in self._stretches)

    async def cross(self, seconds: float) -> bool:
        """Carry something; return whether it arrives within a time."""
        await trio.sleep(self._rng.random() * 0.1)
        if self.is_up and self._rng.random() > 0.01:
            return True
        await trio.sleep(seconds)
        self._stretches[0].since = trio.current_time()  # to who waited it was cut
        return False


class Wire:
    """A client of a place: what ``paxos.Client`` promises, and no more."""

    urls = ("tcp://somewhere:1",)
    forbids = False
    """Whether the cluster lets no site write."""

    def __init__(self, place: Place, link: Link | None, rng: random.Random) -> None:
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

    def rest(self) -> None:
        """Leave nothing: a link is no connection."""

    def _late(self, command: bytes) -> None:
        """Have a command arrive when nobody expects it any more."""

        async def arrive() -> None:
            await trio.sleep(self._rng.random() * 60)
            try:
                self._place.apply(command)
            except CommandFailed:
                pass  # refused, as it would have been in time

        trio.lowlevel.spawn_system_task(arrive)

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        while True:
            if self._link is None or self._link.is_up:
                answer = self._place.machine.watch(query)
                if answer is not None:
                    return self._place.slot, answer
                await self._place.changed.wait()
            await trio.sleep(0.01 if self._link is None or self._link.is_up else 2)


class Edge(Place):
    """A site: its copy survives what its process does not."""

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        relay: Edge | None = None,
        make: type[ConfigCopy] = ConfigCopy,
        rule: str = "refuse",
    ) -> None:
        super().__init__(make(EdgeConfigLimits(keep_revisions=50)))
        self.cable = Stretch()
        self.process = Stretch()
        self.relay = relay
        way = [self.cable] if relay is None else [self.cable, relay.process, *relay.way]
        self.way = way
        """What lies between here and the cluster."""
        self.link = Link(rng, *way)
        """To the cluster."""
        self.near = Link(rng, *way[:2])
        """To the relay."""
        self.judged: list[UploadResult] = []
        self.errors: list[str] = []
        self.ages = CopyStaleness("")
        self.look: Callable[[Edge], None] = lambda edge: None
        """Called whenever the copy has changed."""
        self._cluster = cluster
        self._rng = rng
        self._make = make
        self._rules = Rules({"": rule})
        self._life = trio.CancelScope()

    def apply(self, command: bytes) -> bytes:
        answer = super().apply(command)
        if self.machine._life:
            self.look(self)
        return answer

    def crash(self) -> None:
        """End the process, with all that was not on disk."""
        self._life.cancel()

    async def run(self) -> None:
        """Follow the cluster, through any number of crashes."""
        while True:
            self.ages = CopyStaleness("")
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
        async def opening(place: Place, link: Link) -> AsyncIterator[Any]:
            yield Wire(place, link, self._rng)

        log = SimpleNamespace(
            info=lambda *_, **__: None,
            warning=lambda *_, **__: None,
            error=lambda text, why: self.errors.append(why),
        )
        relay = self.relay
        local: Any = Wire(self, None, self._rng)
        return Follower(
            lambda: opening(self._cluster, self.link),
            None if relay is None else lambda: opening(relay, self.near),
            SCOPE,
            site="a",
            name="xyz"[len(self.way) // 2],
            local=local,
            rate=100_000,
            ages=self.ages,
            uplink=Uplink(log),
            log=log,
            rng=self._rng,
            rules=self._rules,
            tell=self.judged.append,
        )

    def put(self, key: str, value: bytes) -> bool:
        """Write at the site; return whether it was taken."""
        if not self.process.is_up:
            return False
        try:
            self.apply(client.put_command(key, value))
        except CommandFailed:
            return False  # it has no copy yet
        return True
