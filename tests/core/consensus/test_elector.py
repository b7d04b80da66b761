"""Individual elector rules. See test_partial_connectivity.py for complete elections."""

from __future__ import annotations

import random

import pytest

from paxos.core.config import Change, Configuration, Configurations, Member, Part
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.elector import ElectionAction, Elector
from paxos.core.consensus.quorum import Quorums
from paxos.core.effects import Send
from paxos.core.errors import ConfigurationInvalid
from paxos.core.ids import Instant, Voter
from paxos.core.limits import DEFAULT_TIMING, Timing
from paxos.core.messages import NO_DIGEST, Heartbeat, HeartbeatAnswer

ME, SECOND, THIRD = VOTERS = tuple(Voter(node, 100 + node) for node in (1, 2, 3))
CONFIGURATIONS = Configurations(Configuration(1, Quorums.majority(VOTERS)), 16)
TIMEOUT = DEFAULT_TIMING.election_timeout_s
B1, B2 = Ballot(1, 1), Ballot(2, 2)


def at(seconds: float) -> Instant:
    return Instant(seconds, 0)


def make_elector(seed: int = 0, may_campaign: bool = True) -> Elector:
    return Elector(ME, CONFIGURATIONS, DEFAULT_TIMING, random.Random(seed), may_campaign, at(0.0))


def make_elector_for(configuration: Configuration, accepts: bool = True) -> Elector:
    configurations = Configurations(configuration, 16)
    rng = random.Random(0)
    return Elector(ME, configurations, DEFAULT_TIMING, rng, True, at(0.0), accepts)


def send_heartbeat(elector: Elector, now: float) -> int:
    elector.schedule_next_heartbeat(at(now))
    elector.heartbeat(BALLOT_ZERO, False, 0, at(now))
    return elector.number


def answer(
    number: int, leader: Ballot = BALLOT_ZERO, decided: int = 0, promised: Ballot = BALLOT_ZERO
) -> HeartbeatAnswer:
    return HeartbeatAnswer(number, promised, leader, True, decided, 0)


def make_campaign_due(elector: Elector, now: float) -> Instant:
    """A moment at which a campaign is due, with fresh answers of both others just before it."""
    number = send_heartbeat(elector, now - 0.01)
    elector.handle_heartbeat_response(SECOND, answer(number), at(0.0))
    elector.handle_heartbeat_response(THIRD, answer(number), at(0.0))
    return at(now)


def test_heartbeat_goes_to_every_other_voter_with_a_new_number() -> None:
    elector = make_elector()
    first = elector.heartbeat(B1, True, 5, at(0.0))
    assert [send.to for send in first] == [2, 3]
    assert first[0].message == Heartbeat(elector.number, B1, True, 5)
    number = elector.number
    assert send_heartbeat(elector, 0.1) == number + 1


def test_peer_is_distant_until_one_heartbeat_on_its_connection_is_answered_quickly() -> None:
    elector = make_elector()

    def is_distant_after(sent_at: float, round_trip_s: float) -> bool:
        response = answer(send_heartbeat(elector, sent_at))
        elector.handle_heartbeat_response(SECOND, response, at(sent_at + round_trip_s))
        return SECOND in elector.distant_peers

    assert is_distant_after(1.0, 0.0025)
    assert not is_distant_after(2.0, 0.0015)  # loopback on a busy host
    assert not is_distant_after(3.0, 0.0025)
    elector.handle_disconnected(SECOND, at(3.5))
    assert is_distant_after(4.0, 0.0025)


def test_non_voting_member_is_never_distant() -> None:
    members = (Member(*ME), Member(*SECOND), Member(*THIRD, Part.LEARNER))
    elector = make_elector_for(Configuration(1, Quorums.majority((ME, SECOND)), members))
    response = answer(send_heartbeat(elector, 1.0))
    for peer in (SECOND, THIRD):
        elector.handle_heartbeat_response(peer, response, at(1.05))
    assert elector.distant_peers == {SECOND}


def test_heartbeat_numbers_do_not_overlap_across_restarts() -> None:
    """A response to a heartbeat from before a restart must not confirm a read barrier."""
    assert abs(send_heartbeat(make_elector(1), 0.0) - send_heartbeat(make_elector(2), 0.0)) > 1000


