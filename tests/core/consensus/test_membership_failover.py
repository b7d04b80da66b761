"""Membership changes with leaders that fail, compete, return or must catch up."""

from __future__ import annotations

import pytest

from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.value import Value
from paxos.core.events import (
    ReadsRequested,
    Received,
)
from paxos.core.ids import NodeId
from paxos.core.limits import Limits
from paxos.core.messages import (
    Accept,
    Accepted,
    AdminAnswer,
    Decided,
    Heartbeat,
    HeartbeatAnswer,
    Level,
    OpenSession,
    Prepare,
    Promise,
    Read,
    ReadAnswer,
    Reconfigure,
    Redirect,
    Results,
    SessionOpened,
    Settle,
    Status,
    TakeOver,
)
from paxos.testing.stepped import InFlightMessage, SteppedCluster
from tests.core.consensus.membership_helpers import (
    complete_change,
    member_roles,
    next_configuration,
    request_change,
    started,
)
from tests.core.replica_helpers import put

# --- the leader changes in the middle -------------------------------------------------------------


def fail_over(cluster: SteppedCluster, leader: NodeId) -> NodeId:
    """Stop the leader permanently and return its successor."""
    cluster.stop(leader)
    cluster.messages.clear()
    cluster.run(3.0)
    (new,) = cluster.leaders()
    return new


def retry_change(cluster: SteppedCluster, leader: NodeId, wanted: Configuration) -> None:
    """Retry the change and assert that it succeeds."""
    cluster.replies.clear()
    cluster.send_admin(leader, Reconfigure(2, wanted))
    cluster.run(1.0)
    assert [a.status for a in cluster.admin_responses()] == [Status.DONE]
    assert cluster.configuration(leader) == wanted


def test_membership_change_has_no_effect_if_the_leader_fails_before_proposing_it() -> None:
    cluster, leader = started()
    wanted = request_change(cluster, member_roles((1, 2, 3, 4)))
    cluster.run(0.1)
    cluster.join(4)
    new = fail_over(cluster, leader)
    assert cluster.configuration(new).version == 1
    retry_change(cluster, new, wanted)


@pytest.mark.parametrize("seen", [0, 1, 2])
def test_membership_change_in_flight_during_failover_can_be_retried(
    seen: int,
) -> None:
    """The Accept reached ``seen`` of the two followers. A retry succeeds in every case."""
    cluster, leader = started()
    others = [node for node in (1, 2, 3) if node != leader][:seen]
    wanted = request_change(cluster, member_roles((1, 2, 3), (4,)))
    cluster.settle(lambda t: isinstance(t.message, (HeartbeatAnswer, Promise)))
    cluster.settle(lambda t: isinstance(t.message, Accept) and t.target in others)
    new = fail_over(cluster, leader)
    assert cluster.configuration(new).version == (2 if seen else 1)
    retry_change(cluster, new, wanted)


def test_new_leader_proposes_the_noops_that_complete_a_change() -> None:
    """The change is decided and known; then the leader dies before the log reaches it."""
    cluster, leader = started(alpha=8)
    wanted = request_change(cluster, member_roles((1, 2, 3), (4,)))

    def no_later_slot(transit: InFlightMessage) -> bool:
        message = transit.message
        return not (isinstance(message, (Accept, Accepted)) and message.slot > 1)

    cluster.run(0.3, no_later_slot)
    assert {replica.learner.decided_through for replica in cluster.replicas.values()} == {1}
    new = fail_over(cluster, leader)
    assert cluster.replicas[new].learner.decided_through == 8
    assert cluster.replicas[new].status(cluster.now).settled
    retry_change(cluster, new, wanted)


def test_deposed_leader_redirects_a_pending_change_request() -> None:
    cluster, leader = started()
    request_change(cluster, member_roles((1, 2, 3, 4)))
    cluster.run(3.0, lambda t: leader not in (t.source, t.target))
    assert [type(answer) for _, client, answer in cluster.replies if client == 77] == [Redirect]


def test_restarted_node_recovers_the_new_configuration_from_its_log() -> None:
    cluster, leader = started()
    request_change(cluster, member_roles((1, 2, 3), (4,)))
    cluster.run(0.5)
    for node in (1, 2, 3):
        cluster.stop(node)
    for node in (1, 2, 3):
        cluster.start(node)
        assert cluster.configuration(node).version == 2
    cluster.run(3.0)
    assert len(cluster.leaders()) == 1
    assert leader


