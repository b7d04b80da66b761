"""Trace validation accepts the production replica, and names the rule that a bug breaks."""

import pytest

from jepsen_like.deploy_sim.cluster import RARE
from jepsen_like.traces.relation import Relation
from paxos.core.consensus.acceptor import Acceptor
from paxos.core.consensus.agreement import Agreement
from paxos.core.consensus.ballot import BALLOT_ZERO
from paxos.core.consensus.learner import Learner
from paxos.core.consensus.proposer import Proposer
from paxos.core.consensus.quorum import Quorums
from paxos.core.events import ReadsRequested
from paxos.core.messages import Accept, BarrierRequest, FreshRead, Level, TakeSnapshot
from paxos.core.serving.confirmation import coordinator
from paxos.core.serving.confirmation.gate import ResponseGate
from paxos.core.serving.confirmation.power_loss import PowerLossGuard
from paxos.core.serving.confirmation.votes import ResultVotes
from paxos.core.serving.policy import POLICY_MACHINE, Policy
from paxos.core.serving.reads.barrier import ReadBarrier
from tests.core.serving.confirming_cluster import Cluster, done, make_active


def follower_read(cluster):
    read = FreshRead(999, Level.LINEARIZABLE, "app", b"", 0, 0)
    cluster.handle(cluster.third, ReadsRequested([(1, read)]))


def fail_over_with_a_slot_in_flight(cluster):
    cluster.write(b".")
    cluster.deliver(lambda m: isinstance(m.message, Accept))
    cluster.kill(cluster.first)
    cluster.wait(10)


def overrule_the_leaders_proposal(cluster):
    cluster.broken_links = {
        tuple(sorted((cluster.first, n))) for n in (cluster.second, cluster.third)
    }
    cluster.reconnect()
    cluster.write(RARE)
    cluster.wait(10)
    cluster.ask()
    cluster.broken_links = set()
    cluster.reconnect()
    cluster.wait(3)


def write_and_read(cluster):
    cluster.wait(2)
    cluster.write(b".")
    follower_read(cluster)
    cluster.deliver(lambda m: isinstance(m.message, BarrierRequest))
    cluster.read(cluster.first)
    cluster.wait(2)


def decide_with_one_vote(learner, sender, accepted):
    return learner._values.get(accepted.slot)


def trust_any_ballot(acceptor, ballot, through):
    slots = [slot for slot in acceptor._undecided_slots if slot <= through]
    return [(slot, acceptor.entry_at(slot).value) for slot in slots if ballot != BALLOT_ZERO]


def confirm_for_all(barrier, voter, number, stuck, confirm=ReadBarrier.confirm):
    for each in barrier._rounds:
        each.confirmed_voters.update(each.live[0].voters)
    return confirm(barrier, voter, number, stuck)


def confirm_alone(votes):
    votes._confirm(votes.vote.slot)


def write_while_followers_record_nothing(cluster):
    for node in (cluster.second, cluster.third):
        cluster.replicas[node].confirmation.votes.is_follower = True
    cluster.ask()


def keep_the_vote_in_memory(votes, vote, record=ResultVotes._record):
    if not hasattr(votes, "is_follower"):
        record(votes, vote)
    votes.vote = vote


def release_everything(gate, out):
    out.extend(each.reply for each in gate.held)
    gate.discard()


BUGS = {
    "highest_report": (Proposer, "_merge_report", lambda *_: None, fail_over_with_a_slot_in_flight),
    "phase2_quorum": (Learner, "handle_accepted", decide_with_one_vote, write_and_read),
    "same_ballot": (
        Acceptor,
        "decided_by_watermark",
        trust_any_ballot,
        overrule_the_leaders_proposal,
    ),
    "barrier_covers_shared": (
        *(Agreement, "barrier_slot", property(lambda self: self.learner.decided_through)),
        write_and_read,
    ),
    "quorum_of_the_round": (ReadBarrier, "confirm", confirm_for_all, lambda c: c.read(c.first)),
    "majority_or_write_quorum": (ResultVotes, "count", confirm_alone, write_and_read),
    "recorded_endorsements": (
        ResultVotes,
        "_record",
        keep_the_vote_in_memory,
        write_while_followers_record_nothing,
    ),
    "confirm_before_release": (ResponseGate, "release", release_everything, write_and_read),
}


