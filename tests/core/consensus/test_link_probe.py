"""The link probe measures the bandwidth to a quorum."""

import math

import pytest

from paxos.core.consensus.link_probe import PROBE_BYTES, PROBE_PAUSE_RATIO, LinkProbe
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter

ME, A, B, C, LEADER = VOTERS = [Voter(node, 1) for node in range(1, 6)]
ROUND_TRIP_S = 0.1


def start(probe, now=0.0):
    probe.start(dict.fromkeys((A, B, C), ROUND_TRIP_S), Quorums(frozenset(VOTERS), 3, 3), 7, now)
    return probe


def test_result_is_the_time_of_the_fastest_quorum_without_the_round_trip():
    probe = start(LinkProbe(ME, 0.5))
    for peer, now in ((A, 0.2), (A, 0.3), (B, 0.4), (C, 9.0)):
        probe.on_response(peer, 8, now)
    assert probe.seconds_to_send(10 * PROBE_BYTES) == pytest.approx(3.0)
    assert probe.due_at == pytest.approx(0.4 + PROBE_PAUSE_RATIO * 0.3)


def test_response_that_did_not_follow_the_padding_does_not_count():
    probe = start(LinkProbe(ME, 0.5))
    for peer, heartbeat in ((A, 8), (B, 7), (LEADER, 8)):
        probe.on_response(peer, heartbeat, 0.2)
    assert probe.seconds_to_send(1) == probe.due_at == math.inf


def test_fastest_of_several_probes_counts():
    probe = LinkProbe(ME, 0.5)
    for now, seconds in ((0.0, 0.5), (10.0, 0.01), (20.0, 0.3)):
        start(probe, now)
        for peer in (A, B):
            probe.on_response(peer, 8, now + ROUND_TRIP_S + seconds)
    assert probe.seconds_to_send(PROBE_BYTES) == pytest.approx(0.01)


@pytest.mark.parametrize(("peer", "due_at"), [(A, -math.inf), (LEADER, math.inf)])
def test_probe_is_repeated_if_one_of_its_connections_closes(peer, due_at):
    probe = start(LinkProbe(ME, 0.5))
    probe.on_disconnected(peer)
    assert probe.due_at == due_at
