"""A replica's per-connection result routes, pending reads and watches, and their limits."""

from __future__ import annotations

from paxos.core.limits import Limits
from paxos.core.messages import Level, Read, Watch
from paxos.core.serving.client_connections import ClientRouting, ResultRouteTable

LIMITS = Limits(reads_max=2, watches_max=2, routes_max=2)


def read(number: int) -> Read:
    return Read(number, Level.SESSION, "m", b"", 0)


def watch(number: int) -> Watch:
    return Watch(number, "m", b"", 0)


def test_results_are_routed_to_the_latest_connection_of_the_session() -> None:
    routes = ResultRouteTable(limit=2)
    routes.add(1, 50)
    routes.add(2, 50)
    routes.add(2, 50)
    assert routes.owner(50) == 2
    routes.remove_client(1)
    assert routes.owner(50) == 2
    routes.remove_client(2)
    assert routes.owner(50) is None


def test_oldest_route_of_a_connection_is_evicted_at_the_limit() -> None:
    routes = ResultRouteTable(limit=2)
    for session in (50, 51, 52):
        routes.add(1, session)
    assert [routes.owner(session) for session in (50, 51, 52)] == [None, 1, 1]
    assert routes.clients() == [1]


def test_nonces_and_session_ids_are_routed_separately() -> None:
    clients = ClientRouting(LIMITS)
    clients.sessions.add(1, 50)
    clients.pending_sessions.add(2, 50)
    assert (clients.sessions.owner(50), clients.pending_sessions.owner(50)) == (1, 2)
    assert clients.routed_clients() == [2, 1]
    clients.remove_client(2)
    assert clients.routed_clients() == [1]


def test_reads_are_released_in_slot_and_arrival_order() -> None:
    clients = ClientRouting(Limits())
    for number, slot in enumerate((5, 3, 5, 9), 1):
        assert clients.admit_read(1)
        clients.await_slot(slot, 1, read(number))
    assert [r.number for _, r in clients.take_ready_reads(5)] == [2, 1, 3]
    assert clients.take_ready_reads(8) == []


def test_reads_over_the_limit_are_rejected_until_one_completes() -> None:
    clients = ClientRouting(LIMITS)
    assert [clients.admit_read(1) for _ in range(3)] == [True, True, False]
    assert clients.admit_read(2)
    clients.release_read(1)
    assert clients.admit_read(1)


def test_read_of_a_disconnected_client_is_dropped() -> None:
    clients = ClientRouting(LIMITS)
    clients.admit_read(1)
    clients.remove_client(1)
    clients.await_slot(0, 1, read(1))
    assert clients.take_ready_reads(9) == []


def test_client_counts_as_waiting_while_it_has_a_read_or_watch() -> None:
    clients = ClientRouting(LIMITS)
    assert not clients.has_pending_queries(1)
    clients.admit_read(1)
    assert clients.has_pending_queries(1)
    clients.add_watch(1, watch(1))
    clients.release_read(1)
    assert clients.has_pending_queries(1)
    clients.drop_watch(1, 1)
    assert not clients.has_pending_queries(1)


def test_disconnect_keeps_the_reads_and_watches_of_other_clients() -> None:
    clients = ClientRouting(LIMITS)
    for client in (1, 2):
        clients.admit_read(client)
        clients.await_slot(1, client, read(client))
        clients.add_watch(client, watch(client))
    clients.remove_client(1)
    assert [c for c, _ in clients.take_ready_reads(1)] == [2]
    assert [c for c, _ in clients.watches()] == [2]


def test_watch_limit_rejects_new_watches_but_allows_retries() -> None:
    clients = ClientRouting(LIMITS)
    assert [clients.add_watch(1, watch(n)) for n in (1, 2, 3, 2)] == [True, True, False, True]
    clients.drop_watch(1, 1)
    clients.drop_watch(1, 2)
    clients.drop_watch(9, 1)
    assert clients.watches() == []


def test_watches_are_counted_by_state_machine_until_each_is_dropped() -> None:
    clients = ClientRouting(LIMITS)
    for client, number in ((1, 1), (1, 1), (1, 2), (2, 1)):
        clients.add_watch(client, watch(number))
    clients.add_watch(2, Watch(2, "other", b"", 5))
    assert clients.watch_counts == {"m": 3, "other": 1}
    assert clients.max_watch_slot == 5
    clients.drop_watch(1, 1)
    clients.remove_client(2)
    assert clients.watch_counts == {"m": 1}
