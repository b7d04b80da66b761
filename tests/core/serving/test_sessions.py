"""Sessions and the executor: commands are applied exactly once and deterministically."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.acl import AccessControlList, Grant, change
from paxos.core.consensus.value import NOOP, Value
from paxos.core.errors import InvariantBroken
from paxos.core.messages import Malformed, OpenSession, Result, Status, Submit
from paxos.core.serving.authorizer import Authorizer
from paxos.core.serving.executor import Executor
from paxos.core.serving.recursion import RECURSION_BUDGET
from paxos.core.serving.sessions import SessionTable
from paxos.core.state_machine import CRASH_PREFIX, CommandFailed, Stamp, StateMachine

Batch = list[Submit | OpenSession | Malformed]


class Journal:
    """Appends what it is given; some commands make it misbehave."""

    def __init__(self) -> None:
        self.entries: list[tuple[bytes, Stamp]] = []

    def apply(self, command: bytes, at: Stamp) -> bytes:
        if command == b"refuse":
            raise CommandFailed("no, \udcff")
        if command == b"crash":
            raise KeyError(id(self))
        if command == b"out of memory":
            raise MemoryError
        if command == b"wrong type":
            return 5  # type: ignore[return-value]
        self.entries.append((command, at))
        return b"%d" % len(self.entries)

    def query(self, query: bytes) -> bytes:
        if query == b"refuse":
            raise CommandFailed("unknown")
        if query == b"out of memory":
            raise MemoryError
        return b",".join(command for command, _ in self.entries)

    def snapshot(self) -> Iterable[bytes]:
        return [repr(self.entries).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        raise NotImplementedError


class Watched(Journal):
    def watch(self, query: bytes) -> bytes | None:
        if query == b"refuse":
            raise CommandFailed("compacted")
        if query == b"out of memory":
            raise MemoryError
        return b"more" if len(self.entries) > int(query) else None


class ExecutorDriver:
    """An executor, and batches by number instead of by bytes."""

    def __init__(self, machine: StateMachine | None = None, sessions: int = 10, window: int = 5):
        self.batches: list[Batch] = []
        self.machine = machine or Journal()
        self.executor = Executor({"j": self.machine}, self._unpack, sessions, window)

    def _unpack(self, commands: bytes, _feature: int) -> Batch:
        return self.batches[int(commands)]

    def apply(self, *batch: Submit | OpenSession | Malformed, stamp: int = 1) -> list[Result]:
        self.batches.append(list(batch))
        value = Value(stamp, b"%d" % (len(self.batches) - 1))
        applied = self.executor.apply(self.executor.applied_through + 1, value)
        self.opened = [session for _, session in applied.opened]
        return [result for results in applied.results.values() for result in results]

    def open(self) -> int:
        self.apply(OpenSession(77))
        return self.opened[0]


def submit(session: int, first: int, *commands: bytes, acked: int = 0, to: str = "j") -> Submit:
    return Submit(session, first, acked, to, commands)


def outcome(results: list[Result]) -> list[tuple[int, int, bytes]]:
    return [(r.request, r.status, r.data) for r in results]


def test_retry_returns_the_stored_result() -> None:
    """Invariant 9: a retry gets the stored result, slot included."""
    log = ExecutorDriver()
    session = log.open()
    first = log.apply(submit(session, 1, b"a"))
    again = log.apply(submit(session, 1, b"a"))
    assert first == again == [Result(1, Status.DONE, 2, b"1")]


def test_reused_request_number_returns_the_original_result() -> None:
    log = ExecutorDriver()
    session = log.open()
    log.apply(submit(session, 1, b"a", b"b"))
    assert outcome(log.apply(submit(session, 2, b"c"))) == [(2, Status.DONE, b"2")]


def test_retry_of_an_acknowledged_request_is_refused() -> None:
    log = ExecutorDriver()
    session = log.open()
    log.apply(submit(session, 1, b"a", b"b"))
    log.apply(submit(session, 3, b"c", acked=2))
    *expired, cached = log.apply(submit(session, 1, b"a", b"b", b"c"))
    assert outcome(expired) == [(n, Status.REFUSED, b"its result has expired") for n in (1, 2)]
    assert cached == Result(3, Status.DONE, 3, b"3")


def test_acknowledged_position_never_decreases() -> None:
    log = ExecutorDriver()
    session = log.open()
    log.apply(submit(session, 1, b"a", acked=0))
    log.apply(submit(session, 2, b"b", acked=1))
    results = log.apply(submit(session, 1, b"a", acked=0))
    assert outcome(results) == [(1, Status.REFUSED, b"its result has expired")]


def test_very_large_acknowledgment_is_handled_without_iterating() -> None:
    log = ExecutorDriver()
    session = log.open()
    log.apply(submit(session, 1, b"a"))
    far = 2**62
    assert outcome(log.apply(submit(session, far + 1, b"b", acked=far))) == [
        (far + 1, Status.DONE, b"2")
    ]


def test_request_beyond_the_window_is_refused_and_not_applied() -> None:
    log = ExecutorDriver(window=2)
    session = log.open()
    results = log.apply(submit(session, 1, b"a", b"b", b"c"))
    assert [r.status for r in results] == [Status.DONE, Status.DONE, Status.REFUSED]
    assert outcome(log.apply(submit(session, 3, b"c", acked=2))) == [(3, Status.DONE, b"3")]


def test_unknown_session_is_expired_and_nothing_is_applied() -> None:
    log = ExecutorDriver()
    assert [r.status for r in log.apply(submit(5, 1, b"a", b"b"))] == [Status.EXPIRED] * 2
    assert log.executor.query("j", b"") == (Status.DONE, b"")


def test_least_recently_used_session_is_evicted_and_its_retry_is_never_applied() -> None:
    log = ExecutorDriver(sessions=2)
    old, young = log.open(), log.open()
    log.apply(submit(old, 1, b"a"))  # now the young one is the least recently used
    newest = log.open()
    assert outcome(log.apply(submit(young, 1, b"b")))[0][1] == Status.EXPIRED
    assert outcome(log.apply(submit(old, 1, b"a"))) == [(1, Status.DONE, b"1")]
    assert log.executor.sessions == 2
    assert newest == 3


def test_command_that_raises_fails_deterministically_and_the_batch_continues() -> None:
    """Only the text of CommandFailed is returned, because only it must be deterministic."""
    log = ExecutorDriver()
    session = log.open()
    results = log.apply(submit(session, 1, b"refuse", b"crash", b"wrong type", b"fine"))
    assert outcome(results) == [
        (1, Status.FAILED, b"no, \\udcff"),
        (2, Status.FAILED, CRASH_PREFIX.encode() + b"KeyError"),
        (3, Status.FAILED, b"the state machine returned int, not bytes"),
        (4, Status.DONE, b"1"),
    ]


def test_command_out_of_memory_stops_the_node() -> None:
    """MemoryError is not deterministic, so it must not become a result."""
    log = ExecutorDriver()
    session = log.open()
    with pytest.raises(MemoryError):
        log.apply(submit(session, 1, b"out of memory"))


class Nested(Journal):
    """Its commands say how deep to recurse."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        def depth(left: int) -> int:
            return 0 if left == 0 else 1 + depth(left - 1)

        return b"%d" % depth(int(command))