# --- counterexamples ------------------------------------------------------------------------------


def test_competing_changes_of_two_leaders_converge_on_one_configuration() -> None:
    """The old leader's change is in flight, unchosen; the new one's is decided; then they meet."""
    cluster, old = started()
    request_change(cluster, member_roles((1, 2, 3), (4,)))
    cluster.settle(lambda t: isinstance(t.message, (HeartbeatAnswer, Promise)))
    assert any(isinstance(t.message, Accept) for t in cluster.messages)
    cluster.messages.clear()  # nobody else has it
    apart = {old}
    cluster.run(3.0, lambda t: (t.source in apart) == (t.target in apart))
    new = next(node for node in cluster.leaders() if node != old)
    wanted = next_configuration(cluster.configuration(new), member_roles((1, 2, 3), (5,)))
    cluster.send_admin(new, Reconfigure(1, wanted), client=78)
    cluster.run(2.0, lambda t: (t.source in apart) == (t.target in apart))
    assert cluster.configuration(new) == wanted
    cluster.run(2.0)
    assert {cluster.configuration(node) for node in (1, 2, 3)} == {wanted}
    assert [client for _, client, a in cluster.replies if isinstance(a, AdminAnswer)] == [78]


def test_change_recovered_from_the_old_leader_takes_precedence_over_a_new_request() -> None:
    cluster, old = started()
    helper = next(node for node in (1, 2, 3) if node != old)
    request_change(cluster, member_roles((1, 2, 3), (4,)))
    cluster.settle(lambda t: isinstance(t.message, (HeartbeatAnswer, Promise)))
    cluster.settle(lambda t: isinstance(t.message, Accept) and t.target == helper)
    cluster.stop(old)
    cluster.messages.clear()
    while not cluster.leaders():  # it has the change from the promises, and nothing is decided yet
        cluster.run(0.01, lambda t: not isinstance(t.message, Accepted))
    (new,) = cluster.leaders()
    wanted = next_configuration(cluster.configuration(new), member_roles((1, 2, 3), (5,)))
    cluster.send_admin(new, Reconfigure(1, wanted), client=78)
    cluster.run(2.0)
    (answer,) = cluster.admin_responses()
    assert answer.status == Status.REFUSED
    assert "another change became configuration 2" in answer.text
    cluster.start(old)
    cluster.run(1.0)
    members = {tuple(m.node for m in cluster.configuration(n).members) for n in (1, 2, 3)}
    assert members == {(1, 2, 3, 4)}


def test_second_decided_change_with_the_same_version_is_ignored_everywhere() -> None:
    """Two leaders each had one in flight, unchosen; a third finds both and decides both."""
    cluster, first = started()
    cluster.submit(first, 7, OpenSession(1))
    request_change(cluster, member_roles((1, 2, 3), (4,)))
    cluster.stop(first)  # only it has a batch in slot 1 and a change in slot 2
    cluster.messages.clear()
    cluster.run(3.0)
    (second,) = cluster.leaders()
    request_change(cluster, member_roles((1, 2, 3), (5,)))
    cluster.stop(second)  # only it has another change in slot 1
    cluster.messages.clear()
    for node in (first, second):
        cluster.start(node)
    cluster.replicas[first].elector._may_campaign = False

    def in_time(transit: InFlightMessage) -> bool:
        late = transit.source == first and isinstance(transit.message, Promise)
        return not late and not isinstance(transit.message, Accept)

    while not cluster.leaders():
        cluster.advance(0.01)
        cluster.settle(in_time)
    cluster.settle(lambda t: isinstance(t.message, Promise))
    cluster.run(1.0)
    for node in (1, 2, 3):
        held = [cluster.replicas[node].acceptor.entry_at(slot) for slot in (1, 2)]
        assert [each is not None and each.value.change is not None for each in held] == [True, True]
        assert [member.node for member in cluster.configuration(node).members] == [1, 2, 3, 5]
        cluster.stop(node)
        cluster.start(node)
        assert [member.node for member in cluster.configuration(node).members] == [1, 2, 3, 5]


