"""State machine exceptions are reported and do not stop the node, except for MemoryError."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Stamp, pass_time
from tests.core.serving.executor_helpers import Tally

ACTIVE_CONFIGURATIONS = (Governing(1, Configuration(1, Quorums.majority([Voter(1, 1)]))),)


class Alarm:
    """Fires at time 10. One of its methods can be made to raise."""

    def __init__(self, broken: str = "", error: type[BaseException] = RuntimeError) -> None:
        self.at: int | None = 10
        self.rang: list[int] = []
        self._broken = broken
        self._error = error

    def _called(self, name: str) -> None:
        if name == self._broken:
            raise self._error(f"no {name}")

    def apply(self, command: bytes, at: Stamp) -> bytes:
        return b""

    def query(self, query: bytes) -> bytes:
        return b""

    def snapshot(self) -> Iterable[bytes]:
        self._called("snapshot")
        return [b"state"]

    def restore(self, chunks: Iterable[bytes]) -> None:
        assert list(chunks) == [b"state"]

    def due(self) -> int | None:
        self._called("due")
        return self.at

    def pass_time(self, at: Stamp) -> None:
        self._called("pass_time")
        self.at = None
        self.rang.append(at.time)


def executor(machine: Alarm) -> tuple[Executor, list[str]]:
    """Return an executor that has applied one slot, and the errors that it reports."""
    made = Executor({"a": machine}, lambda *_: [], 10, 10)
    told: list[str] = []
    made.on_error = lambda name, slot, error: told.append(f"{name} {slot} {error}")
    made.apply(1, Value(5, b"", None, 5))
    return made, told


def test_failing_snapshot_hook_is_reported_and_gives_an_empty_digest() -> None:
    made, told = executor(Alarm("snapshot"))
    assert made.digest() == b""
    assert told == ["a 1 no snapshot"]
    assert executor(Alarm())[0].digest()


def test_failing_snapshot_hook_raises_only_when_the_snapshot_is_read() -> None:
    made, _ = executor(Alarm("snapshot"))
    snapshot = made.snapshot(ACTIVE_CONFIGURATIONS)
    with pytest.raises(RuntimeError, match="no snapshot"):
        list(snapshot.parts())


@pytest.mark.parametrize("call", ["digest", "snapshot", "due", "pass_time"])
def test_memory_error_in_a_hook_propagates(call: str) -> None:
    """Other nodes may succeed, so continuing would make this node diverge."""
    made, told = executor(Alarm())
    made._machines["a"]._broken = "snapshot" if call == "digest" else call  # type: ignore[attr-defined]
    made._machines["a"]._error = MemoryError  # type: ignore[attr-defined]
    with pytest.raises(MemoryError):
        if call == "digest":
            made.digest()
        elif call == "snapshot":
            made.snapshot(ACTIVE_CONFIGURATIONS)
        else:
            made.apply(2, Value(20, b"", None, 20))
    assert told == []


def test_pass_time_hook_fires_a_due_timer_without_a_replica() -> None:
    alarm = Alarm()
    for time in (9, 10, 11):
        pass_time(alarm, Stamp(1, 0, time))
    assert alarm.rang == [10]


def test_pass_time_hook_skips_a_state_machine_without_timers() -> None:
    machine = Tally()
    pass_time(machine, Stamp(1, 0, 10))
    assert machine.total == 0