def test_peer_is_reachable_for_one_timeout_after_an_answered_heartbeat() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 1.0)
    elector.handle_heartbeat_response(SECOND, answer(number), at(0.0))
    assert list(elector.reachable(at(1.0 + TIMEOUT * 0.9))) == [SECOND]
    assert elector.reachable(at(1.0 + TIMEOUT * 1.1)) == {}


def test_response_to_an_unknown_or_expired_heartbeat_is_ignored() -> None:
    elector = make_elector()
    old = send_heartbeat(elector, 0.0)
    send_heartbeat(elector, 2.0)
    for number in (old, elector.number + 5):
        elector.handle_heartbeat_response(SECOND, answer(number), at(0.0))
    assert elector.reachable(at(2.0)) == {}


def test_delayed_response_does_not_replace_a_newer_one() -> None:
    elector = make_elector()
    first, second = send_heartbeat(elector, 0.0), send_heartbeat(elector, 0.1)
    elector.handle_heartbeat_response(SECOND, answer(second, decided=9), at(0.0))
    elector.handle_heartbeat_response(SECOND, answer(first, decided=3), at(0.0))
    assert elector.reachable(at(0.2))[SECOND].decided_through == 9


def test_clock_reading_in_a_delayed_response_is_ignored() -> None:
    """After a pause, queued responses are as stale as the pause was long."""
    elector = make_elector()
    first, second = send_heartbeat(elector, 1.0), send_heartbeat(elector, 1.1)
    assert elector.handle_heartbeat_response(SECOND, answer(first), at(1.0 + TIMEOUT * 0.9))
    assert not elector.handle_heartbeat_response(SECOND, answer(first - 1), at(1.2))
    assert not elector.handle_heartbeat_response(SECOND, answer(second), at(1.1 + TIMEOUT * 1.1))


def test_clock_reading_from_before_a_system_suspend_is_ignored() -> None:
    """The monotonic clock does not advance during suspend."""
    elector = make_elector()
    number = send_heartbeat(elector, 1.0)
    assert not elector.handle_heartbeat_response(
        SECOND, answer(number), Instant(1.1, 0, 60_000_000)
    )


def answered_in_order(elector: Elector, now: float, *voters: Voter) -> None:
    number = send_heartbeat(elector, now)
    for voter in voters:
        elector.handle_heartbeat_response(voter, answer(number), at(0.0))


def send_barrier_probe(elector: Elector, now: float) -> list[Send] | None:
    return elector.send_quorum_heartbeat(
        B1, 7, at(now), snapshot=NO_DIGEST, results=lambda _: NO_DIGEST
    )


def barrier_probe_targets(elector: Elector, now: float) -> list[int] | None:
    sends = send_barrier_probe(elector, now)
    return None if sends is None else [send.to for send in sends]


@pytest.mark.parametrize(("first", "second"), [(SECOND, THIRD), (THIRD, SECOND)])
def test_barrier_probe_goes_to_the_fastest_voter(first: Voter, second: Voter) -> None:
    elector = make_elector()
    answered_in_order(elector, 0.0, second, first)
    answered_in_order(elector, 0.1, first, second)
    before = elector.number
    (send,) = send_barrier_probe(elector, 0.15) or []
    assert (send.to, send.message) == (first.node, Heartbeat(before + 1, B1, True, 7))


def test_barrier_probe_response_does_not_change_the_voter_ranking() -> None:
    elector = make_elector()
    answered_in_order(elector, 0.0, SECOND, THIRD)
    to_all = send_heartbeat(elector, 0.1)
    assert barrier_probe_targets(elector, 0.1) == [2]
    elector.handle_heartbeat_response(THIRD, answer(to_all), at(0.0))
    elector.handle_heartbeat_response(SECOND, answer(to_all), at(0.0))
    elector.handle_heartbeat_response(SECOND, answer(elector.number), at(0.0))
    assert barrier_probe_targets(elector, 0.15) == [3]


@pytest.mark.parametrize(("near", "far"), [(SECOND, THIRD), (THIRD, SECOND)])
def test_barrier_probe_prefers_the_nearer_voter_at_high_latency(near: Voter, far: Voter) -> None:
    elector = make_elector()
    sent: list[int] = []
    for tick in range(9):  # the far one's answers take 0.25 s; the near one's 0.12 s, once it is up
        sent.append(send_heartbeat(elector, 0.1 * tick))
        if tick >= 3:
            elector.handle_heartbeat_response(far, answer(sent[tick - 3]), at(0.0))
        if tick >= 5:
            elector.handle_heartbeat_response(near, answer(sent[tick - 2]), at(0.0))
    assert barrier_probe_targets(elector, 0.85) == [near.node]


