"""Queries and watches run in slices, and the slow ones in the background on a copy."""

from __future__ import annotations

from functools import partial

import pytest

from paxos.core.acl import Grant
from paxos.core.events import ClientGone, ReadsRequested, Received, WatchCancelled, WatchRequested
from paxos.core.limits import Limits
from paxos.core.messages import FreshRead, Level, Read, ReadAnswer, Status, Submit, Watch
from paxos.core.serving.host import CodeHost
from paxos.core.serving.keepalives import Keepalives
from paxos.core.serving.reads.queries import (
    BACKGROUND_QUERIES_MAX,
    BLOCKING_FAST_RUNS,
    FULL_POLL_WATCHES_MAX,
)
from paxos.core.state_machine import Placement, request_name
from tests.core.slow_code import CopyableCounter, Counter, HostedCluster, request

READER, OTHER_READER = 8, 9
SLOW = request("Report", 1.0)


class Cluster(HostedCluster):
    def __init__(self, machine=CopyableCounter, **options):
        super().__init__(machine, **options)
        self.replica, self.counter = self.replicas[self.leader], self.machine(self.leader)
        self.host, self._writes = self.counter.host, 0

    def read(self, *queries, first=1, client=READER, level=Level.LOCAL):
        reads = [(client, Read(n, level, "c", q, 0)) for n, q in enumerate(queries, first)]
        self.handle(self.leader, ReadsRequested(reads))

    def watch(self, number, query):
        self.handle(self.leader, WatchRequested(READER, Watch(number, "c", query, 0)))

    def cancel(self, number):
        self.handle(self.leader, WatchCancelled(READER, number))

    def write(self):
        self._writes += 1
        self.submit(self.leader, 1, Submit(self.session, self._writes, 0, "c", (request("Add"),)))
        self.settle()

    def finish(self):
        self.finish_job(self.leader)

    def drain(self):
        while self.replica.has_backlog:
            self.iterate(self.leader)

    def occupy_the_background(self):
        self.read(*[request("Other", 1.0)] * BACKGROUND_QUERIES_MAX, client=OTHER_READER)
        self.drain()

    def responses(self, client=READER):
        return [m for _, c, m in self.replies if c == client and isinstance(m, ReadAnswer)]

    def results(self):
        return {m.number: m.data for m in self.responses()}


@pytest.mark.parametrize(
    ("data", "name"),
    [
        (request("Add"), b"Add"),
        (request("x" * 40), b"x" * 40),
        (b"\x92\x01\x02", b""),
        (b"\x93\xa1a", b""),
        (b"", b""),
    ],
)
def test_request_name_is_the_wire_name_of_a_typed_request(data, name):
    assert request_name(data) == name


def test_default_host_has_no_threads():
    for method in (CodeHost().start, CodeHost().cancel):
        with pytest.raises(NotImplementedError):
            method(None)


# --- slices ---


def test_burst_of_queries_is_served_one_slice_per_iteration():
    cluster = Cluster()
    cluster.read(*[request("Get", 0.007)] * 10)
    counts = [len(cluster.responses())]
    while cluster.replica.has_backlog:
        cluster.iterate(cluster.leader)
        counts.append(len(cluster.responses()))
    assert counts == [3, 6, 9, 10]
    assert list(cluster.results()) == list(range(1, 11))


def test_another_client_does_not_wait_for_the_burst():
    cluster = Cluster()
    cluster.read(*[request("Get", 0.007)] * 100)
    cluster.read(request("Get"), client=OTHER_READER)
    assert len(cluster.responses(OTHER_READER)) == 1
    assert len(cluster.responses()) < 10


def test_postponed_reads_count_toward_the_limit_and_release_it():
    cluster = Cluster(limits=Limits(reads_max=2))
    cluster.read(*[request("Get", 0.02)] * 5)
    cluster.drain()
    statuses = {m.number: m.status for m in cluster.responses()}
    assert [n for n in sorted(statuses) if statuses[n] == Status.REFUSED] == [4, 5]
    assert not cluster.replica.is_waiting(READER)


def test_repeated_read_number_replaces_the_postponed_read():
    cluster = Cluster()
    reads = [(READER, Read(n, Level.LOCAL, "c", request("Get", 0.02), 0)) for n in (1, 2, 2)]
    cluster.handle(cluster.leader, ReadsRequested(reads))
    cluster.drain()
    assert [m.number for m in cluster.responses()] == [1, 2]
    assert not cluster.replica.is_waiting(READER)