def test_returning_leader_of_an_old_configuration_cannot_commit() -> None:
    cluster, old = started()
    for node in (4, 5, 6):
        cluster.join(node)
    complete_change(cluster, member_roles((1, 2, 3), (4, 5, 6)))
    cluster.run(0.5)
    others = [node for node in (1, 2, 3) if node != old]

    def without_old(transit: InFlightMessage) -> bool:
        return old not in (transit.source, transit.target)

    cluster.submit(old, 7, OpenSession(1))
    cluster.messages.clear()  # chosen by nobody
    cluster.run(3.0, without_old)
    new = next(node for node in cluster.leaders() if node != old)
    ask_at = next_configuration(cluster.configuration(new), member_roles((4, 5, 6)))
    cluster.replies.clear()
    cluster.send_admin(new, Reconfigure(1, ask_at), client=78)
    cluster.run(3.0, without_old)
    assert any(isinstance(a, AdminAnswer) and a.status == Status.DONE for *_, a in cluster.replies)
    for node in others:
        cluster.wipe(node)
    cluster.replies.clear()
    cluster.submit(old, 7, OpenSession(2))
    cluster.run(3.0)
    assert not [a for *_, a in cluster.replies if isinstance(a, SessionOpened)]
    (leader,) = cluster.leaders()
    assert leader in (4, 5, 6)
    # It now receives only the responses to its own heartbeats.
    assert cluster.replicas[old].status(cluster.now).role == "follower"


def test_node_learns_missed_changes_from_a_snapshot() -> None:
    """It was away for two changes and what they decided is compacted: only a snapshot is left."""
    limits = Limits(snapshot_entries=4, kept_entries=1)
    cluster, leader = started(alpha=3, limits=limits)
    away = next(node for node in (1, 2, 3) if node != leader)
    cluster.stop(away)
    complete_change(cluster, member_roles((1, 2, 3), (4,)))
    complete_change(cluster, member_roles((1, 2, 3), (4, 5)))
    for client in range(20):
        cluster.submit(leader, client, OpenSession(client))
        cluster.run(0.02)
    assert cluster.compacted_through[leader] > 8
    cluster.start(away)
    cluster.run(2.0)
    assert cluster.configuration(away) == cluster.configuration(leader)
    assert cluster.replicas[away].digest() == cluster.replicas[leader].digest()
    cluster.stop(leader)
    cluster.run(3.0)
    assert len(cluster.leaders()) == 1
    cluster.stop(away)
    cluster.start(away)
    assert [m.node for m in cluster.configuration(away).members] == [1, 2, 3, 4, 5]


def blocks_prepares_to_new_voters(transit: InFlightMessage) -> bool:
    """The new voters are not asked for promises."""
    return not isinstance(transit.message, Prepare | Settle) or transit.target in (1, 2, 3)


def led_without_the_new_voters() -> tuple[SteppedCluster, NodeId]:
    """Return a leader that learned of the active configuration only after its election.

    The old leader decided a change, and then a command by the new voters alone, and told its client
    so. A new leader is elected by the old voters, who have accepted the change and know nothing of
    the command.
    """
    cluster, old = started(alpha=2)
    for node in (4, 5, 6):
        cluster.join(node)
    complete_change(cluster, member_roles((1, 2, 3), (4, 5, 6)))
    session = cluster.open_session(old, 7)
    cluster.run(0.5)
    before = cluster.replicas[old].learner.decided_through
    request_change(cluster, member_roles((4, 5, 6)))

    def only_votes(transit: InFlightMessage) -> bool:
        """Only the old leader hears what is decided."""
        message = transit.message
        told = isinstance(message, (Decided, Heartbeat)) and message.decided_through > before
        return transit.target == old or isinstance(message, Accept) or not told

    cluster.settle(lambda t: not isinstance(t.message, Accept))
    cluster.submit(old, 7, put(session, 1, b"soon"))  # in flight together with the change
    for command in (b"", b"late"):
        if command:
            cluster.submit(old, 7, put(session, 2, command))
        cluster.settle(only_votes)
        cluster.messages.clear()
    assert len([a for *_, a in cluster.replies if isinstance(a, Results)]) == 2
    cluster.stop(old)
    cluster.messages.clear()
    known = {replica.learner.decided_through for replica in cluster.replicas.values()}
    assert known == {before}

    while not cluster.leaders() or cluster.configuration(cluster.leaders()[0]).version < 3:
        cluster.run(0.01, blocks_prepares_to_new_voters)
    (new,) = cluster.leaders()
    return cluster, new


