"""The executor: consistent snapshots, restore, batched apply, digests and the session table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.config import FEATURE_MIN
from paxos.core.consensus.value import NOOP, Value
from paxos.core.errors import ConfigurationInvalid, InvariantBroken
from paxos.core.ids import CLOSE_REQUEST
from paxos.core.messages import Malformed, OpenSession, Result, Status, Submit
from paxos.core.serving.executor import RESULTS_WINDOW_SLOTS, SLOT_OVERHEAD_BYTES, Executor
from paxos.core.serving.sessions import CHUNK_BYTES, SessionTable
from paxos.core.snapshot import SESSIONS_SECTION, Snapshot, SnapshotHead, SnapshotPart
from paxos.core.state_machine import Stamp
from tests.core.serving.executor_helpers import ACTIVE_CONFIGURATIONS, Tally

Batch = list[Submit | OpenSession | Malformed]


class BatchTally(Tally):
    """A counter that implements ``apply_all``."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[tuple[int, int]] = []  # positions, and how many commands

    def apply(self, command: bytes, at: Stamp) -> bytes:
        return super().apply(command, at)

    def apply_all(self, commands: Sequence[bytes], at: Stamp) -> list[bytes | Exception]:
        self.calls.append((at.position, len(commands)))
        given: list[bytes | Exception] = []
        for command in commands:
            try:
                given.append(super().apply(command, at))
            except ValueError as error:
                given.append(error)
        return given


class ExecutorDriver:
    """An executor, and batches by number instead of by bytes."""

    def __init__(self, sessions: int = 10, machine: type[Tally] = Tally) -> None:
        self.batches: list[Batch] = []
        self.machines = {"b": machine(), "a": machine()}
        self.executor = Executor(self.machines, self._unpack, sessions, 100)

    def _unpack(self, commands: bytes, _feature: int) -> Batch:
        return self.batches[int(commands)]

    def apply(self, *batch: Submit | OpenSession | Malformed, stamp: int = 1) -> None:
        self.batches.append(list(batch))
        value = Value(stamp, b"%d" % (len(self.batches) - 1))
        self.executor.apply(self.executor.applied_through + 1, value)


def put(session: int, request: int, amount: int, machine: str = "a") -> Submit:
    return Submit(session, request, 0, machine, (b"%d" % amount,))


def snapshot(executor: Executor) -> Snapshot:
    """Take one and read it now, so that it can be read again."""
    taken = executor.snapshot(ACTIVE_CONFIGURATIONS)
    parts = list(taken.parts())
    return Snapshot(taken.head, lambda: parts)


def test_restored_executor_behaves_like_the_original() -> None:
    log, other = ExecutorDriver(), ExecutorDriver()
    log.apply(OpenSession(1), OpenSession(2), stamp=5)
    log.apply(put(1, 1, 7), put(2, 1, 8, "b"), stamp=9)
    log.executor.apply(3, NOOP)
    assert other.executor.restore(snapshot(log.executor))
    other.batches = log.batches
    for each in (log, other):
        each.apply(put(1, 1, 7), put(1, 2, 1, "b"), OpenSession(3))
    assert log.executor.digest() == other.executor.digest()
    for name in ("applied_through", "time", "log_bytes", "results_digest", "sessions"):
        assert getattr(log.executor, name) == getattr(other.executor, name)
    assert [tally.total for tally in other.machines.values()] == [9, 7]


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(
            st.integers(1, 6),  # the first request
            st.lists(st.sampled_from([b"1", b"2", b"x"]), min_size=1, max_size=5),
            st.integers(0, 4),  # what is acknowledged
        ),
        max_size=8,
    )
)
def test_apply_all_gives_the_same_results_as_apply(
    submissions: list[tuple[int, list[bytes], int]],
) -> None:
    logs = [ExecutorDriver(), ExecutorDriver(machine=BatchTally)]
    for log in logs:
        log.apply(OpenSession(1))
        for first, commands, acked in submissions:
            log.apply(put(1, 90, 1, "b"), Submit(1, first, min(acked, first), "a", tuple(commands)))
    one, other = (log.executor for log in logs)
    assert one.results_digest == other.results_digest
    assert one.digest() == other.digest()


