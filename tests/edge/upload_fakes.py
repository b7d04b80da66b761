"""A fake cluster and edge that run the uploader over a lossy connection."""

from __future__ import annotations

import copy
import random

from paxos.client.sync.wrappers import run_sync
from paxos.core.state_machine import Stamp
from paxos.edge.conflicts import Rules, UploadResult
from paxos.edge.uploader import PendingWrite, Uploader
from paxos.errors import OutcomeUnknown
from paxos.logging.setup import logger
from statemachines.config_copy.machine import ConfigCopy
from statemachines.config_copy.requests import decode_outbox_head, outbox_head_query
from statemachines.edge_config import client
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.config_copy.replication import follow

INTERNAL_PREFIX = "a/.edge/x/"


class Cluster:
    """A configuration store behind a connection that loses, delays and duplicates messages."""

    def __init__(self, rng: random.Random) -> None:
        self.machine = EdgeConfig()
        self.rng = rng
        self.trouble = 0.0
        self.late: list[bytes] = []
        self.time = 0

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


class Edge:
    """An edge's state machine, with no connection of its own."""

    def __init__(self, cluster: Cluster) -> None:
        self.machine = ConfigCopy()
        self.cluster = cluster
        self.slot = 0
        self.judged: list[UploadResult] = []
        self.rules = Rules({})
        follow(cluster.machine, self.machine)

    def apply(self, command: bytes, time: int | None = None) -> bytes:
        self.slot += 1
        time = self.cluster.rng.randrange(100) if time is None else time
        return self.machine.apply(command, Stamp(self.slot, 0, time))

    async def execute(self, _machine: str, command: bytes) -> tuple[int, bytes]:
        return self.slot, self.apply(command)

    def clone(self) -> Edge:
        twin = copy.copy(self)
        twin.machine = ConfigCopy()
        twin.machine.restore(list(self.machine.snapshot()))
        return twin

    def head(self) -> PendingWrite | None:
        answer = self.machine.watch(outbox_head_query())
        return None if answer is None else PendingWrite(*decode_outbox_head(answer))

    def send(self) -> None:
        """Try once to upload the oldest pending write."""
        head = self.head()
        if head is not None:
            sender = Uploader(
                self.cluster,
                self,
                "config",
                INTERNAL_PREFIX,
                logger(),
                self.rules,
                self.judged.append,
            )
            try:
                run_sync(sender.send(head))
            except OutcomeUnknown:
                pass  # it is tried again

    def follow(self) -> None:
        follow(self.cluster.machine, self.machine)

    def value(self, key: str) -> bytes | None:
        item = client.decode_get(self.machine.query(client.get_query(key))).item
        return None if item is None else item.value
