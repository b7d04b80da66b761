"""Backpressure: a client with many large answers unsent has its other requests deferred."""

from __future__ import annotations

from paxos.core.events import ClientGone, ReadsRequested, WatchCancelled, WatchRequested
from paxos.core.ids import NodeId
from paxos.core.messages import FreshRead, Level, Read, ReadAnswer, Watch
from paxos.core.serving.backpressure import RESUME_BATCH_MAX, Backpressure
from paxos.core.serving.reads.staleness import TimedRead
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import put, started

CLIENT, OTHER = 11, 12
SIZE = 2000


def with_large_value() -> tuple[SteppedCluster, NodeId, Backpressure]:
    """Return a cluster whose leader's window is full after two answers."""
    cluster, leader = started()
    cluster.submit(leader, OTHER, put(cluster.open_session(leader, OTHER), 1, bytes(SIZE)))
    cluster.run(0.05)
    backpressure = cluster.replicas[leader].backpressure
    backpressure.window_bytes = SIZE
    return cluster, leader, backpressure


def read(number: int) -> Read:
    return Read(number, Level.LOCAL, "r", b"", 0)


def answered(cluster: SteppedCluster, client: int) -> list[int]:
    return [m.number for _, to, m in cluster.replies if to == client and isinstance(m, ReadAnswer)]


def test_reads_over_the_window_are_deferred_until_the_send_buffer_drains() -> None:
    cluster, leader, backpressure = with_large_value()
    reads = [(CLIENT, read(number)) for number in (1, 2, 3, 4)]
    cluster.handle(leader, ReadsRequested([*reads, (OTHER, read(1))]))
    assert (answered(cluster, CLIENT), answered(cluster, OTHER)) == ([1, 2], [1])
    assert backpressure.resume(CLIENT, SIZE + 1) == []
    assert backpressure.resume(CLIENT, 0) == [read(3), read(4)]
    assert CLIENT not in backpressure.unsent_bytes_by_client
    cluster.handle(leader, ReadsRequested(reads[2:]))
    assert answered(cluster, CLIENT) == [1, 2, 3, 4]


def test_health_probe_is_not_deferred() -> None:
    cluster, leader, _ = with_large_value()
    reads = [read(1), read(2), read(3), Read(4, Level.LOCAL, "", b"", 0)]
    cluster.handle(leader, ReadsRequested([(CLIENT, each) for each in reads]))
    assert answered(cluster, CLIENT) == [1, 2, 4]


def test_watches_over_the_window_are_deferred_and_can_be_canceled() -> None:
    cluster, leader, backpressure = with_large_value()
    watches = [Watch(number, "r", b"1", 0) for number in (1, 2, 3, 4)]
    for watch in watches:
        cluster.handle(leader, WatchRequested(CLIENT, watch))
    cluster.handle(leader, WatchCancelled(CLIENT, 3))
    assert answered(cluster, CLIENT) == [1, 2]
    assert not cluster.replicas[leader].is_waiting(CLIENT)
    assert backpressure.resume(CLIENT, 1) == watches[3:]
    assert not backpressure.deferred_requests  # the runtime polls while anything is deferred


def test_disconnect_drops_the_clients_deferred_requests() -> None:
    cluster, leader, backpressure = with_large_value()
    cluster.handle(leader, ReadsRequested([(CLIENT, read(number)) for number in (1, 2, 3)]))
    assert backpressure.deferred_requests
    cluster.handle(leader, ClientGone(CLIENT))
    assert not (
        backpressure.deferred_requests
        or backpressure.unsent_bytes_by_client
        or backpressure.congested_clients
    )


def test_deferred_requests_are_resumed_unchanged_and_in_order() -> None:
    backpressure = Backpressure()
    for number in range(RESUME_BATCH_MAX):
        backpressure.defer(CLIENT, read(number))
    fields = (RESUME_BATCH_MAX, Level.LINEARIZABLE, "r", b"q", 7, 500)
    backpressure.defer(CLIENT, TimedRead(*fields, 123))
    assert backpressure.resume(CLIENT, 0) == [read(number) for number in range(RESUME_BATCH_MAX)]
    assert backpressure.resume(CLIENT, 0) == [FreshRead(*fields)]
