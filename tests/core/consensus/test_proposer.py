"""The proposer: windows, batching, retransmission, and late or multipart promises."""

from __future__ import annotations

import dataclasses
import math

import pytest

from paxos.core.config import Change, Configuration, Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.proposer import Phase, Proposer, supersedes
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.consensus.value import NOOP, Value
from paxos.core.effects import Effect, Persist, Send
from paxos.core.ids import Instant, Voter
from paxos.core.limits import DEFAULT_TIMING, Limits
from paxos.core.messages import Accept, Prepare, Promise, Report

ME, SECOND, THIRD = VOTERS = tuple(Voter(node, 100 + node) for node in (1, 2, 3))
LATER = DEFAULT_TIMING.resend_interval_s
V, W = Value(1, b"v"), Value(2, b"w")
OLD = Ballot(0, 2)


def at(seconds: float) -> Instant:
    return Instant(seconds, int(seconds * 1e6))


def make_proposer(alpha: int = 8, limits: Limits | None = None) -> Proposer:
    configuration = Configuration(1, Quorums.majority(VOTERS))
    configurations = Configurations(configuration, alpha)
    return Proposer(ME, configurations, BALLOT_ZERO, limits or Limits(), DEFAULT_TIMING)


def promise(
    proposer: Proposer, *reports: Report, above: int = 0, through: int | None = None
) -> Promise:
    return Promise(proposer.ballot, above, through, 0, 0, 1_000_000, reports)


def leading(proposer: Proposer, *reports: Report, decided: int = 0) -> Proposer:
    proposer.campaign(BALLOT_ZERO, decided, {}, at(0.0))
    for voter in (ME, SECOND):
        proposer.handle_promise(voter, promise(proposer, *reports, above=decided), decided, at(0.0))
    assert proposer.start_leading(decided)
    return proposer


def propose(proposer: Proposer, decided: int = 0, stamp: int = 0) -> list[tuple[int, bytes]]:
    accepts = proposer.propose(decided, stamp, at(0.0))
    return [(accept.slot, accept.value.commands) for accept in accepts]


def sent(effects: list[Effect]) -> list[tuple[int, type, bool]]:
    """Return each message's recipient and type, and whether it waits for a durable write."""
    out = []
    for effect in effects:
        sends = effect.then if isinstance(effect, Persist) else (effect,)
        for send in sends:
            assert isinstance(send, Send)
            out.append((send.to, type(send.message), isinstance(effect, Persist)))
    return out


def test_proposer_cycles_through_idle_preparing_and_leading() -> None:
    proposer = make_proposer()
    seen = [proposer.phase]
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    seen.append(proposer.phase)
    assert not proposer.start_leading(0)
    leading(proposer)
    seen.append(proposer.phase)
    assert not proposer.start_leading(0)
    proposer.stop()
    seen.append(proposer.phase)
    assert not proposer.start_leading(0)
    assert seen == [Phase.IDLE, Phase.PREPARING, Phase.LEADING, Phase.IDLE]


def test_idle_proposer_does_nothing() -> None:
    proposer = make_proposer()
    proposer.submit(7, b"x")
    assert proposer.propose(0, 0, at(0.0)) == []
    assert not proposer.has_work
    assert not proposer.is_preempted_by(Ballot(9, 9))
    assert proposer.handle_decided(1, V)
    assert proposer.next_deadline() == math.inf
    assert proposer.resend_to(SECOND, {}, 0) == []


def test_duplicate_promises_and_those_for_another_ballot_are_ignored() -> None:
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    proposer.handle_promise(SECOND, Promise(Ballot(9, 1), 0, None, 0, 0, 0, ()), 0, at(0.0))
    proposer.handle_promise(ME, promise(proposer), 0, at(0.0))
    proposer.handle_promise(ME, promise(proposer), 0, at(0.0))
    assert proposer.promised == {ME}
    assert proposer.issued == proposer.ballot


