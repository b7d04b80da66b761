"""A voter's window limits its queue, and never slows the quorum."""

import pytest

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.peer_window import PeerWindow
from paxos.core.consensus.value import Value
from paxos.core.messages import Accept

VALUE = Value(1, bytes(50_000))


def offer(window, slots, *, are_decided, now=0.0):
    """Return how many of the slots are admitted, all after heartbeat 7."""
    accepts = [Accept(Ballot(1, 1), slot, VALUE, (slot - 1) * are_decided) for slot in slots]
    return sum(window.admit(each, 7, now) for each in accepts)


def test_undecided_slots_are_not_limited():
    assert offer(PeerWindow(), range(1, 51), are_decided=False) == 50


def test_undecided_slots_are_limited_for_a_voter_that_has_fallen_behind():
    window = PeerWindow()
    assert offer(window, range(1, 51), are_decided=True) == 3
    assert window.withheld_from == 4
    window.acknowledge(3, 0, 0.0)
    window.withheld_from = 0
    assert offer(window, range(51, 101), are_decided=False, now=2.0) == 3


@pytest.mark.parametrize(("now", "admitted"), [(0.1, 13), (0.3, 13), (0.6, 3)])
def test_window_grows_by_what_was_recently_acknowledged(now, admitted):
    window = PeerWindow()
    offer(window, range(1, 11), are_decided=False)
    window.acknowledge(10, 0, 0.0)
    assert offer(window, range(11, 51), are_decided=True, now=now) == admitted


@pytest.mark.parametrize(("heartbeat", "admitted"), [(7, 0), (8, 1)])
def test_only_a_later_heartbeat_acknowledges_an_accept(heartbeat, admitted):
    window = PeerWindow()
    offer(window, range(1, 4), are_decided=True)
    window.acknowledge(0, heartbeat, 0.0)
    assert offer(window, [4], are_decided=True) == admitted
