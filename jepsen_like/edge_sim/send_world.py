"""The models that sent commands need beside those of ``world``: restores, copies and the gate."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, cast
from unittest import mock

import trio

from jepsen_like.edge_sim.send_shop import SHOP, ShopReplica
from jepsen_like.edge_sim.world import (
    TIMEOUT_S,
    Cluster,
    ClusterClient,
    Edge,
    LocalClient,
    RunContext,
)
from paxos.client.freshness import Answer
from paxos.core.acl import NOT_ALLOWED
from paxos.core.client.events import Failed, Outcome, Refused, Unknown
from paxos.core.config import FEATURE
from paxos.core.errors import PaxosError
from paxos.core.serving.confirmation.gate import DISAGREEMENT_TEXT
from paxos.core.state_machine import UNKNOWN_MACHINE_PREFIX, CommandFailed, Stamp
from paxos.edge import send_gate
from paxos.edge.conflicts import RULES
from paxos.edge.disk_budget import DiskUsage
from paxos.edge.follower import CONFIG_MACHINE
from paxos.edge.send_gate import SendGate
from paxos.errors import OutcomeUnknown, RequestForbidden, RequestRefused
from statemachines.common.send_format import (
    PREFIX,
    Kind,
    QueueStatus,
    decode_request,
    decode_status,
    encode_request,
)
from statemachines.config_copy.machine import ConfigCopy
from statemachines.typed.requests.base import NOT_KNOWN

SHOP_ERRORS: Final = (f"{UNKNOWN_MACHINE_PREFIX} {SHOP!r}", NOT_KNOWN)
"""The answers to a query for a mark, of a cluster that lacks the shop or feature level 10."""


class Cloud:
    """The cluster: its configuration store and its shop.

    Attributes:
        shops: The shop of each cluster that there has been. Each restore adds one.
        shop_error: One of the ``SHOP_ERRORS`` until the first deployment, and then empty.
        is_down: Whether the cluster is restarting.
        skipped_us: The time that has passed beside trio's clock, so that days cost nothing.
    """

    def __init__(self, run: RunContext, shop_error: str, has_refunds: bool) -> None:
        self.store = Cluster(keep_revisions=100)
        self.shops = [ShopReplica(run, has_refunds)]
        self.shop_error, self.is_down, self.skipped_us = shop_error, False, 0

    @property
    def shop(self) -> ShopReplica:
        """The shop of the current cluster."""
        return self.shops[-1]

    @property
    def restores(self) -> int:
        """How often the cluster has been restored, which also identifies the current one."""
        return len(self.shops) - 1

    def now_us(self) -> int:
        """Return the time of every site."""
        return int(trio.current_time() * 1e6) + self.skipped_us

    def restore(self, entries_lost: int) -> None:
        """Replace the cluster with one that has a new ID. The old one's clients get no answers."""
        self.store = Cluster(keep_revisions=100)
        self.shops.append(self.shop.restored(entries_lost))


class SendingEdge(Edge):
    """An edge with a send queue.

    Attributes:
        observe: Called with the fields of each command of the queue that has succeeded.
        mark_read_from: The ``Cloud.restores`` of the cluster whose mark it has last read.
        stalled_commands: Commands whose client has timed out on a full disk. Unless the process
            dies, they precede the next write.
    """

    def __init__(self, run: RunContext, cloud: Cloud, site: str, queue_bytes_max: int) -> None:
        super().__init__(run, cloud.store, site, min(RULES))
        self.cloud, self.queue_bytes_max = cloud, queue_bytes_max
        self.observe: Callable[[tuple[Any, ...]], None] = lambda _: None
        self.mark_read_from = -1
        self.stalled_commands: list[bytes] = []

    def stamp(self) -> Stamp:
        """Start the next slot, at the cloud's time."""
        at = Stamp(super().stamp().slot, 0, self.cloud.now_us())
        at.feature = FEATURE
        return at

    def apply(self, commands: Sequence[bytes]) -> list[bytes | CommandFailed]:
        """Apply the stalled commands and then these, each in a slot of its own."""
        stalled, self.stalled_commands = self.stalled_commands, []
        results: list[bytes | CommandFailed] = []
        for command in (*stalled, *commands):
            results += super().apply([command])
            if command.startswith(PREFIX) and isinstance(results[-1], bytes):
                self.observe(decode_request(command))
        if stalled:
            self.run.record(self.site, "stalled write completed")
        return results[len(stalled) :]

    def queue_status(self) -> QueueStatus:
        """Return the summary of the shop's queue."""
        rows = decode_status(self.machine.query(encode_request(Kind.STATUS)))
        return rows[0] if rows else QueueStatus(SHOP, 0, 0, None, 0, None)

    def copy_directory(self) -> SendingEdge:
        """Return an edge, not yet started, with a copy of this one's snapshot and log."""
        edge = SendingEdge(self.run, self.cloud, f"{self.site}-copy", self.queue_bytes_max)
        edge.slot = self.slot
        edge._snapshot, edge._log = self._snapshot, list(self._log)
        edge.machine.restore(edge._snapshot)
        for entry in edge._log:
            edge._apply(*entry)
        return edge

    def _make_local_client(self) -> SiteClient:
        return SiteClient(self)

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[Any]:
        self.cluster = self.cloud.store
        yield _CloudClient(self)


