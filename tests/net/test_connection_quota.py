"""Connection quotas and the receive buffer budget are shared fairly between clients."""

from __future__ import annotations

from paxos.net.connection_quota import ConnectionQuota, parse_host
from paxos.runtime.network.receive_budget import ReceiveBudget


def test_full_quota_evicts_the_oldest_connection_of_the_largest_client() -> None:
    places = ConnectionQuota[int](3)
    assert [places.acquire(number, "crowd") for number in (1, 2)] == [None, None]
    assert places.acquire(3, "honest") is None
    assert [places.acquire(number, "crowd") for number in (4, 5)] == [1, 2]
    assert places.acquire(6, "other") == 4
    assert len(places) == 3


def test_released_connection_frees_its_quota() -> None:
    places = ConnectionQuota[int](1)
    places.acquire(1, "a")
    places.release(1)
    places.release(1)
    assert places.acquire(2, "b") is None


def test_parse_host_ignores_the_port() -> None:
    assert parse_host("10.0.0.1:99") == parse_host("10.0.0.1:7001")
    assert parse_host("[::1]:99") == "[::1]"


def test_receive_budget_evicts_the_idlest_connection_of_the_largest_client() -> None:
    unfinished = ReceiveBudget[str](100, 30.0, lambda holder: holder[0])
    for holder, size in (("honest", 40), ("c1", 20), ("c2", 30)):
        assert (
            unfinished.update(holder, size, 0.0, has_partial_frame=True, is_new_frame=True) is None
        )
    assert unfinished.update("c3", 30, 0.0, has_partial_frame=True, is_new_frame=True) == "c1"
