"""The timestamps that a state machine receives: monotonic time and calendar time."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from paxos import codec
from paxos.core.consensus.value import Value
from paxos.core.messages import OpenSession, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Stamp


class StampRecorder:
    """Keeps the stamps it was given."""

    def __init__(self) -> None:
        self.stamps: list[Stamp] = []

    def apply(self, command: bytes, at: Stamp) -> bytes:
        self.stamps.append(at)
        return b""

    def query(self, query: bytes) -> bytes:
        return b""

    def snapshot(self) -> Iterable[bytes]:
        return ()

    def restore(self, chunks: Iterable[bytes]) -> None:
        assert not list(chunks)


class ExecutorDriver:
    """An executor, fed with one command after another."""

    def __init__(self) -> None:
        self.diary = StampRecorder()
        self.executor = Executor({"d": self.diary}, codec.unpack_batch, 10, 10)
        self.apply(OpenSession(1), 1)
        self.asked = 0

    def apply(
        self, submission: Submit | OpenSession, stamp: int, calendar: int | None = None
    ) -> None:
        commands = codec.wrap_submission(codec.encode(submission))
        value = Value(stamp, commands, None, calendar)
        self.executor.apply(self.executor.applied_through + 1, value)

    def told(self, stamp: int, calendar: int | None = None) -> Stamp:
        self.asked += 1
        self.apply(Submit(1, self.asked, 0, "d", (b"x",)), stamp, calendar)
        return self.diary.stamps[-1]


def test_stamp_unpacks_to_slot_position_and_time() -> None:
    slot, position, time = at = ExecutorDriver().told(9, 5)
    assert (slot, position, time) == at == (2, 0, 9)
    assert Stamp._fields == ("slot", "position", "time")
    assert (Stamp(1, 2, 3).calendar, Stamp(1, 2, 3, 4).calendar) == (3, 4)
    with pytest.raises(AttributeError):
        _ = at.weather


def test_calendar_time_defaults_to_the_monotonic_timestamp() -> None:
    log = ExecutorDriver()
    log.told(9)
    at = log.told(5)
    assert (at.time, at.calendar, at.has_calendar) == (9, 9, False)


def test_calendar_time_may_decrease_but_replicated_time_does_not() -> None:
    log = ExecutorDriver()
    assert [(at.time, at.calendar) for at in (log.told(100, 100), log.told(101, 51))] == [
        (100, 100),
        (101, 51),
    ]
    at = log.told(90, 40)  # from an earlier leader; the calendar offset is kept
    assert (at.time, at.calendar, at.has_calendar) == (101, 51, True)


def test_calendar_time_is_included_in_snapshots_and_the_state_digest() -> None:
    log, other, differing = ExecutorDriver(), ExecutorDriver(), ExecutorDriver()
    log.told(100, 50)
    differing.told(100, 60)
    assert log.executor.digest() != differing.executor.digest()
    assert other.executor.restore(log.executor.snapshot(()))
    assert other.executor.moment == log.executor.moment == (100, 50)
    assert other.executor.digest() == log.executor.digest()