def test_multipart_promise_counts_only_when_complete() -> None:
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    one = promise(proposer, Report(1, OLD, V), above=0, through=3)
    two = promise(proposer, Report(4, OLD, W), above=3, through=5)
    three = promise(proposer, above=5)
    for part in (three, one):
        proposer.handle_promise(SECOND, part, 0, at(0.0))
    assert proposer.promised == set()
    proposer.handle_promise(SECOND, two, 0, at(0.0))
    proposer.handle_promise(ME, promise(proposer), 0, at(0.0))
    assert proposer.start_leading(0)
    assert propose(proposer) == [(1, b"v"), (2, b""), (3, b""), (4, b"w")]


@pytest.mark.parametrize("lost", range(4))
def test_promise_does_not_count_without_a_part_that_covers_a_single_slot(lost: int) -> None:
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    parts = [promise(proposer, above=n, through=n + 1 if n < 3 else None) for n in range(4)]
    for part in parts[:lost] + parts[lost + 1 :]:
        proposer.handle_promise(SECOND, part, 0, at(0.0))
    assert proposer.promised == set()
    proposer.handle_promise(SECOND, parts[lost], 0, at(0.0))
    assert proposer.promised == {SECOND}


def test_promise_parts_from_different_voters_are_not_combined() -> None:
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    proposer.handle_promise(SECOND, promise(proposer, above=0, through=3), 0, at(0.0))
    proposer.handle_promise(THIRD, promise(proposer, above=3), 0, at(0.0))
    assert proposer.promised == set()


def test_late_promise_affects_only_slots_not_yet_proposed() -> None:
    """The value is that of the highest ballot over all promises received, at that moment."""
    proposer = leading(make_proposer(alpha=2), Report(1, OLD, V), Report(3, OLD, V))
    assert propose(proposer) == [(1, b"v"), (2, b"")]
    higher = Ballot(0, 3)
    reports = (Report(1, higher, W), Report(3, higher, W), Report(4, None, W))
    late = proposer.handle_promise(THIRD, promise(proposer, *reports), 0, at(0.0))
    assert [report.slot for report in late] == [4]
    proposer.handle_decided(1, V)
    proposer.handle_decided(2, NOOP)
    assert propose(proposer, decided=2) == [(3, b"w")]


@pytest.mark.parametrize(
    ("ballot", "known", "wins"),
    [
        (Ballot(2, 1), Ballot(1, 1), True),
        (Ballot(1, 1), Ballot(2, 1), False),
        (None, Ballot(9, 9), True),
        (Ballot(9, 9), None, False),
        (None, None, False),
    ],
)
def test_reported_value_wins_if_it_is_decided_or_has_a_higher_ballot(
    ballot: Ballot | None, known: Ballot | None, wins: bool
) -> None:
    assert supersedes(ballot, known) is wins


def test_submissions_that_arrive_during_a_write_form_one_batch() -> None:
    proposer = leading(make_proposer())
    proposer.submit(7, b"a")
    assert propose(proposer) == [(1, b"a")]
    for more in (b"b", b"c"):
        proposer.submit(7, more)
        assert propose(proposer) == []
    proposer.mark_durable(proposer.ballot, 1)
    assert propose(proposer) == [(2, b"bc")]
    assert proposer.pending_bytes == 0


def test_write_of_an_earlier_slot_or_ballot_does_not_release_the_next_batch() -> None:
    proposer = leading(make_proposer(), Report(1, OLD, V))
    proposer.submit(7, b"a")
    assert propose(proposer) == [(1, b"v"), (2, b"a")]
    proposer.mark_durable(proposer.ballot, 1)
    proposer.mark_durable(OLD, 2)
    proposer.submit(7, b"b")
    assert propose(proposer) == []


def test_batch_respects_the_size_limit_except_for_a_single_large_submission() -> None:
    proposer = leading(make_proposer(limits=Limits(batch_bytes_max=4)))
    for submission in (b"aa", b"bb", b"c", b"dddddd"):
        proposer.submit(7, submission)
    out = propose(proposer)
    for slot in range(1, 4):
        proposer.mark_durable(proposer.ballot, slot)
        out += propose(proposer)
    assert out == [(1, b"aabb"), (2, b"c"), (3, b"dddddd")]