def test_apply_all_gives_commands_the_same_timestamps_as_apply() -> None:
    class Stamped(BatchTally):
        def apply(self, command: bytes, at: Stamp) -> bytes:
            return b"%d %d %d %d" % (*at, at.calendar)

        def apply_all(self, commands: Sequence[bytes], at: Stamp) -> list[bytes | Exception]:
            return [self.apply(each, at.moved_to(n)) for n, each in enumerate(commands, at[1])]

    log = ExecutorDriver(machine=Stamped)
    log.apply(OpenSession(1))
    log.batches.append([put(1, 1, 5), Submit(1, 2, 0, "a", (b"1", b"1"))])
    applied = log.executor.apply(2, Value(7, b"1", None, 70))
    given = [result.data for result in applied.results[1]]
    assert given == [b"2 0 7 70", b"2 1 7 70", b"2 2 7 70"]


def test_new_commands_of_a_submission_are_applied_in_one_call() -> None:
    log = ExecutorDriver(machine=BatchTally)
    log.apply(OpenSession(1))
    log.apply(put(1, 1, 5), Submit(1, 2, 0, "a", (b"1", b"x", b"1")))
    log.apply(Submit(1, 3, 0, "a", (b"x", b"1", b"1")))  # two of them again: one by one
    machine = log.machines["a"]
    assert isinstance(machine, BatchTally)
    assert (machine.calls, machine.total) == ([(1, 3)], 8)


class JoiningTally(BatchTally):
    """A counter whose ``apply_all`` takes several submissions."""

    def _can_join_submissions(self) -> bool:
        return True


@pytest.mark.parametrize(
    ("between", "calls", "total"),
    [
        pytest.param(put(1, 2, 1), [(0, 3)], 3, id="the next request"),
        pytest.param(put(1, 1, 1), [(0, 1), (1, 1)], 2, id="a retry"),
        pytest.param(Submit(1, 2, 1, "a", (b"1",)), [(0, 1), (2, 1)], 3, id="an acknowledgment"),
        pytest.param(put(1, 200, 1), [(0, 1), (1, 1)], 2, id="too many requests"),
        pytest.param(put(9, 1, 1), [(0, 1), (1, 1)], 2, id="an expired session"),
        pytest.param(put(1, CLOSE_REQUEST, 1), [(0, 1), (1, 1)], 2, id="the end of a session"),
        pytest.param(put(1, 2, 1, "b"), [(0, 1), (2, 1)], 2, id="another machine"),
        pytest.param(Malformed(1, 2), [(0, 1), (1, 1)], 2, id="a malformed submission"),
    ],
)
def test_consecutive_submissions_of_new_commands_are_applied_in_one_call(
    between: Submit | Malformed, calls: list[tuple[int, int]], total: int
) -> None:
    joined, single = ExecutorDriver(machine=JoiningTally), ExecutorDriver()
    for log in (joined, single):
        log.apply(OpenSession(1), OpenSession(2))
        log.apply(put(1, 1, 1), between, put(2, 1, 1))
    machine = joined.machines["a"]
    assert isinstance(machine, BatchTally)
    assert (machine.calls, machine.total) == (calls, total)
    assert joined.executor.results_digest == single.executor.results_digest
    assert joined.executor.digest() == single.executor.digest()


def test_subclass_of_a_joining_machine_gets_one_call_for_each_submission() -> None:
    log = ExecutorDriver(machine=type("Subclass", (JoiningTally,), {}))
    log.apply(OpenSession(1), *(Submit(1, first, 0, "a", (b"1", b"1")) for first in (1, 3)))
    machine = log.machines["a"]
    assert isinstance(machine, BatchTally)
    assert machine.calls == [(0, 2), (2, 2)]


def test_snapshot_lists_sessions_first_and_state_machines_by_name() -> None:
    log = ExecutorDriver()
    log.apply(OpenSession(1))
    log.apply(put(1, 1, 1), put(1, 2, 2, "b"))
    taken = snapshot(log.executor)
    assert [part.section for part in taken.parts()] == [SESSIONS_SECTION, "a", "b"]
    assert taken.head == SnapshotHead(2, 1, 130, log.executor.results_digest, ACTIVE_CONFIGURATIONS)


