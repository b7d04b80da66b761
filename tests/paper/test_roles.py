"""``paxos.roles``, used as the manual describes: with encoded records and messages, and a timer."""

from __future__ import annotations

from random import Random

import pytest

from paxos import roles
from paxos.core.messages import CatchUp
from paxos.roles import Acceptor, Learner, NotLeader, Persist, Proposer

IDS = (1, 2, 3)


class Cluster:
    """Nodes whose writes become durable at ``sync``, and a network that the test controls."""

    def __init__(self, acceptors=IDS, learners=IDS):
        self.acceptor_ids, self.learner_ids = acceptors, learners
        self.disks = {node: [] for node in (*acceptors, *learners)}
        self.unsynced, self.acceptors, self.learners, self.proposers = {}, {}, {}, {}
        self.network = []
        for node in self.disks:
            self.restart(node)

    def restart(self, node):
        records = list(map(roles.decode_record, self.disks[node]))
        self.unsynced[node] = []
        if node in self.acceptor_ids:
            self.acceptors[node] = Acceptor(records=records)
        if node in self.learner_ids:
            self.learners[node] = Learner(
                node=node, acceptors=self.acceptor_ids, learners=self.learner_ids, records=records
            )
            self.proposers[node] = Proposer(learner=self.learners[node], records=records)

    def perform(self, node, effects):
        for effect in effects:
            if isinstance(effect, Persist):
                self.unsynced[node].append(effect)
            else:
                self.network.append((node, effect.to, roles.encode(effect.message)))

    def sync(self, node):
        writes, self.unsynced[node] = self.unsynced[node], []
        for write in writes:
            self.disks[node] += map(roles.encode_record, write.records)
            self.perform(node, write.then)

    def deliver(self, sender, to, data):
        assert len(data) < 3 * 2**20
        for table in (self.acceptors, self.learners, self.proposers):
            if to in table:
                self.perform(to, table[to].handle(sender=sender, message=roles.decode_peer(data)))

    def settle(self, lost=()):
        """Deliver everything, except to the nodes in ``lost``."""
        while self.network or any(self.unsynced.values()):
            for node in self.disks:
                self.sync(node)
            messages, self.network = self.network, []
            for sender, to, data in messages:
                if to not in lost:
                    self.deliver(sender, to, data)

    def tick(self, node):
        self.perform(node, self.proposers[node].resend() + self.learners[node].catch_up())

    def campaign(self, node, lost=()):
        self.perform(node, self.proposers[node].campaign())
        self.settle(lost)

    def propose(self, node, *values, lost=()):
        for value in values:
            self.perform(node, self.proposers[node].propose(value=value))
        self.settle(lost)


def test_pipelined_values_get_one_slot_each_and_survive_a_restart():
    cluster, values = Cluster(), [b"%d" % number for number in range(100)]
    cluster.campaign(1)
    cluster.propose(1, *values)
    assert cluster.proposers[1].resend() == []
    for node in IDS:
        cluster.restart(node)
        assert cluster.learners[node].read() == dict(enumerate(values, 1))
    assert cluster.learners[1].read(after=99) == {100: b"99"}


def test_new_leader_recovers_an_accepted_value_and_fills_the_gap_before_it():
    cluster = Cluster()
    cluster.campaign(1)
    cluster.propose(1, b"lost", lost=IDS)
    cluster.propose(1, b"kept", lost=(1, 3))
    cluster.restart(2)
    cluster.campaign(3, lost=[1])
    cluster.propose(3, b"new", lost=[1])
    assert cluster.learners[2].read() == {2: b"kept", 3: b"new"}


def test_resend_recovers_from_lost_messages_in_both_phases():
    cluster = Cluster()
    cluster.campaign(1, lost=IDS)
    cluster.tick(1)
    cluster.settle()
    cluster.propose(1, b"a", lost=IDS)
    cluster.tick(1)
    cluster.settle()
    assert cluster.learners[3].read() == {1: b"a"}


