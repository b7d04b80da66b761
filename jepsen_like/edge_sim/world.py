"""The models around an edge's production code: its cluster, link, disk and process."""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

import trio

from jepsen_like.edge_sim.lagging_replica import LaggingReplica
from jepsen_like.sim.rng import stream
from paxos.client.freshness import Answer
from paxos.core.client.events import Done, Failed, Outcome, Refused, Unknown
from paxos.core.config import FEATURE
from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.edge.conflicts import Rules, UploadResult
from paxos.edge.follower import Follower
from paxos.edge.staleness import EdgeStalenessTracker, elapsed_us
from paxos.edge.uplink import Uplink
from paxos.error_texts import decode_request_error
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.security.errors import CredentialsInvalid
from statemachines.common.reader_history import ReaderHistory
from statemachines.config_copy.machine import ConfigCopy
from statemachines.config_copy.requests import Item, changes_since_query, decode_changes_part
from statemachines.edge_config.client import compact_command
from statemachines.edge_config.format import FORMAT_WITH_LEASES, EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.mvcc import KEY

TIMEOUT_S: Final = 10.0
COMMAND_BYTES_MAX: Final = 4096
"""The cluster's command limit. It is small, so that oversized writes are cheap to simulate."""

DOWNLOAD_BYTES_PER_S: Final = 2000
"""An edge's download rate in bytes per second, at which a download can outlast the history."""

LAG_CHOICES_S: Final = (0.0, 0.0, 0.3, 0.9, 3.0)
"""Choices for the replication lag of the replica that edges follow. 0 means the leader."""

EDGE_LIMITS: Final = EdgeConfigLimits(answer_items_max=3, keep_revisions=200)


class RunContext:
    """What all parts of one run share: the randomness, the trace and the coverage counts."""

    def __init__(self, seed: int, trace: Callable[[str], None] | None) -> None:
        self.rng = random.Random(seed)
        self.lag_s = stream(seed, "lag").choice(LAG_CHOICES_S)
        self.hits: Counter[str] = Counter()
        self._trace = trace

    def record(self, actor: str, event: str, **fields: object) -> None:
        """Count an event, and add it to the trace."""
        self.hits[event] += 1
        if self._trace is not None:
            details = "".join(f" {name}={value}" for name, value in fields.items())
            self._trace(f"{trio.current_time():9.3f} {actor}: {event}{details}")


class StateMachineHost:
    """A state machine behind a log that is assumed to be correct."""

    def __init__(self, machine: EdgeConfig) -> None:
        self.machine = machine
        self.slot = 0
        self._change_event = trio.Event()

    def stamp(self) -> Stamp:
        """Start the next slot, and wake the watches."""
        self.slot += 1
        self._change_event.set()
        self._change_event = trio.Event()
        now = int(trio.current_time() * 1e6)
        at = Stamp(self.slot, 0, now, now)
        at.feature = FEATURE
        return at

    async def watch(self, query: bytes) -> Answer:
        """Wait until a watch has a response."""
        while (data := self.machine.watch(query)) is None:
            await self._change_event.wait()
        return Answer(self.slot, data)


class Cluster(StateMachineHost):
    """The cluster's configuration store.

    Attributes:
        revisions: The changes of every revision, including compacted ones. Index 0 is empty.
        replica: Serves watches and bounded-staleness reads, if the run has replication lag.
        acknowledged_at: When each revision was written, in microseconds.
        changes: The same changes, by the first segment of their keys, such as ``shared/``.
    """

    def __init__(self, keep_revisions: int, lag_s: float = 0.0) -> None:
        limits = EdgeConfigLimits(keep_revisions=keep_revisions)
        super().__init__(EdgeConfig(limits))
        self.replica = LaggingReplica(EdgeConfig(limits), lag_s) if lag_s else None
        self.revisions: list[list[Item]] = [[]]
        self.acknowledged_at = [0]
        self.changes: defaultdict[str, list[Item]] = defaultdict(list)

    def apply(self, command: bytes) -> Answer:
        """Apply a command in a slot of its own."""
        at = self.stamp()
        data = self.machine.apply(command, at)
        if self.replica is not None:
            self.replica.append(command, at)
        changes: list[Item] = []
        # This query of all keys must not make the store retain history for the edges.
        store = self.machine._store
        readers, store.readers = store.readers, ReaderHistory()
        while True:
            query = changes_since_query(
                [""], len(self.revisions) - 1, FORMAT_WITH_LEASES, len(changes)
            )
            _, part, has_more = decode_changes_part(self.machine.query(query))
            changes += part
            if not has_more:
                break
        store.readers = readers
        if changes:
            self.revisions.append(changes)
            self.acknowledged_at.append(elapsed_us())
        for item in changes:
            self.changes[f"{item[KEY].partition('/')[0]}/"].append(item)
        return Answer(self.slot, data)