def test_barrier_probe_skips_a_disconnected_voter() -> None:
    elector = make_elector()
    answered_in_order(elector, 0.0, SECOND, THIRD)
    elector.handle_disconnected(SECOND, at(0.04))
    assert barrier_probe_targets(elector, 0.05) == [3]
    elector.handle_disconnected(Voter(9, 109), at(0.05))  # an unknown peer
    answered_in_order(elector, 0.1, SECOND, THIRD)
    assert barrier_probe_targets(elector, 0.15) == [2]


def test_barrier_probe_skips_learners() -> None:
    learners = tuple(Voter(node, 100 + node) for node in (4, 5, 6))
    members = tuple(Member(*voter) for voter in VOTERS) + tuple(
        Member(*voter, part=Part.LEARNER) for voter in learners
    )
    elector = make_elector_for(Configuration(1, Quorums.majority(VOTERS), members))
    answered_in_order(elector, 0.0, *learners, THIRD, SECOND)
    assert barrier_probe_targets(elector, 0.05) == [3]


def test_barrier_probe_goes_to_a_phase_2_quorum() -> None:
    more = tuple(Voter(node, 100 + node) for node in (1, 2, 3, 4, 5, 6))
    elector = make_elector_for(Configuration(1, Quorums(frozenset(more), 5, 2)))
    answered_in_order(elector, 0.0, *more[:0:-1])
    assert barrier_probe_targets(elector, 0.05) == [6]


def test_barrier_probe_of_a_nonvoting_leader_goes_to_a_full_quorum() -> None:
    others = tuple(Voter(node, 100 + node) for node in (2, 3, 4))
    elector = make_elector_for(Configuration(1, Quorums.majority(others)), accepts=False)
    answered_in_order(elector, 0.0, *others)
    assert barrier_probe_targets(elector, 0.05) == [2, 3]


def test_barrier_probe_skips_a_voter_that_missed_a_heartbeat() -> None:
    elector = make_elector()
    answered_in_order(elector, 0.0, SECOND, THIRD)
    assert barrier_probe_targets(elector, 0.05) == [2]
    answered_in_order(elector, 0.1, THIRD)
    assert barrier_probe_targets(elector, 0.15) == [3]


def test_barrier_probe_is_not_sent_without_a_reachable_quorum() -> None:
    elector = make_elector()
    assert barrier_probe_targets(elector, 0.0) is None
    number = elector.number
    answered_in_order(elector, 0.0, SECOND)
    assert barrier_probe_targets(elector, 2 * TIMEOUT) is None
    assert elector.number == number + 1  # of the heartbeat alone


def test_additional_broadcast_does_not_delay_the_next_heartbeat() -> None:
    elector = make_elector()
    send_heartbeat(elector, 0.0)
    elector.heartbeat(B1, True, 1, at(0.09))
    assert elector.is_heartbeat_due(at(DEFAULT_TIMING.heartbeat_interval_s))


def test_barrier_probe_does_not_delay_the_next_heartbeat() -> None:
    elector = make_elector()
    answered_in_order(elector, 0.0, SECOND, THIRD)
    assert barrier_probe_targets(elector, 0.09) == [2]
    assert elector.is_heartbeat_due(at(DEFAULT_TIMING.heartbeat_interval_s))


def test_barrier_probe_goes_to_a_quorum_of_every_active_configuration() -> None:
    more = tuple(Voter(node, 100 + node) for node in (1, 2, 3, 4, 5))
    configurations = Configurations(Configuration(1, Quorums.majority(VOTERS)), 16)
    elector = Elector(ME, configurations, DEFAULT_TIMING, random.Random(0), True, at(0.0))
    configurations.decide(1, Change(Configuration(2, Quorums.majority(more))))
    answered_in_order(elector, 0.0, *more[:0:-1])
    assert barrier_probe_targets(elector, 0.05) == [5, 4, 3]


def test_connected_voters_exclude_those_that_promised_a_higher_ballot() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 0.0)
    elector.handle_heartbeat_response(SECOND, answer(number, promised=B2), at(0.0))
    elector.handle_heartbeat_response(THIRD, answer(number, promised=B1), at(0.0))
    assert elector.connected(B1, B1, at(0.1)) == {ME, THIRD}
    assert elector.connected(B1, B2, at(0.1)) == {THIRD}
    assert elector.highest_promised == B2