def test_watches_are_polled_in_slices_and_none_is_missed():
    cluster = Cluster()
    for number in range(1, 11):
        cluster.watch(number, request("Wait", 0.015, 1))
    cluster.write()
    assert 0 < len(cluster.responses()) < 10
    cluster.cancel(10)
    assert cluster.replica.has_backlog
    cluster.watch(9, request("Wait", 0.0, 2))  # it replaces the one that is postponed
    cluster.drain()
    assert sorted(cluster.results()) == list(range(1, 9))
    cluster.write()
    assert cluster.results()[9] == b"2"


def test_postponed_watch_is_skipped_if_it_was_replaced_by_one_for_a_later_slot():
    cluster = Cluster()
    cluster.read(*[request("Get", 0.02)] * 4)
    cluster.watch(7, request("Wait", 0.0, 0))
    cluster.handle(cluster.leader, WatchRequested(READER, Watch(7, "c", request("Wait"), 1000)))
    cluster.drain()
    assert list(cluster.results()) == [1, 2, 3, 4]


def test_postponed_watch_of_a_congested_client_is_deferred_once():
    cluster = Cluster()
    for number in range(1, 11):
        cluster.watch(number, request("Wait", 0.02, 1))
    cluster.write()
    cluster.replica.backpressure.congested_clients.add(READER)
    cluster.write()
    cluster.drain()
    deferred = [each.number for each in cluster.replica.backpressure.deferred_requests[READER]]
    assert sorted([*deferred, *cluster.results()]) == list(range(1, 11))


# --- slow queries ---


def test_slow_query_answers_from_its_copy_while_writes_continue():
    cluster = Cluster()
    cluster.write()
    slot = cluster.replica.executor.applied_through
    cluster.read(SLOW)
    cluster.write()
    cluster.read(request("Get"), first=2)
    assert cluster.results() == {2: b"2"}
    cluster.finish()
    assert cluster.responses()[-1] == ReadAnswer(1, Status.DONE, slot, b"1")
    assert not cluster.replica.is_waiting(READER)


def test_query_on_a_copy_of_a_replaced_state_runs_again():
    cluster = Cluster()
    cluster.read(SLOW)
    cluster.write()
    cluster.replica.gate.history += 1
    for expected in ({}, {1: b"1"}):
        cluster.drain()
        cluster.finish()
        assert cluster.results() == expected


def test_captures_for_a_query_and_a_requested_snapshot_run_under_the_host():
    cluster = Cluster()
    cluster.write()
    cluster.read(SLOW)
    assert cluster.host.capture_count == 1
    cluster.replica.snapshots.request_snapshot()
    cluster.iterate(cluster.leader)
    assert cluster.host.capture_count == 2


def test_slow_read_reports_the_age_of_its_copy():
    cluster = Cluster()
    node = cluster.follower

    def read(number, query):
        message = FreshRead(number, Level.LINEARIZABLE, "c", query, 0, 10_000_000)
        cluster.handle(node, ReadsRequested([(READER, message)]))
        cluster.settle()

    read(1, request("Get"))
    cluster.run(3.0)
    read(2, SLOW)
    cluster.run(3.0)
    read(3, request("Get"))  # this refreshes the live state
    cluster.finish_job(node)
    assert cluster.responses()[-1].number == 2
    assert cluster.responses()[-1].age >= 3_000_000


def test_kind_goes_to_the_background_directly_until_one_request_is_fast():
    cluster, slow_kinds = Cluster(), []
    cluster.replica.queries.on_slow_query = lambda *each: slow_kinds.append(each)
    cluster.read(SLOW)
    cluster.finish()
    assert slow_kinds == [(("c", b"Report"), pytest.approx(1.0))]
    cluster.counter.calls.clear()
    cluster.read(SLOW, first=2)
    assert cluster.replica.queries.query_directly("c", SLOW, "") is None
    cluster.finish()
    assert cluster.counter.calls == ["Report"]
    cluster.read(request("Report"), first=3)
    cluster.finish()
    cluster.read(request("Report"), first=4)
    assert list(cluster.results()) == [1, 2, 3, 4]


def test_canceled_run_does_not_count_as_a_fast_one():
    cluster = Cluster()
    cluster.read(SLOW)
    cluster.finish()
    cluster.read(request("Report"), first=2)
    cluster.cancel(2)
    cluster.finish()
    assert cluster.replica.queries.query_directly("c", request("Report"), "") is None


def test_kind_that_ignored_the_interruption_stays_in_the_background_for_many_fast_runs():
    cluster = Cluster()
    cluster.host.is_late = True
    assert cluster.replica.queries.query_directly("c", SLOW, "") is None
    assert cluster.replica.queries.query_directly("c", request("Get"), "") == (Status.DONE, b"0")
    fast = request("Report")
    for number, query in enumerate([fast, SLOW, *[fast] * BLOCKING_FAST_RUNS], 1):
        cluster.read(query, first=number)
        assert number not in cluster.results()
        cluster.finish()
    assert cluster.replica.queries.query_directly("c", fast, "") == (Status.DONE, b"0")