def test_log_bytes_count_every_slot_and_its_value() -> None:
    log = ExecutorDriver()
    log.executor.apply(1, NOOP)
    log.apply(OpenSession(1))
    assert log.executor.log_bytes == 2 * SLOT_OVERHEAD_BYTES + 1


def test_snapshot_is_unaffected_by_later_commands() -> None:
    log, twin, restored = ExecutorDriver(), ExecutorDriver(), ExecutorDriver()
    for each in (log, twin):
        each.apply(OpenSession(1), OpenSession(2))
        each.apply(put(1, 1, 7), put(2, 1, 8, "b"))
    late = log.executor.snapshot(ACTIVE_CONFIGURATIONS)
    parts = iter(late.parts())
    log.apply(put(1, 2, 100), put(2, 2, 100, "b"), OpenSession(3))
    first = next(parts)
    log.apply(put(1, 3, 100), Submit(2, 3, 2, "a", (b"1",)))
    rest = [first, *parts]
    assert rest == list(snapshot(twin.executor).parts())
    assert restored.executor.restore(Snapshot(late.head, lambda: rest))
    assert restored.executor.digest() == twin.executor.digest()


def test_reading_a_superseded_snapshot_raises() -> None:
    log = ExecutorDriver()
    log.apply(OpenSession(1))
    early = log.executor.snapshot(ACTIVE_CONFIGURATIONS)
    log.executor.snapshot(ACTIVE_CONFIGURATIONS)
    with pytest.raises(InvariantBroken, match="earlier capture"):
        list(early.parts())
    late = log.executor.snapshot(ACTIVE_CONFIGURATIONS)
    log.executor.release_snapshot()
    assert list(late.parts())


def test_digest_of_an_oversized_state_is_attempted_once_per_slot_and_limit() -> None:
    attempts = []

    class Large(Tally):
        def snapshot(self) -> Iterable[bytes]:
            attempts.append(self)
            return [bytes(10_000)]

    log = ExecutorDriver(machine=Large)
    assert [log.executor.digest(limit) for limit in (2000, 2000, 1000)] == [b""] * 3
    assert len(attempts) == 1
    log.apply(OpenSession(1))
    assert (log.executor.digest(2000), len(attempts)) == (b"", 2)
    assert log.executor.digest(30_000)


def test_header_only_snapshot_is_not_restored() -> None:
    log = ExecutorDriver()
    log.apply(OpenSession(1))
    before = log.executor.digest()
    assert not log.executor.restore(
        Snapshot(SnapshotHead(9, 0, 0, b"", ACTIVE_CONFIGURATIONS), tuple)
    )
    assert log.executor.digest() == before


def test_state_machine_without_snapshot_chunks_is_reset() -> None:
    log, other = ExecutorDriver(), ExecutorDriver()
    log.apply(OpenSession(1))
    other.machines["b"].total = 5
    other.executor.restore(snapshot(log.executor))
    assert other.machines["b"].total == 0


@pytest.mark.parametrize(
    ("parts", "error", "text"),
    [
        ([SnapshotPart("c", b"1")], ConfigurationInvalid, "'c', which this node does not run"),
        ([SnapshotPart("a", b"1")], InvariantBroken, "no sessions"),
        (
            [SnapshotPart("a", b"1"), SnapshotPart("b", b"1"), SnapshotPart("a", b"1")],
            InvariantBroken,
            "'a' twice",
        ),
    ],
)
def test_restore_rejects_unknown_missing_or_duplicate_sections(
    parts: list[SnapshotPart], error: type[Exception], text: str
) -> None:
    with pytest.raises(error, match=text):
        ExecutorDriver().executor.restore(
            Snapshot(SnapshotHead(9, 0, 0, b"ran", ACTIVE_CONFIGURATIONS), lambda: parts)
        )


class OneChunkTally(Tally):
    """A counter whose snapshot always has exactly one chunk."""

    def snapshot(self) -> Iterable[bytes]:
        return iter((b"%d" % self.total,))

    def restore(self, chunks: Iterable[bytes]) -> None:
        (chunk,) = chunks
        self.total = int(chunk)