@pytest.fixture
def _untraced() -> Iterator[None]:
    """Disable tracers such as coverage, which use a stack frame of their own."""
    trace = sys.gettrace()
    sys.settrace(None)
    yield
    sys.settrace(trace)


@pytest.mark.usefixtures("_untraced")
@pytest.mark.usefixtures("gc_disabled")
def test_recursion_depth_limit_matches_older_releases() -> None:
    """A release that gave it another frame would make replicas differ while both run."""
    commands = [b"%d" % deep for deep in range(890, 905)]
    log = ExecutorDriver(Nested(), window=100)
    results = log.apply(submit(log.open(), 1, *commands))
    succeeding = 7  # as in 0.3.0 and 0.6.0
    assert [r.data for r in results if r.status == Status.DONE] == commands[:succeeding]


@pytest.mark.parametrize("above", [0, 40, 200])
@pytest.mark.usefixtures("gc_disabled")
def test_recursion_depth_limit_is_independent_of_the_caller_stack(above: int) -> None:
    """Stack depths differ on leaders, on followers and in replay, but the result must not."""

    def deeper(frames: int) -> list[Result]:
        if frames:
            return deeper(frames - 1)
        commands = [b"%d" % deep for deep in range(RECURSION_BUDGET - 60, RECURSION_BUDGET + 10)]
        log = ExecutorDriver(Nested(), window=100)
        return log.apply(submit(log.open(), 1, *commands))

    limit = sys.getrecursionlimit()
    failed = [r.request for r in deeper(above) if r.status == Status.FAILED]
    assert sys.getrecursionlimit() == limit
    assert failed == [r.request for r in deeper(0) if r.status == Status.FAILED]


def test_unknown_state_machine_error_lists_the_known_ones() -> None:
    log = ExecutorDriver()
    session = log.open()
    ((_, status, data),) = outcome(log.apply(submit(session, 1, b"a", to="x")))
    assert status == Status.FAILED
    assert b"'x'" in data
    assert b"this cluster has: j" in data


def test_malformed_submission_is_rejected_without_affecting_others() -> None:
    log = ExecutorDriver()
    session = log.open()
    results = log.apply(Malformed(9, 4), submit(session, 1, b"a"))
    assert outcome(results) == [(4, Status.REFUSED, b"malformed submission"), (1, 0, b"1")]


def test_command_metadata_has_slot_position_and_monotonic_time() -> None:
    log = ExecutorDriver()
    session = log.open()
    log.apply(submit(session, 1, b"a", b"b"), stamp=50)
    log.apply(submit(session, 3, b"c"), stamp=40)
    assert isinstance(log.machine, Journal)
    assert [stamp for _, stamp in log.machine.entries] == [(2, 0, 50), (2, 1, 50), (3, 0, 50)]
    assert log.executor.time == 50