@pytest.mark.parametrize("size", [1, 2**21])
def test_one_call_of_the_timer_repairs_each_loss_whatever_its_size(size):
    cluster, value = Cluster(), bytes(size)
    cluster.campaign(1)
    for slot in (1, 2, 3):
        cluster.propose(1, value, lost=(2, 3))
        cluster.tick(1)
        cluster.settle(lost=[3])
        assert cluster.learners[2].decided_through == slot
        cluster.tick(3)
        cluster.settle(lost=[3])  # the answers
        cluster.tick(3)
        cluster.settle()
        assert cluster.learners[3].decided_through == slot
    cluster.propose(1, value, value, lost=[3])
    cluster.campaign(3, lost=[3])  # the promises
    cluster.perform(3, cluster.proposers[3].resend())
    cluster.settle()
    assert cluster.learners[3].decided_through == 5


def test_largest_node_id_survives_the_network_and_a_restart():
    ids = (1, 2, 2**63 - 1)
    cluster = Cluster(ids, ids)
    cluster.campaign(ids[2])
    cluster.propose(ids[2], b"a")
    cluster.restart(ids[2])
    assert cluster.learners[ids[2]].read() == {1: b"a"}


def test_ballot_is_not_sent_before_it_is_durable_or_reused_after_a_restart():
    cluster = Cluster()
    first = cluster.proposers[1].campaign()
    cluster.perform(1, first + cluster.proposers[1].resend())
    assert cluster.network == []
    cluster.settle(lost=IDS)
    cluster.restart(1)
    (second,) = cluster.proposers[1].campaign()
    assert second.then[0].message.ballot > first[0].then[0].message.ballot


@pytest.mark.parametrize("recover", [Cluster.tick, Cluster.campaign])
def test_node_that_missed_large_values_gets_them_in_several_messages(recover):
    cluster, values = Cluster(), [bytes([number]) * 2**21 for number in range(3)]
    cluster.campaign(1)
    cluster.propose(1, *values, lost=[3])
    recover(cluster, 3)
    cluster.settle()
    assert list(cluster.learners[3].read().values()) == values


def test_propose_on_a_node_that_does_not_lead_says_why():
    cluster = Cluster()
    with pytest.raises(NotLeader, match=r"has not campaigned.*campaign\(\)"):
        cluster.propose(1, b"a")
    cluster.campaign(1, lost=(2, 3))
    with pytest.raises(NotLeader, match="1 of the 2 promises"):
        cluster.propose(1, b"a")
    cluster.campaign(3)
    with pytest.raises(NotLeader, match="node 3 has preempted"):
        cluster.propose(1, b"a")


def test_follower_names_the_leader_instead_of_deposing_it():
    cluster = Cluster()
    cluster.campaign(3)
    with pytest.raises(NotLeader, match="node 3 may lead"):
        cluster.propose(1, b"a")


def test_wrong_sender_is_refused():
    cluster = Cluster()
    cluster.perform(2, cluster.proposers[1].campaign())
    with pytest.raises(ValueError, match="node 1 sent this Prepare, but sender is 2"):
        cluster.settle()


@pytest.mark.parametrize(("node", "acceptors"), [(2, IDS), (1, (1,)), (1, (1, 2, 3, 4, 5))])
def test_restart_with_another_identity_is_refused(node, acceptors):
    cluster = Cluster()
    cluster.campaign(1)
    cluster.propose(1, b"a")
    records = list(map(roles.decode_record, cluster.disks[1]))
    with pytest.raises(ValueError, match=r"belong to node 1 with the acceptors \[1, 2, 3\]"):
        Learner(node=node, acceptors=acceptors, records=records)
    assert Learner(node=1, acceptors=(3, 2, 1), records=records).read() == {1: b"a"}