@pytest.mark.parametrize(
    ("machine", "seconds", "is_learned"),
    [(CopyableCounter, 1.0, True), (CopyableCounter, 0.1, False), (Counter, 1.0, False)],
)
def test_peers_learn_of_a_query_while_it_blocks_a_node(machine, seconds, is_learned):
    cluster, sends = Cluster(machine), []

    def block(_):
        cluster.host.time += seconds
        sends.extend(cluster.replica.busy_messages())

    cluster.host.spend = block
    cluster.read(SLOW)
    for send in sends:
        cluster.handle(send.to, Received(cluster.identity[cluster.leader], send.message))
    queries = cluster.replicas[cluster.follower].queries
    assert (queries.query_directly("c", request("Report"), "") is None) == is_learned
    assert queries.query_directly("c", request("Get"), "") is not None


def test_machine_without_copies_is_never_interrupted():
    cluster = Cluster(Counter)
    cluster.read(SLOW)
    assert (cluster.results(), cluster.host.jobs) == ({1: b"0"}, [])


SHARED = Placement(False, "Report", "LOCK in Report.answer", "background=True")


class PlacingCounter(CopyableCounter):
    """Like a typed machine, it decides for each kind. No query of it reaches a stop point."""

    def __init__(self):
        super().__init__()
        self.placement = SHARED
        self.host.spend = partial(self.host.spend, has_stop_point=False)

    def _declares_background(self, query):
        return request_name(query) == b"Declared"

    def _place_query(self, name):
        return Placement(True) if name == b"Declared" else self.placement


def test_query_with_a_shared_object_stays_inline_and_is_reported():
    cluster = Cluster(PlacingCounter)
    cluster.replica.queries.on_blocking_kind(("c", b"Report"))  # whatever a peer says
    cluster.read(SLOW, SLOW)
    cluster.drain()
    assert (cluster.results(), cluster.host.jobs) == ({1: b"0", 2: b"0"}, [])
    assert cluster.host.kept_inline == [(SHARED, pytest.approx(1.0))] * 2


def test_query_that_ends_inline_keeps_its_result_and_the_next_one_gets_a_copy():
    cluster = Cluster(PlacingCounter)
    cluster.counter.placement = Placement(True)
    cluster.read(SLOW, SLOW)
    cluster.drain()
    assert (cluster.results(), len(cluster.host.jobs)) == ({1: b"0"}, 1)
    cluster.counter.placement = SHARED  # the program has rebound a global name
    cluster.read(SLOW, first=3)
    cluster.drain()
    assert (list(cluster.results()), len(cluster.host.jobs)) == ([1, 3], 1)


def test_declared_query_gets_a_copy_however_fast_it_is():
    cluster = Cluster(PlacingCounter)
    for number in (1, 2):
        assert cluster.replica.queries.query_directly("c", request("Declared"), "") is None
        cluster.read(request("Declared"), first=number)
        assert number not in cluster.results()
        cluster.finish()
    assert cluster.results() == {1: b"0", 2: b"0"}


def test_wrapper_does_not_inherit_copies_by_forwarding():
    class Wrapper:
        def __init__(self):
            self._machine = CopyableCounter()

        def __getattr__(self, name):
            return getattr(self._machine, name)

    assert not Cluster(Wrapper).replica.executor.can_copy("c")


def test_query_runs_inline_if_its_machine_has_lost_the_ability_to_copy():
    cluster = Cluster()
    cluster.occupy_the_background()
    cluster.read(SLOW)
    cluster.counter.copy_for_queries = None
    cluster.finish()
    cluster.drain()
    assert cluster.results() == {1: b"0"}


def test_number_of_background_queries_is_limited():
    cluster = Cluster()
    cluster.read(*[SLOW] * 5)
    for done in range(5):
        cluster.drain()
        assert len(cluster.host.jobs) == min(BACKGROUND_QUERIES_MAX, 5 - done)
        cluster.finish()
    assert sorted(cluster.results()) == [1, 2, 3, 4, 5]


def test_error_of_a_background_query_is_its_result():
    cluster = Cluster()
    cluster.read(request("Report", 1.0, "fail"))
    cluster.finish()
    assert [(m.status, m.data) for m in cluster.responses()] == [(Status.FAILED, b"rejected")]


def test_permission_is_checked_when_the_state_is_copied():
    cluster = Cluster()
    cluster.occupy_the_background()
    cluster.authenticate(cluster.leader, READER, "guest")
    cluster.read(SLOW)
    acl = cluster.replica.executor.acl
    acl.grants[Grant("admin", "administer")] = None
    cluster.finish()
    (response,) = cluster.responses()
    assert response.status == Status.FAILED
    assert b"guest" in response.data