class _StalenessChecker(EdgeStalenessTracker):
    """A staleness tracker that runs an edge's checks whenever the reported age drops."""

    def __init__(self, edge: Edge) -> None:
        super().__init__("", wall_clock_us=lambda: 0)
        self._edge = edge

    def mark_synced(self, timestamp: int) -> None:
        super().mark_synced(timestamp)
        self._edge.check_staleness(self.age(elapsed_us(), 0))


class Edge(StateMachineHost):
    """An edge, whose snapshot and log survive a crash of its process.

    Attributes:
        faults: The active faults: "link down", "lossy link", "disk full" and "bad certificate".
        results: Every ``UploadResult`` that the edge has reported.
        check_staleness: Called with the reported staleness in microseconds, whenever it drops.
        check: Called after each slot.
    """

    def __init__(self, run: RunContext, cluster: Cluster, site: str, conflict_rule: str) -> None:
        super().__init__(ConfigCopy(EDGE_LIMITS))
        self.run, self.cluster, self.site = run, cluster, site
        self.scope = (f"{site}/", "shared/", "defaults/")
        self.faults: set[str] = set()
        self.results: list[UploadResult] = []
        self.check: Callable[[], None] = lambda: None
        self.check_staleness: Callable[[int], None] = lambda _: None
        self._conflict_rules = Rules({"shared/": conflict_rule})
        self._snapshot = list(self.machine.snapshot())
        self._log: list[tuple[bytes, Stamp]] = []
        self._process_scope = trio.CancelScope()

    def apply(self, commands: Sequence[bytes]) -> list[bytes | CommandFailed]:
        """Durably log commands as one batch, and apply them."""
        at = self.stamp()
        entries = [(command, at.moved_to(position)) for position, command in enumerate(commands)]
        self._log += entries
        results = [self._apply(*entry) for entry in entries]
        if self.run.rng.random() < 0.02:
            self._snapshot, self._log = list(self.machine.snapshot()), []
        self.check()
        return results

    def _apply(self, command: bytes, at: Stamp) -> bytes | CommandFailed:
        try:
            return self.machine.apply(command, at)
        except CommandFailed as failure:
            return failure

    def crash(self) -> None:
        """Kill the process."""
        self._process_scope.cancel()

    async def serve(self, program: Callable[[], Any]) -> None:
        """Run the edge and a program at its site, and restart both after each crash."""
        while True:
            with trio.CancelScope() as self._process_scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._make_follower().run)
                    nursery.start_soon(program)
            self.machine = ConfigCopy(EDGE_LIMITS)
            self.machine.restore(self._snapshot)
            for entry in self._log:
                self._apply(*entry)
            await trio.sleep(self.run.rng.random() * 5)

    def _make_local_client(self) -> LocalClient:
        return LocalClient(self)

    def _make_follower(self) -> Follower:
        record = partial(self.run.record, self.site)
        log: Any = SimpleNamespace(info=record, warning=record, error=record)
        local: Any = self._make_local_client()
        return Follower(
            self._connect,
            None,
            self.scope,
            site=self.site,
            name="edge",
            local=local,
            rate=DOWNLOAD_BYTES_PER_S,
            staleness=_StalenessChecker(self),
            uplink=Uplink(log),
            log=log,
            rng=self.run.rng,
            rules=self._conflict_rules,
            on_result=self.results.append,
        )

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[Any]:
        if "bad certificate" in self.faults:
            raise CredentialsInvalid("certificate has expired")
        yield ClusterClient(self)


