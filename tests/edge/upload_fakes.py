"""A fake cluster and edge that run the uploader over a lossy connection."""

from __future__ import annotations

import copy
import random
from collections.abc import Sequence

from paxos.client.sync.wrappers import run_sync
from paxos.core.client.events import Done, Failed, Outcome, Refused, Unknown
from paxos.core.config import FEATURE
from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed, Stamp
from paxos.edge.conflicts import Rules, UploadResult
from paxos.edge.pending_writes import PendingWrite
from paxos.edge.uploader import Uploader
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.logging.setup import logger
from statemachines.config_copy.machine import ConfigCopy
from statemachines.config_copy.requests import decode_outbox_head, outbox_head_query
from statemachines.edge_config import client
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.config_copy.replication import follow
from tests.statemachines.stamps import set_level

INTERNAL_PREFIX = "a/.edge/x/"


class BatchClient:
    """The batch methods of a fake client. Each command meets its own fate in ``execute``."""

    _errors: dict[str, PaxosError]

    async def submit_many(self, machine: str, commands: Sequence[bytes]) -> list[Outcome]:
        self._errors = {}
        return [await self._submit(machine, command) for command in commands]

    async def _submit(self, machine: str, command: bytes) -> Outcome:
        try:
            return Done(*await self.execute(machine, command))
        except (CommandFailed, OutcomeUnknown, RequestRefused) as error:
            self._errors[str(error)] = error
            if isinstance(error, CommandFailed):
                return Failed(0, str(error))
            return (Unknown if isinstance(error, OutcomeUnknown) else Refused)(str(error))

    async def read_many(self, machine: str, queries: Sequence[bytes]) -> list[Outcome]:
        return [Done(*await self.query(machine, query, "linearizable")) for query in queries]

    def error(self, outcome: Failed | Refused | Unknown) -> PaxosError:
        return self._errors[outcome.reason]


class Cluster(BatchClient):
    """A configuration store behind a connection that loses, delays and duplicates messages."""

    def __init__(self, rng: random.Random) -> None:
        self.machine = EdgeConfig()
        self.rng = rng
        self.trouble = 0.0
        self.late: list[bytes] = []
        self.time = 0
        self.clock_s = 0.0  # as the uploader measures it

    def apply(self, command: bytes) -> bytes:
        self.time += 1
        return self.machine.apply(command, Stamp(self.time, 0, self.time))

    async def execute(self, _machine: str, command: bytes) -> tuple[int, bytes]:
        fate = self.rng.random()
        if fate < self.trouble:
            self.late.append(command)  # it arrives later, or never
            raise OutcomeUnknown("lost")
        answer = self.apply(command)
        if fate < 2 * self.trouble:
            raise OutcomeUnknown("the answer is lost")
        return 1, answer

    async def query(self, _machine: str, query: bytes, _level: str) -> tuple[int, bytes]:
        if self.rng.random() < self.trouble:
            raise OutcomeUnknown("lost")
        return 1, self.machine.query(query)


class Edge(BatchClient):
    """An edge's state machine, with no connection of its own."""

    def __init__(self, cluster: Cluster, feature: int = FEATURE) -> None:
        self.machine = ConfigCopy()
        self.feature = feature
        self.cluster = cluster
        self.slot = 0
        self.judged: list[UploadResult] = []
        self.rules = Rules({})
        follow(cluster.machine, self.machine)

    def apply(self, command: bytes, time: int | None = None) -> bytes:
        self.slot += 1
        time = self.cluster.rng.randrange(100) if time is None else time
        at = Stamp(self.slot, 0, time)
        set_level(at, self.feature)
        return self.machine.apply(command, at)

    async def execute(self, _machine: str, command: bytes) -> tuple[int, bytes]:
        return self.slot, self.apply(command)

    async def query(self, _machine: str, query: bytes, _level: str) -> tuple[int, bytes]:
        return self.slot, self.machine.query(query)

    async def watch_once(self, _machine: str, query: bytes) -> tuple[int, bytes | None]:
        return self.slot, self.machine.watch(query)

    def clone(self) -> Edge:
        twin = copy.copy(self)
        twin.machine = ConfigCopy()
        twin.machine.restore(list(self.machine.snapshot()))
        return twin

    def head(self) -> PendingWrite | None:
        answer = self.machine.watch(outbox_head_query())
        return None if answer is None else PendingWrite(*decode_outbox_head(answer))

    def connect(self) -> Uploader:
        """Return the uploader of a new connection."""
        return Uploader(
            self.cluster,
            self,
            "config",
            INTERNAL_PREFIX,
            logger(),
            self.rules,
            self.judged.append,
            lambda: self.cluster.clock_s,
        )

    def send(self) -> None:
        """Connect, and try to upload the oldest pending write and then one batch."""
        uploader = self.connect()
        try:
            for _ in range(2):
                if self.head() is not None:
                    run_sync(uploader.send_next())
        except OutcomeUnknown:
            pass  # it is tried again

    def follow(self) -> None:
        follow(self.cluster.machine, self.machine)

    def value(self, key: str) -> bytes | None:
        item = client.decode_get(self.machine.query(client.get_query(key))).item
        return None if item is None else item.value