def test_known_leader_expires_after_the_election_timeout() -> None:
    elector = make_elector()
    elector.handle_heartbeat(SECOND, Heartbeat(1, B2, True, 0), at(1.0))
    assert elector.leader(at(1.0 + TIMEOUT * 0.9)) == B2
    assert elector.leader(at(1.0 + TIMEOUT)) == BALLOT_ZERO


@pytest.mark.parametrize(
    "lost",
    [Heartbeat(2, B2, False, 0), Heartbeat(2, BALLOT_ZERO, False, 0), Heartbeat(2, B1, True, 0)],
    ids=["unconnected", "stopped leading", "another node's ballot"],
)
def test_known_leader_is_cleared_when_it_reports_that_it_cannot_lead(lost: Heartbeat) -> None:
    elector = make_elector()
    elector.handle_heartbeat(SECOND, Heartbeat(1, B2, True, 0), at(1.0))
    elector.handle_heartbeat(SECOND, lost, at(1.1))
    assert elector.leader(at(1.1)) == BALLOT_ZERO


def test_heartbeats_from_other_nodes_do_not_clear_the_known_leader() -> None:
    elector = make_elector()
    elector.handle_heartbeat(SECOND, Heartbeat(1, B2, True, 0), at(1.0))
    elector.handle_heartbeat(THIRD, Heartbeat(1, BALLOT_ZERO, False, 0), at(1.0))
    elector.handle_heartbeat(THIRD, Heartbeat(2, Ballot(1, 3), False, 0), at(1.0))
    elector.handle_heartbeat(THIRD, Heartbeat(3, Ballot(1, 3), True, 0), at(1.0))
    assert elector.leader(at(1.1)) == B2


def test_leader_disconnect_triggers_an_immediate_heartbeat() -> None:
    elector = make_elector()
    send_heartbeat(elector, 1.0)
    elector.handle_heartbeat(SECOND, Heartbeat(1, B2, True, 0), at(1.0))
    elector.handle_disconnected(THIRD, at(1.01))
    assert elector.leader(at(1.01)) == B2
    elector.handle_disconnected(SECOND, at(1.01))
    assert elector.leader(at(1.01)) == BALLOT_ZERO
    assert elector.is_heartbeat_due(at(1.01))
    assert elector.next_deadline() <= 1.01


def test_new_connection_triggers_an_immediate_heartbeat() -> None:
    elector = make_elector()
    send_heartbeat(elector, 1.0)
    assert not elector.is_heartbeat_due(at(1.01))
    elector.handle_connected(at(1.01))
    assert elector.is_heartbeat_due(at(1.01))


def test_node_campaigns_after_the_timeout_if_the_pre_vote_succeeds() -> None:
    elector = make_elector()
    assert (
        elector.next_follower_action(0, make_campaign_due(elector, 5.0)) is ElectionAction.CAMPAIGN
    )


def test_node_does_not_campaign_before_the_timeout() -> None:
    elector = make_elector()
    elector.on_campaign(at(5.0))
    assert (
        elector.next_follower_action(0, make_campaign_due(elector, 5.0 + TIMEOUT * 0.9))
        is ElectionAction.WAIT
    )
    assert not elector.is_campaign_due


def test_campaign_without_a_quorum_waits_and_does_not_spin() -> None:
    elector = make_elector()
    send_heartbeat(elector, 5.0)
    assert elector.next_follower_action(0, at(5.01)) is ElectionAction.WAIT
    assert elector.is_campaign_due
    assert elector.next_deadline() > 5.01


def test_pre_vote_fails_while_peers_have_a_leader() -> None:
    """The pre-vote: a node that returns must not depose a leader that works."""
    elector = make_elector()
    number = send_heartbeat(elector, 5.0)
    elector.handle_heartbeat_response(SECOND, answer(number, leader=B2), at(0.0))
    elector.handle_heartbeat_response(THIRD, answer(number, leader=B2), at(0.0))
    assert elector.next_follower_action(0, at(5.01)) is ElectionAction.WAIT


def test_pre_vote_succeeds_if_peers_still_follow_this_node() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 5.0)
    elector.handle_heartbeat_response(SECOND, answer(number, leader=B1), at(0.0))
    assert elector.next_follower_action(0, at(5.01)) is ElectionAction.CAMPAIGN


