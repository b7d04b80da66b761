"""Coverage points count rare states. Each is reachable without violating an invariant."""

from __future__ import annotations

import random

import pytest

from jepsen_like.sim.coverage import (
    COVERAGE_POINTS,
    REACHABLE_POINTS,
    REQUIRED_POINTS,
    CoverageCounters,
    find_missed_points,
    sum_counts,
)
from paxos.core.config import Configuration, Configurations
from paxos.core.consensus.ballot import BALLOT_ZERO, Ballot
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    Held,
    PromisedRecord,
    Recovered,
    WatermarkRecord,
)
from paxos.core.consensus.value import NOOP, Value
from paxos.core.effects import Reply
from paxos.core.events import (
    DeadlinePassed,
    DiskFull,
    PeerConnected,
    ReadsRequested,
    Received,
    Submitted,
)
from paxos.core.ids import Instant, Voter
from paxos.core.limits import Limits
from paxos.core.messages import (
    Accepted,
    Decided,
    HeartbeatAnswer,
    Level,
    Nack,
    Overloaded,
    Prepare,
    Promise,
    Read,
    ReadAnswer,
    Redirect,
    Report,
    Result,
    Results,
    Status,
)
from paxos.core.replica import Replica
from tests.jepsen_like.sim.scripted_cluster import VOTERS, ScriptedCluster

CONFIGURATIONS = Configurations(Configuration(1, Quorums.majority(VOTERS)), alpha=2)
NONMEMBER = Voter(3, 99)
ONE, TWO = Value(5, b"one"), Value(4, b"two")
LOW, MIDDLE, HIGH = Ballot(1, 1), Ballot(2, 2), Ballot(3, 1)
READ = Read(7, Level.LINEARIZABLE, "m", b"", 0)


class CoverageCluster(ScriptedCluster):
    """Three nodes in their first incarnation, with a small window and a limit of one read."""

    def __init__(self) -> None:
        super().__init__(Limits(reads_max=1), alpha=2)
        for facts in self.facts.values():
            facts.start_count, facts.up = 1, True

    @property
    def hit(self) -> list[str]:
        """What was reached so far."""
        return [name for name, count in self.checks.coverage.counts.items() if count]

    def answers(self, event: object, message: object) -> None:
        reply = Reply(1, message)  # type: ignore[arg-type]
        self.checks.on_reply(self.facts[1], event, reply)  # type: ignore[arg-type]


def make_replica(recovered: Recovered) -> Replica:
    """Return a replica that has recovered this."""
    now = Instant(0.0, 0)
    return Replica(VOTERS[0], CONFIGURATIONS, recovered, {}, random.Random(1), lambda _: (), now)


@pytest.fixture
def scene() -> CoverageCluster:
    """Return three nodes to which nothing has happened."""
    return CoverageCluster()


def test_unknown_coverage_point_is_rejected() -> None:
    marks = CoverageCounters()
    with pytest.raises(KeyError):
        marks.hit("no such mark")
    waiting = next(mark.name for mark in COVERAGE_POINTS if mark.required_feature)
    with pytest.raises(KeyError):
        marks.hit(waiting)


def test_coverage_points_have_unique_names_and_descriptions() -> None:
    names = [mark.name for mark in COVERAGE_POINTS]
    assert len(set(names)) == len(names)
    assert all(mark.rationale for mark in COVERAGE_POINTS)
    assert len(REACHABLE_POINTS) < len(COVERAGE_POINTS)


def test_coverage_is_summed_across_runs_and_unreached_points_are_listed() -> None:
    first, second = CoverageCounters(), CoverageCounters()
    first.hit(REACHABLE_POINTS[0])
    second.hit(REACHABLE_POINTS[0])
    second.hit(REACHABLE_POINTS[2])
    counts = sum_counts([first.counts, second.counts])
    assert REACHABLE_POINTS[:3] == REQUIRED_POINTS[:3]
    assert (
        counts[REACHABLE_POINTS[0]],
        counts[REACHABLE_POINTS[1]],
        counts[REACHABLE_POINTS[2]],
    ) == (2, 0, 1)
    assert find_missed_points(counts) == [REQUIRED_POINTS[1], *REQUIRED_POINTS[3:]]