def test_replaced_leader_that_only_learns_another_value_steps_down():
    cluster = Cluster()
    cluster.campaign(1)
    cluster.campaign(3, lost=[1])
    cluster.propose(3, b"new", lost=[1])
    cluster.tick(1)
    cluster.settle()
    cluster.propose(1, b"stale", lost=IDS)
    assert cluster.proposers[1].resend() == []
    with pytest.raises(NotLeader, match="another node has preempted"):
        cluster.propose(1, b"a")


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda _: Acceptor(records=iter([])), TypeError, "must be a list"),
        (lambda _: Acceptor(records=[b"x"]), TypeError, "decode_record"),
        (lambda _: Learner(node=0, acceptors=IDS, records=[]), ValueError, "from 1, not 0"),
        (lambda _: Learner(node=True, acceptors=IDS, records=[]), ValueError, "not True"),
        (lambda _: Learner(node=2**63, acceptors=IDS, records=[]), ValueError, "below 2"),
        (lambda _: Learner(node=1, acceptors=[1, 2**64], records=[]), ValueError, "below 2"),
        (lambda _: Learner(node=1, acceptors=IDS, learners=[2**63], records=[]), ValueError, "63"),
        (lambda c: c.deliver(2**63, 1, roles.encode(CatchUp(0))), ValueError, "below 2"),
        (lambda c: Proposer(learner=c.learners[1], records=[]), ValueError, "has a proposer"),
        (lambda c: c.acceptors[1].handle(sender=2, message=b"x"), TypeError, "decode_peer"),
        (lambda _: Learner(node=1, acceptors=(1, 2, 2), records=[]), ValueError, "repeat an ID"),
        (lambda c: roles.encode(c.learners[1].catch_up()[0]), TypeError, "pass Send.message"),
        (lambda c: roles.encode_record(*c.proposers[1].campaign()), TypeError, "Persist.records"),
        (lambda c: c.propose(1, "text"), TypeError, "must be bytes"),
        (lambda c: c.propose(1, b""), ValueError, "not 0"),
        (lambda c: c.propose(1, bytes(2**21 + 1)), ValueError, "not 2097153"),
    ],
)
def test_invalid_argument_is_refused_with_its_cause(call, error, text):
    with pytest.raises(error, match=text):
        call(Cluster())


def run_random_schedule(rng, cluster):
    """Lose, repeat and reorder messages, and crash nodes. Return every decision that was read."""
    decided = {}
    for step in range(1500):
        node, sample = rng.choice(cluster.learner_ids), rng.random()
        proposer, learner = cluster.proposers[node], cluster.learners[node]
        if sample < 0.7 and cluster.network:
            message = cluster.network.pop(rng.randrange(len(cluster.network)))
            cluster.network += [message] * (rng.random() < 0.1)
            if rng.random() < 0.8:
                cluster.deliver(*message)
        elif sample < 0.87:
            cluster.sync(rng.choice(list(cluster.disks)))
        elif sample < 0.94 and proposer.is_leader:
            cluster.perform(node, proposer.propose(value=b"%d" % step))
        elif sample < 0.975:
            cluster.tick(node)
        elif sample < 0.99:
            cluster.perform(node, proposer.campaign())
        else:
            cluster.restart(rng.choice(list(cluster.disks)))
        log = learner.read()
        for slot in range(1, learner.decided_through + 1):
            assert decided.setdefault(slot, log.get(slot)) == log.get(slot)
    return {slot: value for slot, value in decided.items() if value}


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("learners", [IDS, (4, 5)], ids=["together", "apart"])
def test_learners_agree_under_random_faults_and_then_make_progress(learners, first_seed):
    decisions = 0
    for seed in range(first_seed, first_seed + 50):
        cluster, leader = Cluster(learners=learners), learners[0]
        decided = run_random_schedule(Random(seed), cluster)
        decisions += len(decided)
        cluster.settle()
        for _ in range(2):  # the first campaign may only discover the highest ballot
            cluster.campaign(leader)
        cluster.propose(leader, b"last")
        for node in learners:
            cluster.tick(node)
            cluster.settle()
            log = cluster.learners[node].read()
            assert decided.items() <= log.items(), seed
            assert log[max(log)] == b"last", seed
    assert decisions > 100