def _to_error(outcome: Failed | Refused | Unknown) -> PaxosError:
    """Return the exception that ``execute`` raises for ``outcome``, like ``paxos.Client.error``."""
    if isinstance(outcome, Failed):
        return decode_request_error(outcome.reason, outcome.slot)
    return (RequestRefused if isinstance(outcome, Refused) else OutcomeUnknown)(outcome.reason)


def _refuse_oversized(command: bytes) -> Refused:
    return Refused(f"a command may have {COMMAND_BYTES_MAX} bytes, not {len(command)}")


class LocalClient:
    """A client of an edge's own replica."""

    error = staticmethod(_to_error)

    def __init__(self, edge: Edge) -> None:
        self._edge = edge

    async def read(self, _machine: str, query: bytes, *_: object, **__: object) -> Answer:
        """Run a query."""
        await trio.sleep(self._edge.run.rng.random() * 0.1)
        return Answer(self._edge.slot, self._edge.machine.query(query))

    query = read

    async def watch_once(self, _machine: str, query: bytes) -> Answer:
        """Wait for the response to a watch."""
        await trio.lowlevel.checkpoint()
        return await self._edge.watch(query)

    async def execute(self, _machine: str, command: bytes) -> Answer:
        """Apply a command. The process may crash before or after the write."""
        edge = self._edge
        await trio.sleep(edge.run.rng.random() * 0.05)
        if "disk full" in edge.faults:
            await trio.sleep(TIMEOUT_S)
            raise RequestRefused("no replica led")
        (result,) = edge.apply([command])
        await trio.sleep(edge.run.rng.random() * 0.05)
        if isinstance(result, CommandFailed):
            raise result
        return Answer(edge.slot, result)

    async def submit_many(
        self, _machine: str, commands: Sequence[bytes], **_: object
    ) -> list[Outcome]:
        """Apply commands in order, in one or more slots. The process may crash between them."""
        edge, rng = self._edge, self._edge.run.rng
        outcomes: list[Outcome] = []
        while remaining := commands[len(outcomes) :]:
            await trio.sleep(rng.random() * 0.05)
            if "disk full" in edge.faults:
                await trio.sleep(TIMEOUT_S)
                return outcomes + [Refused("no replica led")] * len(remaining)
            count = rng.choice([len(remaining), rng.randint(1, len(remaining))])
            outcomes += [
                Done(edge.slot, each) if isinstance(each, bytes) else Failed(edge.slot, str(each))
                for each in edge.apply(remaining[:count])
            ]
        await trio.sleep(rng.random() * 0.05)
        return outcomes


