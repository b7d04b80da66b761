"""The raise of a log that an earlier release has left below the lowest level that is served."""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_like.sim.nodes.earlier_release import act_as_earlier_release
from paxos import codec
from paxos.core.config import FEATURE, FEATURE_MIN, Change, Configuration, Member, Part
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord
from paxos.core.consensus.value import NOOP, Value
from paxos.core.events import (
    DiskFull,
    PeerConnected,
    ReadsRequested,
    ResultsSubscribed,
    WatchRequested,
)
from paxos.core.messages import (
    Accept,
    Level,
    OpenSession,
    Read,
    ReadAnswer,
    Reconfigure,
    Redirect,
    Results,
    Status,
    Submit,
    Supports,
    TakeSnapshot,
    Watch,
)
from paxos.core.serving.confirmation.coordinator import ConfirmationSetup
from paxos.core.serving.roster import ROSTER_NAME
from paxos.testing.stepped import SteppedCluster
from tests.core.serving.versioned_machines import Letters, Notes, executor_of

ALPHA = 4
OLD_BALLOT = Ballot(1, 1)
SESSION = 1


class Typed(Letters):
    """Like a typed machine, it has older rules until it gets a schema."""

    _has_old_rules = False

    def adopt(self, version, schema):
        super().adopt(version, schema)
        self._has_old_rules = not schema


def typed(known):
    return type("Typed", (Typed,), {"known": known})


def batch(*items):
    return Value(5, b"".join(codec.wrap_submission(codec.encode_submission(m)) for m in items))


def note(number, text, machine="notes"):
    return Submit(SESSION, number, 0, machine, (text,))


def founding(feature, parts=(Part.VOTER,) * 3):
    members = tuple(Member(node, 100 + node, part) for node, part in enumerate(parts, 1))
    voters = [each.voter for each in members if each.part is not Part.LEARNER]
    return Configuration(1, Quorums.majority(voters), members, feature)


class OldCluster(SteppedCluster):
    """Stopped nodes whose logs have the ``decided`` values, by default a session and a note."""

    def __init__(self, feature=5, *, code=None, decided=None, parts=(Part.VOTER,) * 3):
        self.code = code or {}
        self.earlier_release = set()
        self.notes = {}
        super().__init__(initial_configuration=founding(feature, parts), alpha=ALPHA)
        if decided is None:
            decided = [batch(OpenSession(1)), batch(note(1, b"old"))]
        for node in self.identity:
            self.stop(node)
            self.log[node] = [DecidedRecord(*each) for each in enumerate(decided, 1)]
        self.messages.clear()

    def new_notes(self, node):
        return Notes()

    def start(self, node):
        self.notes[node] = self.new_notes(node)
        others = {"typed": self.code[node]()} if self.code else {}
        self._machines = lambda: {"notes": self.notes[node], **others}
        replica = super().start(node)
        replica.activation.maintain_roster()
        if node in self.earlier_release:
            act_as_earlier_release(replica)
        for peer in [each for each in self.replicas if each != node]:
            for me, other in ((node, peer), (peer, node)):
                level = FEATURE_MIN if other in self.earlier_release else FEATURE
                self.handle(me, PeerConnected(self.identity[other], level))
        return replica

    def start_and_run(self, *nodes):
        for node in nodes:
            self.start(node)
        self.run(3.0)
        return self

    @property
    def leader(self):
        (leader,) = self.leaders()
        return leader

    def levels(self):
        return {self.configuration(node).feature for node in self.replicas}

    def wait_status(self, node):
        return self.replicas[node].status(self.now).level_raise

    def write(self, node, message):
        self.replies.clear()
        self.submit(node, 7, message)
        return self.last_reply()

    def read(self, node, machine):
        self.replies.clear()
        self.handle(node, ReadsRequested([(7, Read(1, Level.LOCAL, machine, b"", 0))]))
        return self.last_reply()

    def last_reply(self):
        self.run(0.3)
        return self.replies[-1][2]


def data_of(reply):
    return reply.results[0].data if isinstance(reply, Results) else reply.data


# --- the level ---


@pytest.mark.parametrize("feature", range(1, FEATURE_MIN))
def test_quorum_finishes_the_old_tail_and_raises_the_level_while_a_member_is_down(feature):
    cluster = OldCluster(feature)
    cluster.log[2].append(AcceptedRecord(OLD_BALLOT, 3, batch(note(2, b"chosen"))))
    cluster.log[3].append(AcceptedRecord(OLD_BALLOT, 5, batch(note(3, b"after a gap"))))
    cluster.start_and_run(2, 3)
    assert cluster.levels() == {FEATURE_MIN}
    assert data_of(cluster.write(cluster.leader, note(4, b"new"))) == b"new v1"
    cluster.start_and_run(1)
    for node in (1, 2, 3):
        assert data_of(cluster.read(node, "notes")) == b"old v1, chosen v1, after a gap v1, new v1"
        assert cluster.wait_status(node) is None
        assert not cluster.replicas[node].level_raise.is_active
        assert ROSTER_NAME in cluster.replicas[node].executor.versions.active