def test_large_background_results_are_subject_to_backpressure():
    cluster = Cluster()
    cluster.replica.backpressure.window_bytes = 1000
    cluster.read(*[request("Report", 1.0, 5000)] * 3)
    cluster.drain()
    cluster.finish()
    assert len(cluster.host.jobs) == 1
    assert [each.number for each in cluster.replica.backpressure.deferred_requests[READER]] == [3]


@pytest.mark.parametrize("event", [WatchCancelled(READER, 1), ClientGone(READER)], ids=str)
def test_background_query_ends_with_its_caller(event):
    cluster = Cluster()
    cluster.read(SLOW)
    cluster.read(SLOW, client=OTHER_READER)
    for _ in range(2):
        cluster.handle(cluster.leader, event)
    assert cluster.host.canceled == cluster.host.jobs[:1]
    assert cluster.replica.waiting_clients() == {OTHER_READER}
    cluster.finish()
    assert not cluster.responses()
    assert not cluster.replica.is_waiting(READER)


def test_canceled_read_does_not_start():
    cluster = Cluster()
    cluster.occupy_the_background()
    cluster.read(SLOW)
    cluster.cancel(1)
    cluster.read(SLOW, SLOW)
    cluster.drain()
    cluster.cancel(1)
    cluster.finish()
    cluster.finish()
    cluster.finish()
    assert (list(cluster.results()), cluster.host.jobs) == ([2], [])


def test_read_that_is_canceled_at_the_barrier_does_not_run():
    cluster = Cluster(limits=Limits(reads_max=2))
    cluster.read(SLOW, request("Get"), level=Level.LINEARIZABLE)
    for number in (7, 8, 1):  # earlier reads, whose responses crossed the cancellations
        cluster.cancel(number)
    cluster.settle()
    assert cluster.counter.calls == ["Get"]
    cluster.read(request("Get"), level=Level.LINEARIZABLE)
    cluster.settle()
    assert list(cluster.results()) == [2, 1]


# --- slow watches ---


def test_slow_watch_is_polled_again_if_the_state_changed_during_its_run():
    cluster = Cluster()
    cluster.watch(1, request("Wait", 1.0, 2))
    cluster.write()
    cluster.write()
    assert len(cluster.host.jobs) == 1
    cluster.finish()
    assert not cluster.responses()
    cluster.finish()
    assert cluster.results() == {1: b"2"}


class IndexedCounter(CopyableCounter):
    def stirred_queries(self):
        return []  # only its copies have seen the slow watches


def test_idle_slow_watch_waits_for_the_next_slot_among_many_watches():
    cluster = Cluster(IndexedCounter)
    for number in range(3, FULL_POLL_WATCHES_MAX + 5):
        cluster.watch(number, request("Fast", 0.0, 99))
    for number in (1, 2):
        cluster.watch(number, request("Wait", 1.0, 1))
        cluster.finish()
    cluster.cancel(2)
    cluster.drain()
    assert not cluster.host.jobs
    cluster.write()
    cluster.finish()
    assert (cluster.results(), cluster.host.jobs) == ({1: b"1"}, [])


def test_replaced_watch_gets_no_result_of_its_predecessor():
    cluster = Cluster()
    cluster.watch(1, request("Wait", 1.0, 0))
    cluster.watch(2, request("Wait", 1.0, 0))
    cluster.watch(3, request("Wait", 1.0, 0))  # this one has not started
    for number in (1, 3):
        cluster.watch(number, request("Fast", 0.0, 5))
    cluster.finish()
    cluster.finish()
    cluster.drain()
    assert (list(cluster.results()), cluster.host.jobs) == ([2], [])


# --- keepalives ---


def test_client_gets_keepalives_while_its_request_is_in_progress():
    cluster = Cluster()
    keepalives = Keepalives(cluster.replica.waiting_clients)
    cluster.read(SLOW)
    cluster.read(request("Get"), client=OTHER_READER, level=Level.LINEARIZABLE)
    cluster.submit(cluster.leader, 1, Submit(cluster.session, 1, 0, "c", (request("Add"),)))
    due = [keepalives.take_due(now) for now in (0.0, 0.1, 0.3, 0.6)]
    assert due == [[], [], [1, READER, OTHER_READER], [1, READER, OTHER_READER]]
    cluster.settle()
    cluster.finish()
    assert keepalives.take_due(1.0) == []


def test_read_of_a_slot_that_may_never_come_gets_no_keepalive():
    cluster = Cluster()
    read = Read(1, Level.SESSION, "c", request("Get"), 1000)
    cluster.handle(cluster.follower, ReadsRequested([(READER, read)]))
    assert cluster.replicas[cluster.follower].waiting_clients() == set()