def test_ineligible_node_never_campaigns() -> None:
    elector = make_elector(may_campaign=False)
    assert elector.next_follower_action(0, make_campaign_due(elector, 5.0)) is ElectionAction.WAIT
    assert elector.next_deadline() == pytest.approx(4.99 + DEFAULT_TIMING.heartbeat_interval_s)


def test_lagging_node_delays_its_campaign_until_catch_up_stalls() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 5.0)
    elector.handle_heartbeat_response(SECOND, answer(number, decided=9), at(0.0))
    elector.next_follower_action(0, at(5.0))
    assert elector.next_follower_action(4, at(5.1)) is ElectionAction.WAIT  # progress
    assert elector.next_follower_action(4, at(5.2)) is ElectionAction.WAIT  # not yet hopeless
    number = send_heartbeat(elector, 5.1 + TIMEOUT)
    elector.handle_heartbeat_response(SECOND, answer(number, decided=9), at(0.0))
    assert elector.next_follower_action(4, at(5.1 + TIMEOUT)) is ElectionAction.CAMPAIGN


def test_catch_up_timeout_starts_when_the_lag_is_detected() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 5.0)
    elector.handle_heartbeat_response(SECOND, answer(number, decided=5), at(0.0))
    elector.next_follower_action(5, at(5.0))
    elector.on_campaign(at(5.0))
    number = send_heartbeat(elector, 60.0)
    elector.handle_heartbeat_response(SECOND, answer(number, decided=6), at(0.0))
    assert elector.next_follower_action(5, at(60.0)) is ElectionAction.WAIT


def test_voter_with_a_full_disk_does_not_count_toward_a_quorum() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 5.0)
    unsound = HeartbeatAnswer(number, BALLOT_ZERO, BALLOT_ZERO, False, 0, 0)
    elector.handle_heartbeat_response(SECOND, unsound, at(0.0))
    assert elector.connected(B1, B1, at(5.0)) == {ME}
    assert elector.next_follower_action(0, at(5.0)) is ElectionAction.WAIT


def test_leader_steps_down_if_barriers_complete_but_writes_stall() -> None:
    elector = make_elector()
    elector.on_elected(at(0.0))
    now = TIMEOUT * 4
    elector.handle_heartbeat_response(SECOND, answer(send_heartbeat(elector, now)), at(0.0))
    elector.on_reads_confirmed(at(now))
    assert elector.next_leader_action(B1, B1, 0, True, True, at(now)) is ElectionAction.STEP_DOWN


def test_leader_steps_down_if_writes_complete_but_barriers_stall() -> None:
    elector = make_elector()
    elector.on_elected(at(0.0))
    now = TIMEOUT * 4
    elector.handle_heartbeat_response(SECOND, answer(send_heartbeat(elector, now)), at(0.0))
    elector.on_progress(at(now))
    assert elector.next_leader_action(B1, B1, 0, True, True, at(now)) is ElectionAction.STEP_DOWN


def test_node_that_has_caught_up_campaigns() -> None:
    elector = make_elector()
    number = send_heartbeat(elector, 5.0)
    elector.handle_heartbeat_response(SECOND, answer(number, decided=9), at(0.0))
    elector.next_follower_action(3, at(5.0))
    assert elector.next_follower_action(9, at(5.01)) is ElectionAction.CAMPAIGN


def test_preempted_leader_campaigns_again_unless_a_newer_leader_exists() -> None:
    for named, expected in ((B1, ElectionAction.CAMPAIGN), (Ballot(3, 3), ElectionAction.WAIT)):
        elector = make_elector()
        elector.on_preempted(B1, BALLOT_ZERO, at(5.0))
        number = send_heartbeat(elector, 5.4)
        elector.handle_heartbeat_response(SECOND, answer(number, leader=named), at(0.0))
        elector.handle_heartbeat_response(THIRD, answer(number, leader=named), at(0.0))
        assert elector.next_follower_action(0, at(5.0 + TIMEOUT)) is expected


def test_preempted_leader_defers_to_the_leader_named_in_the_rejection() -> None:
    elector = make_elector()
    elector.on_preempted(B1, Ballot(3, 3), at(5.0))
    number = send_heartbeat(elector, 5.4)
    elector.handle_heartbeat_response(SECOND, answer(number, leader=Ballot(3, 3)), at(0.0))
    assert elector.next_follower_action(0, at(5.0 + TIMEOUT)) is ElectionAction.WAIT