def test_read_waits_for_promises_from_a_configuration_learned_after_election() -> None:
    """It must not miss what an older ballot chose there, though all confirm that it leads."""
    cluster, new = led_without_the_new_voters()
    cluster.handle(new, ReadsRequested([(9, Read(1, Level.LINEARIZABLE, "r", b"", 0))]))
    cluster.run(0.5, blocks_prepares_to_new_voters)
    assert cluster.leaders() == [new]
    assert not [a for *_, a in cluster.replies if isinstance(a, ReadAnswer)]
    cluster.run(0.5, lambda t: not isinstance(t.message, Settle))  # else it hands over
    (answer,) = [a for *_, a in cluster.replies if isinstance(a, ReadAnswer)]
    assert answer.data == b"late"


def test_new_leader_does_not_propose_until_the_new_voters_have_promised() -> None:
    """It would overrule what they chose at an older ballot."""
    cluster, new = led_without_the_new_voters()
    cluster.submit(new, 8, OpenSession(8))
    cluster.run(0.5, blocks_prepares_to_new_voters)
    assert not [a for *_, a in cluster.replies if isinstance(a, SessionOpened) and a.nonce == 8]
    cluster.run(3.0)
    assert cluster.replicas[4].executor.query("r", b"")[1] == b"late"


# --- a winner that must catch up first ------------------------------------------------------------


def lagging_election_winner() -> tuple[SteppedCluster, NodeId, list[Value]]:
    """Return an election winner that lacks slots that all other nodes have compacted."""
    cluster, leader = started(limits=Limits(snapshot_entries=8, kept_entries=0))
    away = next(node for node in (1, 2, 3) if node != leader)
    cluster.stop(away)
    values = []
    for slot in range(1, 9):
        cluster.submit(leader, slot, OpenSession(slot))
        held = cluster.replicas[leader].acceptor.entry_at(slot)
        assert held is not None
        values.append(held.value)
        cluster.run(0.05)
    assert cluster.compacted_through[leader] == 8
    cluster.start(away)
    ballot = cluster.replicas[leader].proposer.ballot
    cluster.handle(away, Received(cluster.identity[leader], TakeOver(ballot)))
    cluster.settle(lambda t: isinstance(t.message, Prepare | Promise))
    cluster.messages.clear()
    assert cluster.replicas[away].proposer.is_catching_up(0)
    return cluster, away, values


def test_election_winner_keeps_its_ballot_while_catch_up_progresses() -> None:
    cluster, away, values = lagging_election_winner()
    proposer = cluster.replicas[away].proposer
    ballot = proposer.ballot
    helper = next(node for node in (1, 2, 3) if node != away)
    for slot, value in enumerate(values[:-1], 1):
        cluster.run(0.45, lambda t: False)
        cluster.handle(away, Received(cluster.identity[helper], Decided(slot, (value,), 8)))
        assert proposer.is_catching_up(slot)
        assert not proposer.leading
    cluster.handle(away, Received(cluster.identity[helper], Decided(8, (values[-1],), 8)))
    assert proposer.leading
    assert proposer.ballot == ballot


def test_election_winner_drops_its_ballot_if_catch_up_stalls() -> None:
    cluster, away, _ = lagging_election_winner()
    cluster.run(1.1, lambda t: False)
    assert not cluster.replicas[away].proposer.is_catching_up(0)
    assert cluster.replicas[away].proposer.phase.value == "idle"
    cluster.run(4.0)
    assert len(cluster.leaders()) == 1
    assert cluster.replicas[away].learner.decided_through == 8


def test_candidate_stops_campaigning_when_it_learns_of_its_removal() -> None:
    """Otherwise its Prepares would keep disrupting the remaining members."""
    cluster, leader = started()
    away = next(node for node in (1, 2, 3) if node != leader)
    rest = [node for node in (1, 2, 3) if node != away]
    request_change(cluster, member_roles(rest))
    cluster.run(1.0, lambda t: away not in (t.source, t.target))
    values = []
    replica = cluster.replicas[leader]
    for slot in range(1, replica.learner.decided_through + 1):
        held = replica.acceptor.entry_at(slot)
        assert held is not None
        values.append(held.value)
    ballot = Ballot(5, leader)
    cluster.handle(away, Received(cluster.identity[leader], TakeOver(ballot)))
    proposer = cluster.replicas[away].proposer
    assert proposer.phase.value == "preparing"
    decided = Decided(1, tuple(values), len(values))
    cluster.handle(away, Received(cluster.identity[leader], decided))
    cluster.run(1.2, lambda t: False)
    assert proposer.phase.value == "idle"
    assert cluster.replicas[away].status(cluster.now).removed
