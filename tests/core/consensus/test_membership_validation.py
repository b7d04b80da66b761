"""Each reason for which a leader rejects or delays a membership change, and its message."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

import pytest

from paxos.core.config import FEATURE, Configuration, Member, Part
from paxos.core.consensus.membership import (
    MembershipChangeTracker,
    VoterStatus,
    change_error,
    find_change_blockers,
)
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Instant, Voter
from paxos.core.messages import AdminAnswer, Status

VOTERS = tuple(Voter(node, 100 + node) for node in (1, 2, 3))
MEMBERS = (*(Member(*voter, Part.VOTER, f"tcp://h{voter.node}:1") for voter in VOTERS[:2]),)
WITNESS = Member(3, 103, Part.WITNESS, "tcp://h3:1")
LATEST = Configuration(4, Quorums.majority(VOTERS), (*MEMBERS, WITNESS), FEATURE, 9)
HEALTHY = VoterStatus(True, True, False, 0, True)


def successor(*members: Member, **fields: int) -> Configuration:
    quorums = Quorums.majority([member.voter for member in members if member.part])
    basis = {"version": 5, "feature": FEATURE, "next_node": max(9, members[-1].node + 1)}
    return Configuration(quorums=quorums, members=members, **{**basis, **fields})


def at(seconds: float) -> Instant:
    return Instant(seconds, 0)


@pytest.mark.parametrize(
    ("wanted", "text"),
    [
        (lambda: successor(*LATEST.members, version=6), "read the members again"),
        (lambda: successor(*LATEST.members, version=4), "the latest is 4"),
        (lambda: successor(*LATEST.members, feature=1), "never goes down"),
        (lambda: successor(*LATEST.members, feature=FEATURE + 1), "this release supports"),
        (lambda: successor(*LATEST.members, Member(8, 1)), "ids are never used again"),
        (lambda: successor(MEMBERS[0], Member(2, 7), WITNESS), "another incarnation"),
        (lambda: successor(*MEMBERS, WITNESS, next_node=4), "next_node must not go back"),
        (lambda: successor(*MEMBERS, Member(3, 103)), "cannot become a witness or stop"),
        (
            lambda: successor(MEMBERS[0], MEMBERS[1]._replace(part=Part.WITNESS), Member(9, 1)),
            "cannot become a witness or stop",
        ),
        (
            lambda: successor(*LATEST.members, Member(9, 109, Part.VOTER, "tcp://h2:1")),
            "n2 and n9 cannot both listen",
        ),
    ],
)
def test_invalid_change_is_rejected_with_the_reason(
    wanted: Callable[[], Configuration], text: str
) -> None:
    assert text in change_error(wanted(), LATEST, {})


def test_valid_change_is_accepted() -> None:
    added = Member(9, 109, Part.LEARNER, "")
    also = Member(10, 110, Part.VOTER, "")
    assert change_error(successor(*LATEST.members, added, also), LATEST, {}) == ""
    assert change_error(successor(*MEMBERS), LATEST, {}) == ""


def test_rejection_identifies_the_member_below_the_feature_level() -> None:
    added = Member(9, 109, Part.LEARNER)
    wanted = successor(*LATEST.members, added)
    assert "n9; start this release" in change_error(wanted, LATEST, {added.voter: 1})
    assert change_error(wanted, LATEST, {added.voter: FEATURE}) == ""


def test_each_unready_new_voter_is_reported_with_the_reason() -> None:
    new = tuple(Member(node, 100 + node) for node in (9, 10, 11, 12))
    wanted = successor(*LATEST.members, *new)
    standings = dict.fromkeys(VOTERS, HEALTHY)
    standings |= {
        new[1].voter: HEALTHY._replace(can_vote=False),
        new[2].voter: HEALTHY._replace(has_higher_promise=True),
        new[3].voter: HEALTHY._replace(lag=17),
    }
    assert find_change_blockers(wanted, LATEST, standings, 16) == [
        "n9 does not answer",
        "n10 is not voting: is its disk full?",
        "n11 has promised a higher ballot",
        "n12 is 17 slots behind",
    ]
    assert (
        find_change_blockers(wanted, LATEST, standings | {m.voter: HEALTHY for m in new}, 16) == []
    )


def test_unreachable_old_voters_block_a_change_only_without_a_quorum() -> None:
    wanted = successor(*LATEST.members)
    assert find_change_blockers(wanted, LATEST, {VOTERS[0]: HEALTHY, VOTERS[1]: HEALTHY}, 16) == []
    assert find_change_blockers(wanted, LATEST, {VOTERS[0]: HEALTHY}, 16) == [
        "n2 does not answer",
        "n3 does not answer",
    ]


def test_missing_promises_block_a_change() -> None:
    silent = HEALTHY._replace(promised=False)
    wanted = successor(*LATEST.members)
    standings = {VOTERS[0]: HEALTHY, VOTERS[1]: silent, VOTERS[2]: silent}
    expected = ["n2 has not promised", "n3 has not promised"]
    assert find_change_blockers(wanted, LATEST, standings, 16) == expected


def test_blocked_change_is_rejected_only_after_the_timeout() -> None:
    membership = MembershipChangeTracker(5.0)
    wanted = successor(*LATEST.members)
    assert membership.request_change((7, 1), wanted, LATEST, {}, at(1.0)) is None
    assert membership.expire(["n2 does not answer"], 30, at(5.9)) == []
    assert membership.expire([], 30, at(6.1)) == []
    ((client, answer),) = membership.expire(["n2 does not answer"], 30, at(6.1))
    assert (client, answer.number, answer.status, answer.slot) == (7, 1, Status.REFUSED, 30)
    assert "n2 does not answer. Start the stopped nodes" in answer.text
    assert membership.requested is None
    assert membership.expire(["n2 does not answer"], 30, at(9.0)) == []


def test_pending_change_is_rejected_if_another_is_decided_first() -> None:
    membership = MembershipChangeTracker(5.0)
    wanted = successor(*LATEST.members)
    other = successor(*MEMBERS)
    membership.request_change((7, 1), wanted, LATEST, {}, at(1.0))
    ((_, answer),) = membership.on_decided(other, 12)
    assert "another change became configuration 5 first" in answer.text
    assert membership.on_decided(wanted, 12) == []


def test_membership_change_completes_with_a_quorum_of_the_new_full_voters() -> None:
    """A witness has no state, and a node that was removed does not count."""
    membership = MembershipChangeTracker(5.0)
    membership.request_change((7, 1), LATEST, LATEST, {}, at(1.0))
    assert not membership.is_settled(4)
    assert membership.unconfirmed_voters(LATEST) == list(VOTERS[:2])
    for voter in (VOTERS[2], Voter(8, 108), VOTERS[0], VOTERS[0]):
        assert membership.handle_settled(voter, LATEST, 40) == []
    ((client, answer),) = membership.handle_settled(VOTERS[1], LATEST, 40)
    text = "configuration 4 is settled: n1 voter, n2 voter, n3 witness"
    assert (client, answer) == (7, AdminAnswer(1, Status.DONE, 40, text))
    assert membership.is_settled(4)


def test_losing_leadership_drops_the_change_and_returns_the_waiting_clients() -> None:
    membership = MembershipChangeTracker(5.0)
    wanted = dataclasses.replace(LATEST, version=5)
    membership.request_change((7, 1), wanted, LATEST, {}, at(1.0))
    membership.request_change((8, 1), wanted, LATEST, {}, at(1.0))
    membership.forget(8)
    assert membership.stop() == [7]
    assert membership.requested is None
    assert membership.stop() == []
