"""Closed sessions and expired results: the table shrinks, and no request is applied twice."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.acl import ACCESS, Grant, change
from paxos.core.consensus.value import Value
from paxos.core.events import ClientGone
from paxos.core.ids import CLOSE_REQUEST
from paxos.core.messages import OpenSession, Status, Submit
from paxos.core.serving.executor import Executor
from paxos.core.serving.sessions import EXPIRY_INTERVAL_US, RETAINED_BYTES_MAX, SessionTable
from tests.core.replica_helpers import started

LARGE = b"x" * RETAINED_BYTES_MAX
EXPIRED_RESULT = (Status.REFUSED, b"its result has expired")


class Echo:
    def __init__(self) -> None:
        self.count = 0

    def apply(self, command, at):
        self.count += 1
        return command

    def query(self, query):
        return b""

    def snapshot(self):
        return [b"%d" % self.count]

    def restore(self, chunks):
        self.count = int(b"".join(chunks))


class Log:
    """An executor with session 1, whose time the test sets."""

    def __init__(self, name=""):
        self.time, self.machine = 1, Echo()
        self.executor = Executor({"echo": self.machine}, codec.unpack_batch, 10, 100)
        self.apply(OpenSession(7), name=name)

    def apply(self, *submissions, name=""):
        sender = codec.encode_sender(name) if name else b""
        batch = b"".join(
            sender + codec.wrap_submission(codec.encode_submission(each)) for each in submissions
        )
        slot = self.executor.applied_through + 1
        applied = self.executor.apply(slot, Value(self.time, batch))
        groups = [*applied.results.values(), *(applied.results_by_sender or {}).values()]
        return [(result.status, result.data) for results in groups for result in results]

    def advance_to(self, time):
        self.time = time
        self.apply()

    def pass_intervals(self, count):
        for _ in range(count):
            self.advance_to(self.time + EXPIRY_INTERVAL_US)

    @property
    def cached(self):
        return sorted(self.executor.session(1)[0].results)


def echo(first, *commands, acked=0):
    return Submit(1, first, acked, "echo", commands)


def close(session=1, acked=1):
    return Submit(session, CLOSE_REQUEST, acked, "", (b"",))


def test_closed_session_is_removed_and_a_delayed_duplicate_is_never_applied():
    log = Log()
    log.apply(echo(1, LARGE))
    assert log.apply(close()) == []
    assert log.executor.sessions == 0
    log.apply(OpenSession(7))  # a delayed duplicate too, which gets another ID
    assert log.apply(echo(1, LARGE), close()) == [(Status.EXPIRED, b"session expired")] * 2
    assert (log.machine.count, log.executor.sessions) == (1, 1)


def test_only_its_owner_can_close_a_session():
    log = Log(name="admin")
    grants = change("grant", [Grant("admin", "administer"), Grant("bob", "write")])
    log.apply(Submit(1, 1, 0, ACCESS, (grants,)), name="admin")
    log.apply(close(), name="bob")
    assert log.executor.sessions == 1
    log.apply(close(), name="admin")
    assert log.executor.sessions == 0


def test_close_request_outlives_its_connection_in_the_queue_of_a_busy_leader():
    cluster, leader = started(alpha=1)
    session = cluster.open_session(leader, 1)
    cluster.submit(leader, 2, OpenSession(2))  # it fills the window of slots
    cluster.submit(leader, 1, close(session, acked=0))
    assert cluster.replicas[leader].proposer.pending_bytes
    cluster.handle(leader, ClientGone(1))
    cluster.run(0.2)
    assert [r.executor.session(session) for r in cluster.replicas.values()] == [(None, True)] * 3


def test_large_result_expires_and_its_retry_is_refused_instead_of_applied():
    log = Log()
    log.apply(echo(1, LARGE))
    log.pass_intervals(2)
    assert log.cached == []
    assert log.apply(echo(1, LARGE, b"next")) == [EXPIRED_RESULT, (Status.DONE, b"next")]
    assert log.machine.count == 2


def test_large_result_is_kept_for_a_whole_interval_whenever_it_was_written():
    log = Log()
    log.pass_intervals(1)
    log.advance_to(2 * EXPIRY_INTERVAL_US - 1)
    log.apply(echo(1, LARGE))
    log.advance_to(2 * EXPIRY_INTERVAL_US)
    log.advance_to(3 * EXPIRY_INTERVAL_US - 1)
    assert log.apply(echo(1, LARGE)) == [(Status.DONE, LARGE)]
    log.advance_to(3 * EXPIRY_INTERVAL_US)
    assert log.cached == []


def test_result_from_just_before_a_long_outage_survives_the_first_batch_after_it():
    log = Log()
    log.pass_intervals(1)
    log.apply(echo(1, LARGE))
    log.advance_to(100 * EXPIRY_INTERVAL_US)
    assert log.cached == [1]


def test_results_of_a_session_with_a_recent_result_do_not_expire():
    log = Log()
    log.apply(echo(1, LARGE))
    log.pass_intervals(1)
    log.apply(echo(2, b"recent"))
    log.pass_intervals(1)
    assert log.cached == [1, 2]


def test_request_below_an_expired_one_is_refused_and_never_applied():
    log = Log()
    log.apply(echo(2, LARGE))
    log.pass_intervals(2)
    assert log.apply(echo(1, b"overtaken")) == [EXPIRED_RESULT]
    assert log.machine.count == 1


@pytest.mark.parametrize(("count", "cached"), [(1, [1]), (50, [])])
def test_small_results_expire_only_if_there_are_many(count, cached):
    log = Log()
    log.apply(echo(1, *[b"small"] * count))
    log.pass_intervals(3)
    assert log.cached == cached


def test_restored_replica_expires_the_same_results_at_the_same_slot():
    log, restored = Log(), Log()
    log.apply(echo(1, LARGE))
    log.pass_intervals(1)
    restored.executor.continue_from(log.executor)
    restored.time, restored.machine.count = log.time, log.machine.count
    for each in (log, restored):
        each.pass_intervals(1)
    assert restored.cached == []
    assert restored.executor.digest() == log.executor.digest()


def test_snapshot_in_progress_keeps_closed_sessions_and_expired_results():
    log = Log()
    log.apply(echo(1, LARGE), OpenSession(8))
    log.pass_intervals(1)
    table = log.executor._sessions
    before, capture = list(table.chunks()), table.capture()
    log.apply(close(2))
    log.pass_intervals(1)
    assert (log.cached, log.executor.sessions) == ([], 1)
    assert list(capture) == before


def test_slot_of_the_last_expiry_is_part_of_the_digest():
    def hashed(slot):
        table, pieces = SessionTable(1), []
        table.expire_results(slot)
        list(table.chunks(pieces.append))
        return pieces

    assert hashed(5) != hashed(6)