def test_coverage_counts_conflicting_partial_and_late_promises(scene: CoverageCluster) -> None:
    scene.wins(LOW)
    scene.arrives(1, VOTERS[0], Promise(LOW, 0, 3, 0, 0, 0, (Report(1, LOW, ONE),)))
    scene.arrives(1, VOTERS[1], Promise(LOW, 0, None, 0, 0, 0, (Report(1, None, TWO),)))
    scene.arrives(1, NONMEMBER, Promise(LOW, 0, None, 0, 0, 0, ()))
    scene.facts[1].start_count += 1
    scene.arrives(1, VOTERS[1], Promise(LOW, 0, None, 0, 0, 0, ()))
    assert scene.hit == [
        "two ballots for one slot",
        "two values for one slot",
        "promise marked a decided value",
        "promise came in parts",
        "late promise arrived",
        "stranger's vote was ignored",
    ]


def test_coverage_counts_leader_changes(scene: CoverageCluster) -> None:
    scene.wins(LOW)
    scene.chooses(LOW, 1, ONE)
    scene.proposes(LOW, 2, ONE)
    scene.wins(MIDDLE)
    scene.writes(1, PromisedRecord(MIDDLE))
    scene.wins(HIGH)
    scene.proposes(HIGH, 1, ONE)
    scene.chooses(HIGH, 2, NOOP)
    assert scene.hit == [
        "took over with a hole",
        "chosen value proposed again",
        "no-op was chosen",
        "window was full",
        "leader replaced with accepts in flight",
        "refused leader took its lead back",
    ]


def test_coverage_counts_a_value_proposed_again_by_another_leader(scene: CoverageCluster) -> None:
    scene.wins(LOW)
    scene.proposes(LOW, 1, ONE)
    scene.wins(MIDDLE, Report(1, LOW, ONE))
    scene.proposes(MIDDLE, 1, ONE)
    assert "another's value proposed again" in scene.hit
    assert "chosen value proposed again" not in scene.hit


def test_coverage_counts_an_overwritten_accepted_value(scene: CoverageCluster) -> None:
    scene.wins(LOW)
    scene.proposes(LOW, 1, ONE)
    scene.writes(3, AcceptedRecord(LOW, 1, ONE))
    assert "accepted value overruled" not in scene.hit
    scene.wins(HIGH)
    scene.proposes(HIGH, 1, TWO)
    scene.writes(3, AcceptedRecord(HIGH, 1, TWO))
    assert "accepted value overruled" in scene.hit


def test_coverage_counts_dueling_candidates(scene: CoverageCluster) -> None:
    scene.leaves(3, Nack(LOW, MIDDLE, BALLOT_ZERO, 0))
    assert scene.hit == ["campaigns duelled"]
    scene.wins(MIDDLE)
    scene.proposes(MIDDLE, 1, ONE)
    scene.leaves(3, Nack(LOW, MIDDLE, BALLOT_ZERO, 0))
    assert scene.checks.coverage.counts["campaigns duelled"] == 1


def test_coverage_counts_log_gaps_and_decreasing_timestamps(scene: CoverageCluster) -> None:
    scene.wins(LOW)
    scene.chooses(LOW, 1, ONE)
    scene.chooses(LOW, 2, TWO)
    assert "stamp went back" in scene.hit
    scene.writes(3, AcceptedRecord(LOW, 1, ONE), WatermarkRecord(MIDDLE, 1))
    assert "watermark passed over a slot" in scene.hit
    scene.writes(3, DecidedRecord(2, TWO))
    assert "decided above a hole" in scene.hit


def test_coverage_counts_crashes(scene: CoverageCluster) -> None:
    record = PromisedRecord(LOW)
    scene.checks.on_staged(scene.facts[1], (record,), scene.replica)
    scene.checks.on_crash(scene.facts[1], (record,))
    assert scene.hit == ["died between write and reply"]
    scene.checks.on_crash(scene.facts[2], ())
    scene.checks.on_crash(scene.facts[3], ())
    assert "everyone was down" in scene.hit


def test_coverage_counts_a_vote_refused_on_a_full_disk(scene: CoverageCluster) -> None:
    facts = scene.facts[1]
    scene.checks.before_event(facts, DiskFull(True), scene.replica)
    scene.checks.after_event(facts, Received(VOTERS[1], Prepare(MIDDLE, 0)), scene.replica)
    assert scene.hit == ["full disk refused a vote"]