@pytest.mark.parametrize("rule", BUGS)
def test_bug_is_named_by_its_rule_and_the_same_schedule_conforms_without_it(rule, monkeypatch):
    owner, name, replacement, schedule = BUGS[rule]
    correct, faulty = make_active(), make_active()
    schedule(correct)
    assert correct.traces.deviation is None
    monkeypatch.setattr(owner, name, replacement)
    schedule(faulty)
    if rule == "highest_report":
        faulty.ask(RARE)
    assert faulty.traces.deviation.rule == rule
    assert f"violates `{rule}`" in faulty.traces.deviation.text


def test_quorum_arithmetic_of_the_replica_is_not_trusted(monkeypatch):
    cluster = make_active()
    monkeypatch.setattr(Quorums, "is_phase2", lambda self, nodes: bool(self.voters & nodes))
    cluster.ask()
    assert cluster.traces.deviation.rule == "phase2_quorum"


def test_replica_that_ignores_the_setting_deviates(monkeypatch):
    cluster = Cluster(is_default=True)
    for node in cluster.codes:
        cluster.deploy(node, b"a")
        cluster.wait(10)
    monkeypatch.setattr(coordinator, "ALWAYS_REASON", "")
    cluster.wait(2)
    cluster.ask()
    assert cluster.traces.deviation.rule == "confirm_before_release"


def test_replica_that_never_takes_part_deviates(monkeypatch):
    monkeypatch.setattr(coordinator.Confirmation, "_enable", lambda _: False)
    cluster = Cluster(is_default=True)
    assert cluster.ask() == done(b".")
    assert cluster.traces.deviation.rule == "confirm_before_release"


@pytest.mark.parametrize("is_default", [False, True])
def test_replica_that_misreads_the_policy_deviates(is_default, monkeypatch):
    monkeypatch.setattr(Policy, "always_confirms", False)
    cluster = Cluster(is_default=True) if is_default else make_active()
    cluster.ask()
    assert cluster.traces.deviation.rule == "confirm_before_release"


@pytest.mark.parametrize("kind", ["command", "read", "watch", "snapshot"])
def test_replica_that_takes_a_users_slot_for_a_built_in_one_deviates(kind):
    cluster = make_active()
    node = cluster.first if kind == "command" else cluster.second
    replica = cluster.replicas[node]
    replica.executor.user_machines = frozenset()
    cluster.loses_votes = True
    if kind == "watch":
        cluster.watch(node, b"")
    cluster.ask()
    if kind == "read":
        cluster.read(node, Level.SESSION)
    elif kind == "snapshot":
        cluster.kill(cluster.first), cluster.kill(cluster.third)
        cluster.send_admin(node, TakeSnapshot(1))
    assert cluster.traces.deviation.rule == "confirm_before_release"


def test_restart_just_after_an_operators_choice_stays_in_the_new_epoch():
    cluster = make_active()
    for node, code in ((cluster.second, b"b"), (cluster.third, b"c")):
        cluster.deploy(node, code)
    cluster.wait(3)
    cluster.ask(RARE)
    cluster.wait(10)
    cluster.write(cluster.plan(cluster.first).command, POLICY_MACHINE)
    while not (epoch := cluster.replicas[cluster.second].confirmation.votes.epoch):
        assert cluster.now.monotonic < 60
        if not cluster.deliver(cluster.is_connected):
            cluster.advance(0.01)
    cluster.deploy(cluster.second, b"a")
    assert cluster.replicas[cluster.second].confirmation.votes.epoch == epoch
    cluster.wait(20)
    assert cluster.ask() == done(b"a.")
    assert cluster.traces.deviation is None


def test_relation_keeps_its_indexes_current():
    relation = Relation()
    relation.change((), [(1, "a"), (1, "b"), (2, "a")])
    assert list(relation.select((0,), 1)) == [(1, "a"), (1, "b")]
    relation.change([(1, "a"), (3, "a")], [(1, "c")])
    assert list(relation.select((0,), 1)) == [(1, "b"), (1, "c")]
    assert list(relation.select((1,), "a")) == [(2, "a")]
    assert relation == {(1, "b"), (1, "c"), (2, "a")}


@pytest.mark.parametrize(
    ("shows_edits", "rule"), [(True, "lost_slots_keep_code"), (False, "same_code_same_results")]
)
def test_rival_of_a_vote_that_a_power_failure_has_lost_deviates(monkeypatch, shows_edits, rule):
    cluster = make_active(shows_edits=shows_edits)
    assert cluster.ask(RARE) == done(b"a")
    cluster.cut_power(*cluster.codes)
    monkeypatch.setattr(PowerLossGuard, "forbids", lambda *_: False)
    for node in list(cluster.codes):
        cluster.deploy(node, b"b")
    cluster.wait(20)
    assert rule in str(cluster.traces.deviation)