def test_nothing_with_a_timestamp_is_proposed_below_the_level():
    cluster = OldCluster(10)
    for node in (1, 2, 3):
        cluster.start(node)
    proposals = {}

    def record(in_flight):
        if isinstance(in_flight.message, Accept):
            proposals[in_flight.message.slot] = in_flight.message.value
        return True

    for _ in range(300):
        for node in cluster.leaders():
            if cluster.wait_status(node):
                cluster.submit(node, 7, note(2, b"early"))
        cluster.run(0.01, record)
    raised = replace(founding(FEATURE_MIN), version=2)
    assert proposals.pop(3) == Value(None, b"", Change(raised))
    assert [proposals.pop(slot) for slot in range(4, 3 + ALPHA)] == [NOOP] * (ALPHA - 1)
    assert proposals[3 + ALPHA].stamp is not None
    assert cluster.notes[1].notes == [b"old v1"]


def test_reported_membership_change_takes_effect_before_the_raise():
    cluster = OldCluster(9)
    wanted = replace(founding(10), version=2, holds_versions=True)
    for node in (1, 2):
        cluster.log[node].append(AcceptedRecord(OLD_BALLOT, 3, Value(None, b"", Change(wanted))))
    cluster.start_and_run(1, 2, 3)
    assert cluster.configuration(3) == replace(wanted, version=3, feature=FEATURE_MIN)
    assert cluster.wait_status(3) is None


def test_empty_log_with_an_old_first_slot_is_raised_and_starts_with_its_roster():
    cluster = OldCluster(1, code=dict.fromkeys((1, 2, 3), Typed), decided=[])
    cluster.start_and_run(1, 2, 3)
    active = cluster.replicas[1].executor.versions.active
    assert {name: each.entry.epoch for name, each in active.items()} == {ROSTER_NAME: 0, "typed": 0}
    assert cluster.wait_status(1) is None


def test_witness_votes_for_the_raise():
    cluster = OldCluster(parts=(Part.VOTER, Part.VOTER, Part.WITNESS)).start_and_run(1, 3)
    assert cluster.levels() == {FEATURE_MIN}
    assert (cluster.wait_status(1), cluster.wait_status(3)) == (None, None)


@pytest.mark.parametrize("deliveries", range(14))
def test_raise_continues_after_every_node_has_crashed_in_its_course(deliveries):
    cluster = OldCluster()
    for node in (1, 2, 3):
        cluster.start(node)
    while not cluster.leaders():
        cluster.advance(0.01)
        cluster.deliver()
    for _ in range(deliveries):
        cluster.deliver()
    for node in (1, 2, 3):
        cluster.stop(node)
    cluster.start_and_run(2, 3)
    assert cluster.configuration(2).version == 2
    assert data_of(cluster.read(2, "notes")) == b"old v1"


def test_full_disk_is_named_as_the_cause_and_the_raise_follows_once_it_has_space():
    cluster = OldCluster()
    for node in (1, 2):
        cluster.start(node)
        cluster.handle(node, DiskFull(True))
    cluster.run(3.0)
    for node in (1, 2):
        assert "disk is full" in cluster.wait_status(node).reason
        cluster.handle(node, DiskFull(False))
    cluster.run(3.0)
    assert data_of(cluster.read(1, "notes")) == b"old v1"


class Deviant(Notes):
    def apply(self, command, at):
        return super().apply(command.replace(b"old", b"odd"), at)


@pytest.mark.parametrize("feature", [1, 5, 10, 11])
@pytest.mark.parametrize("deviant", [1, 2, 3])
def test_majority_keeps_its_state_if_replicas_disagreed_before_the_raise(feature, deviant):
    class Disagreeing(OldCluster):
        def _confirmation_setup(self, node):
            return ConfirmationSetup(frozenset({"notes"}))

        def new_notes(self, node):
            return Deviant() if node == deviant else Notes()

    cluster = Disagreeing(feature).start_and_run(1, 2, 3)
    cluster.run(5.0)
    assert cluster.levels() == {FEATURE_MIN}
    assert data_of(cluster.write(cluster.leader, note(2, b"new"))) == b"new v1"
    for node in {1, 2, 3} - {deviant}:
        assert data_of(cluster.read(node, "notes")) == b"old v1, new v1"
    reply = cluster.read(deviant, "notes")  # it keeps results that it may have sent to clients
    assert reply.status is Status.REFUSED or reply.data == b"old v1, new v1"


# --- clients ---


def test_node_without_a_quorum_serves_nothing_and_says_why():
    cluster = OldCluster().start_and_run(1)
    cluster.handle(1, WatchRequested(7, Watch(1, "notes", b"", 0)))
    cluster.handle(1, ResultsSubscribed(7, SESSION))
    cluster.send_admin(1, Reconfigure(1, replace(founding(FEATURE), version=2)))
    assert [reply for _, _, reply in cluster.replies] == [Redirect(0)] * 3
    assert cluster.read(1, "notes") == cluster.write(1, note(2, b"early")) == Redirect(0)
    status = cluster.wait_status(1)
    assert "level 5" in status.reason
    assert "quorum" in status.reason
    assert not status.is_delegated