def test_restore_rejects_a_snapshot_that_lacks_a_hosted_state_machine() -> None:
    log = ExecutorDriver()
    log.apply(OpenSession(1))
    wider = Executor({"a": Tally(), "b": Tally(), "c": OneChunkTally()}, lambda *_: [], 10, 100)
    with pytest.raises(ConfigurationInvalid, match="no state of 'c', which this node runs"):
        wider.restore(snapshot(log.executor))


class OutOfMemoryTally(Tally):
    """A counter that runs out of memory in ``restore``."""

    def restore(self, chunks: Iterable[bytes]) -> None:
        raise MemoryError


def test_memory_error_in_restore_is_not_reported_as_misconfiguration() -> None:
    log = ExecutorDriver()
    log.apply(OpenSession(1))
    wider = Executor({"a": Tally(), "b": Tally(), "c": OutOfMemoryTally()}, lambda *_: [], 10, 100)
    with pytest.raises(MemoryError):
        wider.restore(snapshot(log.executor))


def test_state_machine_without_a_name_is_refused() -> None:
    with pytest.raises(InvariantBroken, match="needs a name"):
        Executor({"": Tally()}, lambda *_: [], 1, 1)


# --- results ---


def test_digest_is_empty_if_the_state_exceeds_the_size_limit() -> None:
    log, twin = ExecutorDriver(), ExecutorDriver()
    for each in (log, twin):
        each.apply(OpenSession(1))
        each.apply(put(1, 1, 7))
    sizes = {SESSIONS_SECTION: 0, "a": 0, "b": 0}
    for part in snapshot(log.executor).parts():
        sizes[part.section] += len(part.chunk)
    whole = twin.executor.digest()
    too_few = (0, sizes[SESSIONS_SECTION])
    assert [log.executor.digest(bytes_max) for bytes_max in too_few] == [b"", b""]
    assert log.executor.digest(sum(sizes.values())) == whole
    assert log.executor.digest(0) == whole  # it is known by now


def test_results_digest_depends_on_every_result_and_its_position() -> None:
    digests = set()
    for batches in (
        [[put(1, 1, 1)]],
        [[put(1, 1, 2)]],
        [[put(2, 1, 1)]],
        [[put(1, 1, 1), put(1, 2, 1)]],
        [[put(1, 1, 1)], [put(1, 2, 1)]],
        [[put(1, 1, 1), OpenSession(9)]],
        [[], [put(1, 1, 1)]],
    ):
        log = ExecutorDriver()
        log.apply(OpenSession(1), OpenSession(2))
        for batch in batches:
            log.apply(*batch)
        digests.add(log.executor.results_digest)
    assert len(digests) == 7


def test_results_digest_is_retained_only_for_recent_slots() -> None:
    log = ExecutorDriver()
    executor = log.executor
    assert executor.results_digest_at(0) is None
    assert executor.results_digest_at(1) is None
    log.apply(OpenSession(1))
    first = executor.results_digest
    executor.apply(2, NOOP)
    assert executor.results_digest_at(1) == executor.results_digest_at(2) == first[:8]
    for slot in range(3, 2 * RESULTS_WINDOW_SLOTS + 1):
        executor.apply(slot, NOOP)
    assert executor.results_digest_at(RESULTS_WINDOW_SLOTS) is None
    assert executor.results_digest_at(RESULTS_WINDOW_SLOTS + 1) == first[:8]
    other = ExecutorDriver().executor
    other.restore(snapshot(executor))
    last = executor.applied_through
    assert other.results_digest_at(last) == first[:8]
    assert other.results_digest_at(last - 1) is None


# --- the session table ---


ACTIONS = st.lists(
    st.tuples(st.sampled_from(["open", "use", "acknowledge", "read"]), st.integers(0, 6)),
    max_size=40,
)