def test_submissions_over_the_queue_limit_are_rejected() -> None:
    proposer = leading(make_proposer(limits=Limits(pending_bytes_max=3)))
    assert proposer.submit(7, b"ab")
    assert not proposer.submit(7, b"cd")
    assert proposer.submit(7, b"e")
    assert proposer.pending_bytes == 3


def test_oversized_submission_is_accepted_if_the_queue_is_empty() -> None:
    """Otherwise it would be rejected as overload forever."""
    proposer = leading(make_proposer(limits=Limits(pending_bytes_max=3)))
    assert proposer.submit(7, b"abcd")
    assert not proposer.submit(7, b"e")
    assert propose(proposer) == [(1, b"abcd")]


def test_disconnect_drops_queued_submissions_and_keeps_the_rest_in_order() -> None:
    """Otherwise abandoned requests can fill every slot."""
    proposer = leading(make_proposer())
    proposer.submit(7, b"a")
    assert propose(proposer) == [(1, b"a")]
    for client, submission in ((7, b"b"), (8, b"c"), (9, b"d"), (7, b"e"), (8, b"f")):
        proposer.submit(client, submission)
    proposer.forget(8)
    assert proposer.pending_bytes == 3
    proposer.mark_durable(proposer.ballot, 1)
    assert propose(proposer) == [(2, b"bde")]
    assert (proposer.pending_bytes, list(proposer.in_flight)) == (0, [1, 2])


def test_queue_is_empty_after_all_clients_disconnect() -> None:
    proposer = leading(make_proposer(limits=Limits(pending_bytes_max=3)))
    for client in (7, 8):
        proposer.submit(client, b"a")
    for client in (7, 8, 9):
        proposer.forget(client)
    assert (proposer.pending_bytes, proposer.has_work) == (0, False)
    assert propose(proposer) == []
    assert proposer.submit(9, b"bcd")
    assert propose(proposer) == [(1, b"bcd")]


def test_submission_after_a_disconnect_is_proposed_once() -> None:
    proposer = leading(make_proposer())
    proposer.submit(7, b"a")
    proposer.submit(8, b"b")
    proposer.forget(7)
    proposer.submit(7, b"c")
    assert sorted(propose(proposer)[0][1]) == sorted(b"bc")
    assert (proposer.pending_bytes, proposer.has_work) == (0, True)
    proposer.mark_durable(proposer.ballot, 1)
    assert propose(proposer) == []


def test_promise_clocks_from_before_a_system_suspend_are_ignored() -> None:
    slept = Instant(0.1, 61_100_000, 60_000_000)
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    for voter in (SECOND, THIRD):
        proposer.handle_promise(voter, promise(proposer), 0, slept)
    assert proposer.start_leading(0)
    proposer.batches.start_clock(proposer.ballot, 0, slept)
    proposer.submit(1, b"v")
    (accept,) = proposer.propose(0, 0, slept)
    assert accept.value.calendar == 61_100_000


def test_stale_promise_clocks_are_ignored_even_after_a_prepare_retry() -> None:
    later = Instant(60.0, 61_000_000)
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    proposer.handle_own_prepare(Prepare(proposer.ballot, 0))
    assert proposer.resend({}, 0, later)
    for voter in (SECOND, THIRD):
        proposer.handle_promise(voter, promise(proposer), 0, later)
    assert proposer.start_leading(0)
    proposer.batches.start_clock(proposer.ballot, 0, later)
    proposer.submit(1, b"v")
    (accept,) = proposer.propose(0, 0, later)
    assert accept.value.calendar == 61_000_000


def test_proposed_value_gets_its_calendar_time_from_the_voter_clocks() -> None:
    proposer = leading(make_proposer())
    proposer.batches.clock.on_applied(Moment(7, 7), at(0.0))
    proposer.batches.start_clock(proposer.ballot, 0, at(0.0))
    proposer.batches.clock.record_reading(THIRD, 3_000_000, at(0.0))
    proposer.submit(7, b"a")
    (accept,) = proposer.propose(0, 7, at(0.5))
    assert (accept.value.stamp, accept.value.calendar) == (500_007, 1_500_000)