def test_coverage_counts_a_leader_that_steps_down(scene: CoverageCluster) -> None:
    facts = scene.facts[1]
    facts.was_leader = True
    scene.checks.after_event(facts, DeadlinePassed(), scene.replica)
    assert scene.hit == ["leader gave way by itself"]


def test_coverage_counts_catch_up_from_the_log(scene: CoverageCluster) -> None:
    scene.arrives(1, VOTERS[1], Decided(2, (ONE,), 2))
    assert scene.hit == []
    scene.arrives(1, VOTERS[1], Decided(1, (ONE,), 1))
    assert scene.hit == ["caught up by decided values"]


def test_coverage_counts_retries_evictions_and_overload(scene: CoverageCluster) -> None:
    event = Submitted([])
    scene.facts[1].applied_through = 5
    results = (
        Result(1, Status.DONE, 6, b""),
        Result(2, Status.DONE, 5, b""),
        Result(3, Status.EXPIRED, 6, b""),
        Result(4, Status.REFUSED, 6, b""),
    )
    scene.answers(event, Results(1, results))
    scene.answers(event, Overloaded(1, 1, 0, ""))
    assert scene.hit == [
        "retry answered from the session table",
        "session was evicted",
        "too many requests open",
        "submission was overloaded",
    ]


def test_coverage_counts_reads_redirected_after_losing_leadership(scene: CoverageCluster) -> None:
    asked = ReadsRequested([(1, READ)])
    scene.checks.before_event(scene.facts[1], asked, scene.replica)
    scene.answers(asked, Redirect(2))
    assert scene.hit == []
    scene.checks.before_event(scene.facts[1], asked, scene.replica)
    scene.answers(PeerConnected(VOTERS[1]), Redirect(2))
    assert scene.hit == ["barrier round was lost"]


def is_confirmed(scene: CoverageCluster, number: int) -> None:
    scene.confirms(HeartbeatAnswer(number, BALLOT_ZERO, BALLOT_ZERO, True, 0, 0))


def test_coverage_counts_reads_that_waited_for_their_slot(scene: CoverageCluster) -> None:
    asked = ReadsRequested([(1, READ)])
    scene.checks.before_event(scene.facts[1], asked, scene.replica)
    is_confirmed(scene, 1)
    scene.answers(asked, ReadAnswer(READ.number, Status.DONE, 1, b""))
    assert scene.hit == []
    scene.checks.before_event(scene.facts[1], asked, scene.replica)
    is_confirmed(scene, 2)
    scene.answers(PeerConnected(VOTERS[1]), ReadAnswer(READ.number, Status.DONE, 1, b""))
    assert scene.hit == ["read waited for its slot"]


def test_coverage_counts_duplicate_votes(scene: CoverageCluster) -> None:
    scene.replica.proposer.ballot = LOW
    scene.replica.learner.count_at(LOW)
    scene.replica.learner.open(1, ONE)
    vote = Accepted(LOW, 1, 0)
    scene.arrives(1, VOTERS[1], vote)
    assert scene.hit == []
    scene.replica.learner.handle_accepted(VOTERS[1], vote)
    scene.arrives(1, VOTERS[1], vote)
    assert scene.hit == ["vote counted twice"]


def test_coverage_counts_refused_pre_votes(scene: CoverageCluster) -> None:
    answer = HeartbeatAnswer(1, MIDDLE, MIDDLE, True, 0, 0)
    scene.arrives(1, VOTERS[2], answer)
    assert scene.hit == []
    scene.replica.elector.is_campaign_due = True
    scene.arrives(1, VOTERS[2], answer)
    assert scene.hit == ["pre-vote refused"]


def test_coverage_counts_recovery_with_a_log_gap(scene: CoverageCluster) -> None:
    held = {2: Held(LOW, ONE, False)}
    scene.checks.on_start(scene.facts[1], make_replica(Recovered(LOW, LOW, held)))
    assert scene.hit == ["recovered above a hole"]


def test_coverage_counts_a_torn_log_tail(scene: CoverageCluster) -> None:
    scene.checks.on_disk_loaded(scene.facts[1], (), True, Recovered())
    assert scene.hit == ["torn tail was cut"]


def test_coverage_counts_unknown_outcomes_and_resumed_watches(scene: CoverageCluster) -> None:
    scene.checks.histories.record_unknown_outcome()
    scene.checks.histories.record_watch_resume()
    assert scene.hit == ["outcome was unknown", "watch resumed over a reconnect"]
