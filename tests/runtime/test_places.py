"""Connection quotas and the receive buffer budget are shared fairly between clients."""

from __future__ import annotations

from paxos.net.connection_quota import ConnectionQuota, host_of
from paxos.runtime.receive_budget import ReceiveBudget


def test_oldest_of_the_party_with_most_places_goes_for_one_more() -> None:
    places = ConnectionQuota[int](3)
    assert [places.take(number, "crowd") for number in (1, 2)] == [None, None]
    assert places.take(3, "honest") is None
    assert [places.take(number, "crowd") for number in (4, 5)] == [1, 2]
    assert places.take(6, "other") == 4
    assert len(places) == 3


def test_place_that_was_left_is_free_for_anybody() -> None:
    places = ConnectionQuota[int](1)
    places.take(1, "a")
    places.leave(1)
    places.leave(1)
    assert places.take(2, "b") is None


def test_connections_of_one_machine_have_one_host() -> None:
    assert host_of("10.0.0.1:99") == host_of("10.0.0.1:7001")
    assert host_of("[::1]:99") == "[::1]"


def test_party_that_holds_most_bytes_loses_its_most_silent_one() -> None:
    unfinished = ReceiveBudget[str](100, 30.0, lambda holder: holder[0])
    for holder, size in (("honest", 40), ("c1", 20), ("c2", 30)):
        assert unfinished.note(holder, size, 0.0, is_amid_frame=True, is_new_frame=True) is None
    assert unfinished.note("c3", 30, 0.0, is_amid_frame=True, is_new_frame=True) == "c1"