def test_nonvoting_proposer_also_sends_prepare_to_itself() -> None:
    configurations = Configurations(Configuration(1, Quorums.majority(VOTERS)), 8)
    proposer = Proposer(Voter(9, 1), configurations, BALLOT_ZERO, Limits(), DEFAULT_TIMING)
    effects = proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    assert sent(effects) == [(node, Prepare, True) for node in (1, 2, 3, 9)]


def test_slot_already_decided_above_a_gap_is_not_proposed() -> None:
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {3: V}, at(0.0))
    for voter in (SECOND, THIRD):
        reports = (Report(3, OLD, V), Report(4, OLD, W))
        proposer.handle_promise(voter, promise(proposer, *reports), 0, at(0.0))
    assert proposer.start_leading(0)
    assert propose(proposer) == [(1, b""), (2, b""), (4, b"w")]


def test_window_advances_with_decisions_learned_from_peers() -> None:
    proposer = leading(make_proposer(alpha=2))
    for slot in range(1, 6):
        proposer.handle_decided(slot, V)
    proposer.submit(7, b"a")
    assert propose(proposer, decided=5) == [(6, b"a")]


def test_gap_below_a_decided_slot_is_filled_with_noops() -> None:
    proposer = leading(make_proposer())
    assert proposer.handle_decided(3, V)
    assert proposer.has_work
    assert propose(proposer) == [(1, b""), (2, b"")]


def test_decision_that_differs_from_the_proposal_is_detected() -> None:
    proposer = leading(make_proposer(), Report(1, OLD, V), Report(2, OLD, V))
    propose(proposer)
    assert proposer.handle_decided(1, V)
    assert not proposer.handle_decided(2, W)


def test_proposer_without_a_promise_quorum_sends_prepare_instead_of_accept() -> None:
    """Invariant 8: no Accept is ever sent without a quorum of promises."""
    proposer = leading(make_proposer())
    proposer._ballot_state.promised.clear()
    proposer.submit(7, b"x")
    assert propose(proposer) == []
    assert proposer.has_work
    proposer.handle_own_prepare(Prepare(proposer.ballot, 0))
    again = proposer.resend({}, 0, at(LATER))
    assert sent(again) == [(node, Prepare, True) for node in (1, 2, 3)]


def test_reported_value_is_not_proposed_if_its_slot_was_decided_meanwhile() -> None:
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    for voter in (ME, SECOND):
        proposer.handle_promise(voter, promise(proposer, Report(1, OLD, V)), 0, at(0.0))
    proposer.handle_decided(1, V)
    assert proposer.start_leading(1)
    assert propose(proposer, decided=1) == []
    assert proposer.may_read(1)


def test_prepare_is_resent_to_missing_voters_only_once_the_ballot_is_durable() -> None:
    """A ballot must be durable before any of its Prepares is sent, including retries."""
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    proposer.handle_promise(ME, promise(proposer), 0, at(0.0))
    assert proposer.issuing
    assert proposer.resend({}, 0, at(LATER)) == []
    assert proposer.resend_to(THIRD, {}, 0) == []
    assert proposer.next_deadline() == math.inf
    proposer.handle_own_prepare(Prepare(Ballot(0, 1), 0))
    assert proposer.issuing
    proposer.handle_own_prepare(Prepare(proposer.ballot, 0))
    assert proposer.resend({}, 0, at(LATER / 2)) == []
    assert proposer.next_deadline() == pytest.approx(LATER)
    again = proposer.resend({}, 0, at(LATER))
    assert sent(again) == [(2, Prepare, True), (3, Prepare, True)]
    assert sent(proposer.resend_to(THIRD, {}, 0)) == [(3, Prepare, True)]
    assert proposer.resend_to(ME, {}, 0) == []
    assert proposer.resend_to(Voter(3, 999), {}, 0) == []