def test_command_position_counts_applied_commands_across_the_batch() -> None:
    log = ExecutorDriver()
    session = log.open()
    log.apply(submit(session, 1, b"a"))
    log.apply(submit(session, 1, b"a"), submit(session, 2, b"b"), submit(session, 3, b"c"))
    assert isinstance(log.machine, Journal)
    assert [stamp.position for _, stamp in log.machine.entries] == [0, 0, 1]


def test_noop_advances_the_slot_without_results() -> None:
    log = ExecutorDriver()
    applied = log.executor.apply(1, NOOP)
    assert (applied.results, applied.opened, log.executor.applied_through) == ({}, [], 1)


def test_executor_rejects_skipped_and_repeated_slots() -> None:
    """Invariant 5."""
    executor = ExecutorDriver().executor
    executor.apply(1, NOOP)
    for slot in (1, 3):
        with pytest.raises(InvariantBroken):
            executor.apply(slot, NOOP)


def test_failing_query_returns_a_failed_status() -> None:
    executor = ExecutorDriver().executor
    assert executor.query("j", b"refuse") == (Status.FAILED, b"unknown")
    assert executor.query("x", b"")[0] == Status.FAILED
    assert executor.query("j", b"out of memory") == (
        Status.FAILED,
        CRASH_PREFIX.encode() + b"MemoryError",
    )


def test_watch_returns_a_result_once_the_state_changes() -> None:
    log = ExecutorDriver(Watched())
    session = log.open()
    assert log.executor.watch("j", b"0") is None
    log.apply(submit(session, 1, b"a"))
    assert log.executor.watch("j", b"0") == (Status.DONE, b"more")
    assert log.executor.watch("j", b"refuse") == (Status.FAILED, b"compacted")
    assert log.executor.watch("j", b"out of memory") == (
        Status.FAILED,
        CRASH_PREFIX.encode() + b"MemoryError",
    )


def test_watch_on_a_state_machine_without_watch_support_fails() -> None:
    executor = ExecutorDriver().executor
    assert executor.watch("j", b"0") == (Status.FAILED, b"state machine 'j' cannot be watched")
    assert executor.watch("x", b"0") is not None


def test_digest_depends_on_state_results_and_time() -> None:
    def after(*commands: bytes, stamp: int = 1) -> bytes:
        log = ExecutorDriver()
        session = log.open()
        log.apply(submit(session, 1, *commands), stamp=stamp)
        assert log.executor.digest() == log.executor.digest()
        return log.executor.digest()

    assert after(b"a") == after(b"a")
    assert len({after(b"a"), after(b"b"), after(b"refuse"), after(b"a", stamp=2)}) == 4


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(1, 4), st.integers(0, 3)), max_size=40))
def test_requests_are_applied_at_most_once_under_random_retries(
    steps: list[tuple[int, int, int]],
) -> None:
    """Random retries and acknowledgements: each request is applied at most once, ever."""
    log = ExecutorDriver(sessions=3, window=100)
    for _ in range(3):
        log.open()
    applied: set[tuple[int, int]] = set()
    acked: dict[int, int] = {}
    for session, request, ack in steps:
        acked[session] = max(acked.get(session, 0), ack)
        if request > acked[session]:
            applied.add((session, request))
        log.apply(submit(session, request, b"%d/%d" % (session, request), acked=ack))
    assert isinstance(log.machine, Journal)
    assert len(log.machine.entries) == len(applied)


def test_session_table_serialization_is_canonical() -> None:
    def table(*steps: tuple[int, int]) -> bytes:
        made = SessionTable(5)
        for _ in range(2):
            made.open()
        for session, request in steps:
            used = made.touch(session)
            assert used is not None
            used.results[request] = Result(request, 0, 1, b"r")
        return b"".join(made.chunks())

    assert table((1, 1), (1, 2)) == table((1, 2), (1, 1))
    assert table((1, 1), (2, 1)) != table((2, 1), (1, 1))  # the order of use is part of it
    assert SessionTable(5).touch(1) is None
    assert len(SessionTable(5)) == 0


def test_session_eviction_breaks_owner_ties_by_lru() -> None:
    table = SessionTable(3)
    authorizer = Authorizer({}, table, AccessControlList())
    grants = [Grant("a", "administer"), Grant("everyone", "read")]
    authorizer.acl.apply("a", change("grant", grants), Stamp(1, 0, 0))
    opened = [authorizer.open_session(name) for name in "abzy"]
    assert [table.owner(each) for each in opened if each in table] == ["b", "z", "y"]


def test_eviction_prefers_the_owner_with_the_most_sessions_over_the_oldest() -> None:
    table = SessionTable(3)
    opened = [table.open(name) for name in "abbc"]
    assert [each in table for each in opened] == [True, False, True, True]
