"""A register state machine and helpers for stepped clusters."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from paxos.core.ids import NodeId
from paxos.core.limits import Limits
from paxos.core.messages import (
    ClientAnswer,
    Level,
    Read,
    Submit,
)
from paxos.core.state_machine import Stamp, StateMachine
from paxos.testing.stepped import SteppedCluster


class Register:
    """Holds the last command; can be watched for a number of commands."""

    def __init__(self) -> None:
        self.value, self.count = b"", 0

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.value, self.count = command, self.count + 1
        return b"%d" % self.count

    def query(self, query: bytes) -> bytes:
        return self.value

    def watch(self, query: bytes) -> bytes | None:
        return self.value if self.count >= int(query) else None

    def snapshot(self) -> Iterable[bytes]:
        return [self.value]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.value = b"".join(chunks)


def machines() -> Mapping[str, StateMachine]:
    return {"r": Register()}


def started(
    seed: int = 0, limits: Limits | None = None, alpha: int = 16
) -> tuple[SteppedCluster, NodeId]:
    cluster = SteppedCluster(machines=machines, seed=seed, limits=limits, alpha=alpha)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    return cluster, leader


def others(cluster: SteppedCluster, node: NodeId) -> list[NodeId]:
    return [each for each in cluster.identity if each != node]


def answers(
    cluster: SteppedCluster, kind: type[ClientAnswer]
) -> list[tuple[NodeId, int, ClientAnswer]]:
    return [entry for entry in cluster.replies if isinstance(entry[2], kind)]


def read(number: int, level: Level = Level.LINEARIZABLE, at_least: int = 0) -> Read:
    return Read(number, level, "r", b"", at_least)


def put(session: int, request: int, command: bytes) -> Submit:
    return Submit(session, request, 0, "r", (command,))