def test_accept_is_resent_only_to_voters_that_have_not_responded() -> None:
    """A lost Accept must be retransmitted."""
    proposer = leading(make_proposer(), Report(1, OLD, V))
    propose(proposer)
    votes = {1: {ME, SECOND}}
    assert proposer.resend(votes, 0, at(LATER / 2)) == []
    assert proposer.next_deadline() == pytest.approx(LATER)
    assert sent(proposer.resend(votes, 0, at(LATER))) == [(3, Accept, False)]
    assert proposer.resend(votes, 0, at(LATER)) == []
    assert sent(proposer.resend_to(THIRD, votes, 0)) == [(3, Accept, False)]
    assert proposer.resend_to(SECOND, votes, 0) == []


def test_commit_notice_stays_pending_until_a_message_carries_the_watermark() -> None:
    proposer = leading(make_proposer())
    proposer.schedule_watermark(0, at(1.0))
    assert proposer.next_deadline() == math.inf
    proposer.schedule_watermark(3, at(1.0))
    first = proposer.next_deadline()
    proposer.schedule_watermark(4, at(1.01))
    assert proposer.next_deadline() == first
    assert proposer.is_watermark_due(at(first))
    proposer.mark_watermark_sent(4)
    assert not proposer.is_watermark_due(at(first))
    proposer.schedule_watermark(5, at(2.0))
    proposer.submit(7, b"a")
    propose(proposer, decided=5)
    assert not proposer.is_watermark_due(at(9.0))


def test_stop_discards_all_state_of_the_ballot() -> None:
    proposer = leading(make_proposer(), Report(1, OLD, V))
    proposer.submit(7, b"x")
    propose(proposer)
    ballot = proposer.ballot
    proposer.stop()
    assert (proposer.in_flight, proposer.pending_bytes, proposer.has_work) == ({}, 0, False)
    leading(proposer)
    assert proposer.ballot > ballot
    assert propose(proposer) == []


# --- corruption, compaction and membership changes ------------------------------------------------


def test_promise_does_not_count_for_slots_reported_as_corrupt() -> None:
    """Corruption may hide a chosen value in slot 2. Slots 1 and 3 are intact."""
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    hidden = dataclasses.replace(promise(proposer, Report(1, OLD, V)), unknown=((2, 2), (5, 9)))
    proposer.handle_promise(ME, promise(proposer, Report(3, OLD, W)), 0, at(0.0))
    proposer.handle_promise(SECOND, hidden, 0, at(0.0))
    assert proposer.start_leading(0)
    proposer.handle_own_prepare(Prepare(proposer.ballot, 0))
    assert not proposer.may_read(0)
    assert propose(proposer) == [(1, b"v")]
    assert proposer.has_work
    assert sent(proposer.resend({1: {ME}}, 0, at(LATER / 2))) == []
    proposer.handle_decided(1, V)
    assert sent(proposer.resend({}, 1, at(LATER))) == [(3, Prepare, True)]
    proposer.handle_promise(THIRD, promise(proposer), 1, at(LATER))
    assert propose(proposer, decided=1) == [(2, b""), (3, b"w")]


def test_read_waits_while_a_corrupt_slot_may_hide_a_chosen_value() -> None:
    """What was chosen there, and acknowledged, would be missing from the answer."""
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    hidden = dataclasses.replace(promise(proposer), unknown=((2, 2),))
    proposer.handle_promise(ME, promise(proposer), 0, at(0.0))
    proposer.handle_promise(SECOND, hidden, 0, at(0.0))
    assert proposer.start_leading(0)
    assert not proposer.may_read(0)
    assert proposer.may_read(2)  # repaired by the decision
    proposer.handle_promise(THIRD, promise(proposer), 0, at(0.0))
    assert proposer.may_read(0)