def test_no_snapshot_is_taken_below_the_level():
    cluster = OldCluster().start_and_run(1)
    cluster.replicas[1].snapshots.request_snapshot()
    cluster.send_admin(1, TakeSnapshot(1))
    (refusal,) = cluster.admin_responses()
    assert (refusal.status, cluster.snapshots) == (Status.REFUSED, {})
    assert f"level {FEATURE_MIN}" in refusal.text


def test_status_names_the_step_that_a_node_waits_for():
    cluster = OldCluster()
    for node in (1, 2, 3):
        cluster.start(node)
    reasons = set()
    for _ in range(300):
        cluster.advance(0.01)
        cluster.deliver()
        reasons |= {
            status.reason.rpartition(": ")[2] for status in [cluster.wait_status(1)] if status
        }
    assert len(reasons) == 3


# --- typed state machines ---


def test_first_schema_does_not_wait_for_a_member_that_is_down():
    code = {1: typed(b"ab"), 2: typed(b"abc"), 3: typed(b"a")}
    cluster = OldCluster(code=code).start_and_run(1, 2)
    assert cluster.replicas[1].executor.versions.active["typed"].entry.schema == b"ab"
    assert data_of(cluster.write(cluster.leader, note(2, b"b", "typed"))) == b"b v1"


def test_first_schema_waits_for_a_member_that_responds():
    cluster = OldCluster(code={1: typed(b"ab"), 2: typed(b"a"), 3: typed(b"a")})
    cluster.start(1), cluster.start(2)
    cluster.run(3.0, lambda in_flight: not isinstance(in_flight.message, Supports))
    leader = cluster.leader
    assert "yet to activate" in cluster.wait_status(leader).machines["typed"]
    cluster.submit(leader, 7, note(2, b"a", "typed"))
    assert cluster.replies[-1][2] == Redirect(leader)
    cluster.run(1.0)
    assert cluster.replicas[1].executor.versions.active["typed"].entry.schema == b"a"


def test_machine_without_a_common_schema_is_refused_and_holds_no_other():
    cluster = OldCluster(code={1: typed(b"a"), 2: typed(b"b"), 3: typed(b"a")})
    leader = cluster.start_and_run(1, 2).leader
    assert data_of(cluster.write(leader, note(2, b"new"))) == b"new v1"
    assert cluster.read(leader, "notes") == ReadAnswer(
        1, Status.DONE, cluster.replicas[leader].executor.applied_through, b"old v1, new v1"
    )
    refused = cluster.write(leader, note(3, b"a", "typed")).results[0]
    for reply in (refused, cluster.read(leader, "typed")):
        assert (reply.status, b"no common schema" in reply.data) == (Status.REFUSED, True)
    assert cluster.read(3 - leader, "typed") == Redirect(leader)
    assert "same code" in cluster.wait_status(leader).machines["typed"]
    cluster.stop(2)
    cluster.code[2] = typed(b"a")
    cluster.start_and_run(2, 3)
    assert data_of(cluster.write(cluster.leader, note(3, b"a", "typed"))) == b"a v1"


def test_schema_that_arrives_later_closes_its_machine_again():
    cluster = OldCluster(FEATURE, code=dict.fromkeys((1, 2, 3), Typed), decided=[])
    replica = cluster.start_and_run(1).replicas[1]
    assert not replica.level_raise.is_active
    replica.executor.versions.adopt("typed", 0)  # as when a restored cluster's snapshot arrives
    assert cluster.read(1, "typed") == Redirect(0)


# --- a leader of the previous release ---


def under_old_leader(parts=(Part.VOTER,) * 3, nodes=(1, 2)):
    cluster = OldCluster(10, parts=parts)
    cluster.earlier_release = {1, 2}
    cluster.start_and_run(*nodes)
    assert cluster.levels() == {10}
    return cluster


@pytest.mark.parametrize("is_other_down", [False, True])
def test_first_upgraded_node_takes_over_from_a_leader_that_does_not_raise(is_other_down):
    cluster = under_old_leader()
    old_leader = cluster.leader
    cluster.start(3)
    if is_other_down:
        cluster.run(0.05)
        cluster.stop(3 - old_leader)
    cluster.run(3.0)
    assert (cluster.leader, cluster.levels()) == (3, {FEATURE_MIN})


def test_node_that_cannot_lead_leaves_its_clients_to_the_old_leader():
    cluster = under_old_leader((Part.VOTER, Part.VOTER, Part.LEARNER))
    leader = cluster.leader
    cluster.start_and_run(3)
    assert (cluster.leader, cluster.levels()) == (leader, {10})
    assert cluster.wait_status(3).is_delegated
    assert cluster.read(3, "notes") == Redirect(leader)


def test_node_that_reaches_no_quorum_does_not_depose_the_old_leader():
    cluster = under_old_leader()
    ballot = cluster.replicas[cluster.leader].proposer.ballot
    cluster.start(3)
    cluster.run(5.0, lambda m: m.source != 3)
    assert cluster.replicas[3].proposer.issued < ballot


def test_executor_without_old_rules_confirms_every_configuration():
    assert executor_of(Notes()).has_confirmation(founding(FEATURE_MIN))