class ClusterClient:
    """A client of the cluster, with no more guarantees than ``paxos.Client`` documents."""

    urls = ()
    cluster = "c" * 32
    error = staticmethod(_to_error)

    def __init__(self, edge: Edge) -> None:
        self._edge, self._run, self._cluster = edge, edge.run, edge.cluster
        self._last_slot = 0  # the last slot that it read at the leader; later reads are never older

    async def _try_deliver(self) -> bool:
        """Carry one message. If it is lost, return False after the client's timeout."""
        await trio.sleep(self._run.rng.random() * 0.1)
        if self._is_lost():
            await trio.sleep(TIMEOUT_S)
            return False
        return True

    def _is_lost(self) -> bool:
        faults = self._edge.faults
        is_dropped = "lossy link" in faults and self._run.rng.random() < 0.15
        return is_dropped or bool(faults & {"link down", "bad certificate"})

    async def read(
        self, _machine: str, query: bytes, *_: object, max_age: float | None = None, **__: object
    ) -> Answer:
        """Run a query."""
        if not await self._try_deliver():
            raise RequestRefused("no answer before the deadline")
        if max_age and self._cluster.replica is not None:
            return self._cluster.replica.read(query, max_age, self._last_slot)
        self._last_slot = self._cluster.slot
        return Answer(self._cluster.slot, self._cluster.machine.query(query))

    query = read

    async def read_many(self, _machine: str, queries: Sequence[bytes], **_: object) -> list[Done]:
        """Run queries in one round trip."""
        if not await self._try_deliver():
            raise RequestRefused("no answer before the deadline")
        self._last_slot = self._cluster.slot
        return [Done(self._cluster.slot, self._cluster.machine.query(each)) for each in queries]

    async def watch_once(self, _machine: str, query: bytes) -> Answer:
        """Wait for the response to a watch, which the client repeats until it arrives."""
        while True:
            if await self._try_deliver():
                if self._cluster.replica is not None:
                    return await self._cluster.replica.watch(query, self._last_slot)
                return await self._cluster.watch(query)

    async def execute(self, _machine: str, command: bytes) -> Answer:
        """Apply a command. After a timeout, it may have been applied, or may be applied later."""
        if len(command) > COMMAND_BYTES_MAX:
            raise self.error(_refuse_oversized(command))
        if not await self._try_deliver():
            if self._run.rng.random() < 0.5:
                trio.lowlevel.spawn_system_task(self._apply_after_delay, command)
            raise OutcomeUnknown("no answer before the deadline")
        response = self._cluster.apply(command)
        if not await self._try_deliver():
            self._run.record(self._edge.site, "answer lost")
            raise OutcomeUnknown("no answer before the deadline")
        return response

    async def submit_many(
        self, _machine: str, commands: Sequence[bytes], **_: object
    ) -> list[Outcome]:
        """Apply commands at most once each, in order unless a message is lost.

        The commands travel in several messages, between which other clients' commands interleave.
        Each message or its response may be lost, and a lost message may arrive later.
        """
        rng, site = self._run.rng, self._edge.site
        revision_count = len(self._cluster.revisions)
        outcomes: list[Outcome] = []
        while remaining := commands[len(outcomes) :]:
            message = remaining[: rng.choice([len(remaining), rng.randint(1, len(remaining))])]
            await trio.sleep(rng.random() * 0.1)
            if not self._is_lost():
                outcomes += map(self._apply, message)
                continue
            if rng.random() < 0.5:
                message = remaining  # the connection broke
            if rng.random() < 0.25:
                outcomes += [Refused("the leader is overloaded")] * len(message)
                continue
            if rng.random() < 0.5:
                sent = [each for each in message if len(each) <= COMMAND_BYTES_MAX]
                trio.lowlevel.spawn_system_task(self._apply_after_delay, *sent)
            outcomes += [Unknown("no answer before the deadline")] * len(message)
        await trio.sleep(rng.random() * 0.1)
        if self._is_lost():
            self._run.record(site, "answer lost")
            if len(self._cluster.revisions) > revision_count + 1 and rng.random() < 0.5:
                self._run.record(site, "history of a lost batch compacted")
                self._cluster.apply(compact_command(len(self._cluster.revisions) - 1))
            start = rng.choice([0, rng.randint(0, len(outcomes))])
            stop = rng.choice([len(outcomes), rng.randint(start, len(outcomes))])
            for index in range(start, stop):
                if not isinstance(outcomes[index], Refused):
                    outcomes[index] = Unknown("no answer before the deadline")
        if any(isinstance(each, Unknown) for each in outcomes):
            await trio.sleep(TIMEOUT_S)
        return [
            _refuse_oversized(command) if len(command) > COMMAND_BYTES_MAX else outcome
            for command, outcome in zip(commands, outcomes, strict=True)
        ]

    def _apply(self, command: bytes) -> Outcome:
        if len(command) > COMMAND_BYTES_MAX:
            return _refuse_oversized(command)
        try:
            return Done(*self._cluster.apply(command))
        except CommandFailed as failure:
            return Failed(self._cluster.slot, str(failure))

    async def _apply_after_delay(self, *commands: bytes) -> None:
        await trio.sleep(self._run.rng.random() * 30)
        for outcome in map(self._apply, commands):
            if isinstance(outcome, Done):
                self._run.record(self._edge.site, "command arrived late")
            else:
                self._run.record(self._edge.site, "late command rejected", why=outcome.reason)

    def rest(self) -> None:
        """Do nothing: the model has no connections."""