@contextmanager
def simulated_gates(rng: random.Random) -> Iterator[None]:
    """Give ``SendGate`` seeded IDs and no thread. Its directory is an edge's set of faults."""

    async def run_inline(function: Callable[[Any], bool], argument: object) -> bool:
        return function(argument)

    with (
        mock.patch("trio.to_thread.run_sync", run_inline),
        mock.patch.multiple(
            send_gate,
            secrets=SimpleNamespace(token_bytes=rng.randbytes),
            measure_disk=lambda faults: DiskUsage(
                0 if "disk nearly full" in faults else 2**40, 0, ()
            ),
            DISK_CHECK_INTERVAL_S=15.0,
        ),
    ):
        yield


class SiteClient(LocalClient):
    """A client of an edge's own replica, whose commands may complete after they have timed out."""

    def __init__(self, edge: SendingEdge) -> None:
        super().__init__(edge)
        self._sending_edge = edge
        self._gate: SendGate | None = None

    async def run_gate(self) -> None:
        """Run the gate of a new process."""
        edge = self._sending_edge
        edge.stalled_commands.clear()
        log: Any = SimpleNamespace(warning=partial(edge.run.record, edge.site))
        directory: Any = edge.faults  # see ``simulated_gates``
        self._gate = SendGate(directory, cast(ConfigCopy, edge.machine), edge.queue_bytes_max, log)
        client: Any = self
        await self._gate.run(lambda: nullcontext(client))

    async def latest_configuration(self) -> Any:
        """Return the one field that the gate reads."""
        return SimpleNamespace(configuration=SimpleNamespace(feature=FEATURE))

    async def execute(self, machine: str, command: bytes) -> Answer:
        """Apply a command, once the gate admits it."""
        edge = self._sending_edge
        while self._gate is not None and not self._gate.admits([command]):  # noqa: ASYNC110
            await trio.sleep(0.5)
        if "disk full" in edge.faults and edge.run.rng.random() < 0.5:
            edge.stalled_commands.append(command)
            await trio.sleep(TIMEOUT_S)
            raise OutcomeUnknown("no answer before the deadline")
        return await super().execute(machine, command)


class _Link(ClusterClient):
    """A client of one state machine, which stays with the cluster that it first reached."""

    def __init__(self, edge: SendingEdge, host: Any) -> None:
        super().__init__(edge)
        self._cluster, self._cloud, self._restores = host, edge.cloud, edge.cloud.restores

    def _is_lost(self) -> bool:
        is_gone = self._cloud.is_down or self._cloud.restores != self._restores
        return is_gone or super()._is_lost()


class _CloudClient:
    """A client of both state machines."""

    urls = ()

    def __init__(self, edge: SendingEdge) -> None:
        self._edge, self._restores = edge, edge.cloud.restores
        self.cluster = f"{self._restores:032x}"
        store = _Link(edge, edge.cloud.store)
        self._links = {CONFIG_MACHINE: store, SHOP: _Link(edge, edge.cloud.shop)}
        self.read_many, self.watch_once, self.rest = store.read_many, store.watch_once, store.rest

    @staticmethod
    def error(outcome: Failed | Refused | Unknown) -> PaxosError:
        if isinstance(outcome, Failed) and outcome.reason.startswith(NOT_ALLOWED):
            return RequestForbidden(outcome.reason, outcome.slot)
        return ClusterClient.error(outcome)

    async def read(self, machine: str, query: bytes, *_: object, **__: object) -> Answer:
        answer = await self._links[machine].read(machine, query)
        if machine == SHOP:
            if error := self._edge.cloud.shop_error:
                raise CommandFailed(error)
            if self._edge.run.rng.random() < 0.05:
                raise RequestRefused(f"{DISAGREEMENT_TEXT} a command")
            self._edge.mark_read_from = self._restores
            await trio.sleep(self._edge.run.rng.choice([0.05, 0.05, 3]))  # the mark may move
        return answer

    query = read

    async def execute(self, machine: str, command: bytes) -> Answer:
        return await self._links[machine].execute(machine, command)

    async def submit_many(
        self, machine: str, commands: Sequence[bytes], **_: object
    ) -> list[Outcome]:
        return await self._links[machine].submit_many(machine, commands)