def test_read_waits_for_slots_that_a_late_promise_reports_as_compacted() -> None:
    """It was decided, and may have been acknowledged, though no promise reports it any more."""
    proposer = leading(make_proposer(), decided=3)
    assert proposer.may_read(3)
    late = dataclasses.replace(promise(proposer, above=3), compacted_through=9)
    proposer.handle_promise(THIRD, late, 3, at(0.0))
    assert not proposer.may_read(8)
    assert proposer.may_read(9)


def test_candidate_catches_up_on_compacted_slots_before_leading() -> None:
    """They are decided: a value for one of them would overwrite what was chosen."""
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    forgotten = dataclasses.replace(promise(proposer, Report(7, None, V)), compacted_through=6)
    proposer.handle_promise(ME, promise(proposer), 0, at(0.0))
    assert not proposer.is_catching_up(0)
    proposer.handle_promise(SECOND, forgotten, 0, at(0.0))
    assert proposer.promised == {ME, SECOND}
    assert proposer.is_catching_up(5)
    assert not proposer.start_leading(5)
    assert not proposer.is_catching_up(6)
    assert proposer.start_leading(6)


def test_late_compaction_report_pauses_proposals_until_catch_up() -> None:
    proposer = leading(make_proposer(), Report(1, OLD, V), Report(2, OLD, V))
    proposer.record_compacted(1)
    assert propose(proposer) == []
    assert proposer.has_work
    proposer.handle_decided(1, V)
    assert propose(proposer, decided=1) == [(2, b"v")]


def test_late_promise_needs_to_cover_only_undecided_slots() -> None:
    """A leader of many slots asks a new voter about those above its watermark alone."""
    proposer = leading(make_proposer())
    proposer.handle_decided(1, V)
    ask = proposer.resend_to(THIRD, {}, 1)
    assert ask == []  # no promise is missing
    late = Promise(proposer.ballot, 1, None, 1, 0, 0, ())
    assert proposer.handle_promise(THIRD, late, 1, at(0.0)) == []
    assert THIRD in proposer.promised


def with_change(alpha: int = 4) -> tuple[Proposer, Configurations, Configuration]:
    configurations = Configurations(Configuration(1, Quorums.majority(VOTERS)), alpha)
    proposer = Proposer(ME, configurations, BALLOT_ZERO, Limits(), DEFAULT_TIMING)
    fourth = Voter(4, 104)
    wanted = Configuration(2, Quorums.majority([*VOTERS, fourth]))
    return leading(proposer), configurations, wanted


def test_membership_change_gets_its_own_slot_ahead_of_queued_commands() -> None:
    proposer, _, wanted = with_change()
    proposer.submit(7, b"a")
    proposer.submit_change(Change(wanted))
    accepts = proposer.propose(0, 0, at(0.0))
    assert accepts[0].value == Value(None, b"", Change(wanted))
    assert [accept.value.commands for accept in accepts] == [b"", b"a"]
    assert proposer.is_changing
    proposer.handle_decided(1, accepts[0].value)
    assert not proposer.is_changing


def test_membership_change_overtakes_a_batch_waiting_for_disk_io() -> None:
    proposer, _, wanted = with_change()
    proposer.submit(7, b"a")
    propose(proposer)
    proposer.submit(7, b"b")
    proposer.submit_change(Change(wanted))
    (accept,) = proposer.propose(0, 0, at(0.0))
    assert accept.value.change == Change(wanted)


def test_withdrawn_change_is_not_proposed() -> None:
    proposer, _, wanted = with_change()
    proposer.submit_change(Change(wanted))
    proposer.submit_change(None)
    assert propose(proposer) == []


def test_change_reported_in_a_promise_counts_as_in_flight() -> None:
    _, _, wanted = with_change()
    proposer = make_proposer()
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    report = Report(1, OLD, Value(None, b"", Change(wanted)))
    proposer.handle_promise(ME, promise(proposer, report), 0, at(0.0))
    assert proposer.is_changing