def test_preempted_leader_follows_a_newly_discovered_leader() -> None:
    elector = make_elector()
    elector.handle_heartbeat(SECOND, Heartbeat(1, B2, True, 0), at(5.0))
    elector.on_preempted(B1, BALLOT_ZERO, at(5.0))
    elector.handle_heartbeat(SECOND, Heartbeat(2, B2, True, 0), at(5.2))
    now = make_campaign_due(elector, 5.0 + TIMEOUT)
    assert elector.next_follower_action(0, now) is ElectionAction.WAIT
    assert elector.next_deadline() > now.monotonic


def test_preempted_node_waits_for_the_known_leader_to_time_out() -> None:
    elector = make_elector()
    elector.handle_heartbeat(SECOND, Heartbeat(1, B2, True, 0), at(5.0))
    elector.on_preempted(B1, B2, at(5.0))
    now = make_campaign_due(elector, 5.0 + TIMEOUT * 0.99)
    assert elector.next_follower_action(0, now) is ElectionAction.WAIT
    assert elector.next_deadline() > now.monotonic


def test_preempted_leader_campaigns_at_most_once_per_timeout() -> None:
    elector = make_elector()
    elector.on_preempted(B1, BALLOT_ZERO, at(5.0))
    elector.on_campaign(at(5.4))
    elector.on_preempted(Ballot(3, 1), BALLOT_ZERO, at(5.4))
    for now, expected in (
        (5.4 + TIMEOUT, ElectionAction.WAIT),
        (5.5 + TIMEOUT, ElectionAction.CAMPAIGN),
    ):
        number = send_heartbeat(elector, now - 0.01)
        elector.handle_heartbeat_response(SECOND, answer(number, leader=B2), at(0.0))
        assert elector.next_follower_action(0, at(now)) is expected


def test_leader_without_a_connected_quorum_steps_down() -> None:
    """Others can only take over once it does."""
    elector = make_elector()
    elector.on_elected(at(0.0))
    number = send_heartbeat(elector, 0.0)
    elector.handle_heartbeat_response(SECOND, answer(number), at(0.0))
    assert elector.next_leader_action(B1, B1, 0, False, False, at(0.1)) is ElectionAction.WAIT
    assert (
        elector.next_leader_action(B1, B1, 0, False, False, at(TIMEOUT)) is ElectionAction.STEP_DOWN
    )


def test_stalled_leader_steps_down_but_idle_leader_does_not() -> None:
    for has_work, expected in ((True, ElectionAction.STEP_DOWN), (False, ElectionAction.WAIT)):
        elector = make_elector()
        elector.on_elected(at(0.0))
        now = TIMEOUT * 4
        elector.handle_heartbeat_response(SECOND, answer(send_heartbeat(elector, now)), at(now))
        assert elector.next_leader_action(B1, B1, 0, has_work, False, at(now)) is expected
        elector.on_progress(at(now))
        assert elector.next_leader_action(B1, B1, 0, True, False, at(now)) is ElectionAction.WAIT


def test_leader_that_stepped_down_delays_its_next_campaign() -> None:
    elector = make_elector()
    elector.on_step_down(at(5.0))
    assert (
        elector.next_follower_action(0, make_campaign_due(elector, 5.0 + TIMEOUT))
        is ElectionAction.WAIT
    )
    assert (
        elector.next_follower_action(0, make_campaign_due(elector, 5.0 + 4 * TIMEOUT))
        is ElectionAction.CAMPAIGN
    )


def test_sole_voter_that_stepped_down_campaigns_again_immediately() -> None:
    elector = make_elector_for(Configuration(1, Quorums.majority([ME])))
    elector.on_step_down(at(5.0))
    assert elector.next_follower_action(0, at(5.0)) is ElectionAction.CAMPAIGN


@pytest.mark.parametrize(
    ("timing", "complaint"),
    [
        ({"heartbeat_interval_s": 0.0}, "above 0"),
        ({"notice_interval_s": 9999.0}, "below an hour"),
        ({"heartbeat_interval_s": 0.4}, "at least twice"),
    ],
)
def test_invalid_timing_is_rejected(timing: dict[str, float], complaint: str) -> None:
    with pytest.raises(ConfigurationInvalid, match=complaint):
        Timing(**timing)
