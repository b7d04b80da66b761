"""An alarm state machine for timer tests."""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.messages import Submit
from paxos.core.state_machine import Stamp
from paxos.testing.stepped import SteppedCluster

SECOND = 1_000_000


class Alarm:
    """Fires after the delay in its command, in microseconds, and records when it fired."""

    def __init__(self) -> None:
        self.at: int | None = None
        self.rang: list[Stamp] = []

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.at = at.time + int(command)
        return b"%d" % len(self.rang)

    def due(self) -> int | None:
        return self.at

    def pass_time(self, at: Stamp) -> None:
        self.at = None
        self.rang.append(at)

    def query(self, query: bytes) -> bytes:
        return b""

    def snapshot(self) -> Iterable[bytes]:
        return ()

    def restore(self, chunks: Iterable[bytes]) -> None:
        assert not list(chunks)


def set_alarm(stepped: SteppedCluster, after: int) -> int:
    """Set the alarm through the leader and return the leader."""
    (leader,) = stepped.leaders()
    session = stepped.open_session(leader, 7)
    stepped.submit(leader, 7, Submit(session, 1, 0, "alarm", (b"%d" % after,)))
    stepped.settle()
    return leader