def test_noops_and_batches_fill_the_slots_until_a_change_takes_effect() -> None:
    proposer, configurations, wanted = with_change(alpha=4)
    proposer.submit_change(Change(wanted))
    (accept,) = proposer.propose(0, 0, at(0.0))
    configurations.decide(1, Change(wanted))
    proposer.handle_decided(1, accept.value)
    proposer.submit(7, b"a")
    assert propose(proposer, decided=1) == [(2, b"a"), (3, b""), (4, b"")]
    proposer.submit(7, b"b")
    assert propose(proposer, decided=1) == []  # slot 5 has four voters, of which two promised


def test_proposer_collects_promises_from_new_voters_before_using_their_slots() -> None:
    proposer, configurations, wanted = with_change(alpha=2)
    proposer.handle_own_prepare(Prepare(proposer.ballot, 0))
    assert not proposer.set_pending_configuration(wanted, 0)
    assert sent(proposer.request_promises(0, at(0.0))) == [(3, Prepare, True), (4, Prepare, True)]
    assert proposer.next_deadline() == pytest.approx(LATER)
    assert proposer.may_read(0)  # reads do not wait for who does not vote yet
    assert sent(proposer.resend_to(Voter(4, 104), {}, 0)) == [(4, Prepare, True)]
    proposer.handle_promise(Voter(4, 104), promise(proposer), 0, at(0.0))
    assert proposer.set_pending_configuration(wanted, 0)
    assert proposer.next_deadline() == math.inf
    configurations.decide(1, Change(wanted))
    proposer.handle_decided(1, NOOP)
    proposer.handle_decided(2, NOOP)
    proposer.submit(7, b"a")
    assert propose(proposer, decided=2) == [(3, b"a")]
    assert not proposer.set_pending_configuration(None, 2)


def test_missing_promises_are_requested_only_for_an_active_durable_ballot() -> None:
    proposer = make_proposer()
    assert proposer.request_promises(0, at(0.0)) == []
    proposer.campaign(BALLOT_ZERO, 0, {}, at(0.0))
    assert proposer.request_promises(0, at(0.0)) == []
    proposer.handle_own_prepare(Prepare(proposer.ballot, 0))
    assert [to for to, _, _ in sent(proposer.request_promises(0, at(0.0)))] == [1, 2, 3]
    for voter in VOTERS:
        proposer.handle_promise(voter, promise(proposer), 0, at(0.0))
    assert proposer.request_promises(0, at(0.0)) == []


def test_snapshot_that_covers_in_flight_slots_aborts_the_ballot() -> None:
    proposer = leading(make_proposer(), Report(1, OLD, V), Report(2, OLD, V))
    assert proposer.handle_installed(9)
    propose(proposer)
    assert not proposer.handle_installed(1)
    assert list(proposer.in_flight) == [2]


def test_reports_of_slots_that_were_decided_elsewhere_are_dropped() -> None:
    proposer = leading(make_proposer(alpha=1))
    for slot in (2, 3):
        proposer.handle_decided(slot, V)
    assert propose(proposer, decided=3) == []
    assert proposer._ballot_state.reports == {}


def test_timestamp_after_skipped_slots_continues_from_the_last_decided_one() -> None:
    proposer = leading(make_proposer())
    proposer.batches.start_clock(proposer.ballot, 0, at(0.0))
    # Slot 1 was only reported, and a snapshot covers it. Slot 2 is decided, but not yet applied.
    proposer._merge_report(Report(1, OLD, Value(90_000_000, b"lost", None, 0)))
    proposer.handle_decided(2, Value(5_000_000, b"decided", None, 0))
    assert proposer.propose(2, 0, at(30.0)) == []
    proposer.submit(7, b"a")
    (accept,) = proposer.propose(2, 0, at(31.0))
    assert accept.value.stamp == 6_000_000


def test_decision_after_a_pause_is_announced_at_once_and_the_next_one_is_delayed() -> None:
    proposer = leading(make_proposer())
    proposer.schedule_watermark(1, at(1.0))
    assert proposer.next_deadline() == 1.0
    proposer.mark_watermark_sent(1)
    proposer.schedule_watermark(2, at(1.001))
    assert proposer.next_deadline() == 1.001 + DEFAULT_TIMING.notice_interval_s