def change(table: SessionTable, action: str, number: int) -> None:
    if action == "open":
        table.open()
        return
    session = table.touch(number)
    if session is not None and action == "acknowledge":
        session.acknowledge(number)
    elif session is not None:
        from_number = len(session.results) + session.acked_through + 1
        session.results[from_number] = Result(
            from_number, 0, number, b"x" * (number * CHUNK_BYTES // 4)
        )


def test_session_snapshot_has_no_empty_trailing_chunk() -> None:
    table = SessionTable(4)
    session = table.touch(table.open())
    assert session is not None
    session.results[1] = Result(1, 0, 1, b"x" * CHUNK_BYTES)
    (chunk,) = table.chunks()
    restored = SessionTable(4)
    restored.restore([chunk])
    assert list(restored.chunks()) == [chunk]


@pytest.mark.slow
@given(ACTIONS, ACTIONS)
def test_session_snapshot_is_unaffected_by_concurrent_changes(
    before: list[tuple[str, int]], during: list[tuple[str, int]]
) -> None:
    table = SessionTable(4)
    for action, number in before:
        change(table, action, number)
    expected = list(table.chunks())
    capture = iter(table.capture())
    seen: list[bytes] = []
    for action, number in during:
        if action == "read":
            seen += [chunk for chunk in [next(capture, b"")] if chunk]
        else:
            change(table, action, number)
    seen += list(capture)
    assert seen == expected
    restored = SessionTable(4)
    restored.restore(seen)
    assert list(restored.chunks()) == expected


@pytest.mark.slow
@given(ACTIONS, st.integers(1, 100))
def test_sessions_are_restored_with_any_chunk_boundaries(
    actions: list[tuple[str, int]], width: int
) -> None:
    table = SessionTable(4)
    for action, number in actions:
        change(table, action, min(number, 1))
    whole = b"".join(table.chunks())
    restored = SessionTable(4)
    restored.restore(whole[at : at + width] for at in range(0, len(whole), width))
    assert b"".join(restored.chunks()) == whole
    for spoilt in (whole[:-1], whole + b"x"):
        with pytest.raises(InvariantBroken):
            SessionTable(4).restore([spoilt])


def test_duplicate_session_in_a_snapshot_is_rejected() -> None:
    table = SessionTable(4)
    table.open()
    whole = b"".join(table.chunks())
    with pytest.raises(InvariantBroken, match="repeats a session"):
        SessionTable(4).restore([whole[:8] + bytes(7) + b"\2" + whole[16:] * 2])


def test_clearing_the_session_table_drops_sessions_and_advances_the_next_id() -> None:
    table = SessionTable(4)
    assert table.open() == 1
    table.clear(100)
    assert (len(table), table.touch(1), table.open()) == (0, None, 102)


def test_finished_session_snapshot_does_not_release_a_newer_one() -> None:
    table = SessionTable(4)
    table.open()
    first = iter(table.capture())
    next(first)
    table.restore([b"".join(table.chunks())])
    expected = list(table.chunks())
    second = table.capture()
    assert next(first, None) is None  # exhausted after the restore
    used = table.touch(1)
    assert used is not None
    used.acknowledge(5)
    assert list(second) == expected
    assert table._active_snapshot is None


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ([b"1", "2"], [(Status.DONE, b"1"), (Status.FAILED, b"returned str, not bytes")]),
        ([None, bytearray(b"2")], [(Status.FAILED, b"NoneType, not bytes"), (Status.DONE, b"2")]),
        ([b"1"], [(Status.FAILED, b"one result for each command")] * 2),
        (None, [(Status.FAILED, b"one result for each command")] * 2),
    ],
)
def test_apply_all_that_returns_the_wrong_type_or_count_fails_the_commands(
    given: object, expected: list[tuple[Status, bytes]]
) -> None:
    class Wrong(Tally):
        def apply(self, command: bytes, at: Stamp) -> bytes:
            return super().apply(command, at)

        def apply_all(self, commands: Sequence[bytes], at: Stamp) -> object:
            return given

    log = ExecutorDriver(machine=Wrong)
    log.apply(OpenSession(1))
    log.batches.append([Submit(1, 1, 0, "a", (b"1", b"1"))])
    results = log.executor.apply(2, Value(7, b"1")).results[1]
    for result, (status, text) in zip(results, expected, strict=True):
        assert result.status == status
        assert result.data.endswith(text)


def test_slot_of_an_old_feature_level_is_refused_and_not_applied() -> None:
    executor = Executor({}, lambda *_: [], 1, 1)
    with pytest.raises(ConfigurationInvalid, match=r"slot 1 has feature level 11.*OldExecutor"):
        executor.apply(1, NOOP, FEATURE_MIN - 1)
    executor.apply(1, NOOP, FEATURE_MIN)
    assert executor.applied_through == 1
