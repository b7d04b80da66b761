"""Coverage points ("marks"): rare states that some simulation runs must reach.

An invariant describes a state that must never occur. A mark describes one that must occur
sometimes; otherwise the faults and workloads are not testing what they should. Only the marks in
``COVERAGE_POINTS`` can be hit. The harness detects them by observation, so production code needs no
instrumentation.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CoveragePoint:
    """A coverage point.

    Attributes:
        name: A short, stable description of the state.
        rationale: The rule that the state exercises.
        required_feature: The unimplemented feature that the state requires, or "".
        example_test: The name of a test that reaches the state, if random seeds reach it too
            rarely. Otherwise "".
    """

    name: str
    rationale: str
    required_feature: str = ""
    example_test: str = ""


_ROLLOUT_TEST_NAME = "test_rollouts_reach_every_version_change_coverage_point"
_RAISE_TEST_NAME = "test_upgrades_of_an_earlier_release_reach_every_step_of_the_raise"
_ETCD_TEST_NAME = "test_etcd_workload_covers_upgrades_outages_and_compactions"

COVERAGE_POINTS = (
    # Phase 1.
    CoveragePoint(
        "took over with a hole",
        "a new leader must fill empty slots below a reported value with no-ops",
    ),
    CoveragePoint(
        "two ballots for one slot",
        "a new leader must adopt the value with the highest ballot among the promises",
    ),
    CoveragePoint(
        "two values for one slot", "adopting the value of the lower ballot would be observable"
    ),
    CoveragePoint(
        "promise marked a decided value",
        "a reported decided value takes precedence over every ballot",
    ),
    CoveragePoint("promise came in parts", "a partial promise must not count as a complete one"),
    CoveragePoint(
        "chosen value proposed again",
        "a quorum accepted the value, but its leader failed before announcing the decision",
    ),
    CoveragePoint(
        "another's value proposed again", "an earlier leader's value may already be chosen"
    ),
    CoveragePoint(
        "late promise arrived", "a promise for a ballot issued before a restart must be ignored"
    ),
    CoveragePoint(
        "campaigns duelled",
        "two nodes prepared concurrently, and one was refused before either became leader",
    ),
    # Phase 2.
    CoveragePoint("no-op was chosen", "a no-op has no timestamp and applies no command"),
    CoveragePoint("window was full", "the next slot must wait until the lowest one is decided"),
    CoveragePoint(
        "accept was deferred", "a voter outside the quorum gets its Accepts late, or never"
    ),
    CoveragePoint("watermark was postponed", "a follower without clients learns decisions late"),
    CoveragePoint("batch waited for a busy connection", "queued submissions must not be stranded"),
    CoveragePoint(
        "leader replaced with accepts in flight",
        "the old leader's proposals may or may not be chosen",
    ),
    CoveragePoint(
        "refused leader took its lead back",
        "a leader preempted by a node that cannot lead must retry with a higher ballot",
    ),
    CoveragePoint(
        "leader gave way by itself",
        "a leader must step down if it loses its quorum or its disk hangs",
    ),
    CoveragePoint(
        "pre-vote refused", "a node that lost contact with the leader must not depose it"
    ),
    CoveragePoint("vote counted twice", "a duplicate vote must not count again"),
    CoveragePoint(
        "accepted value overruled", "an acceptor replaces a value with that of a higher ballot"
    ),
    CoveragePoint("stamp went back", "a leader's clocks are behind its predecessor's"),
    # Learning.
    CoveragePoint(
        "watermark passed over a slot",
        "a leader's watermark does not decide values accepted at another ballot",
    ),
    CoveragePoint(
        "caught up by decided values", "a lagging node requests decided values from a peer"
    ),
    CoveragePoint(
        "catch-up had several frames of several values",
        "each frame must begin at the slot after the previous frame's last value",
    ),
    CoveragePoint(
        "decided above a hole", "the slot needs its own record and must not be applied yet"
    ),
    CoveragePoint(
        "vote overtook its accept",
        "on unequal links, a follower gets another follower's vote before it has the value",
    ),
    # Disks and restarts.
    CoveragePoint(
        "recovered above a hole", "a node restarts with slots that it cannot know to be decided"
    ),
    CoveragePoint(
        "died between write and reply", "records became durable but were never acknowledged"
    ),
    CoveragePoint("torn tail was cut", "recovery must discard a torn write"),
    CoveragePoint("everyone was down", "only the state on disk survives"),
    CoveragePoint("full disk refused a vote", "a node must not vote if it cannot persist the vote"),
    CoveragePoint(
        "damaged node stayed down",
        "corruption that may hide a promise disables a voter permanently",
    ),
    CoveragePoint("no quorum was left", "clients must be notified that the outcome is unknown"),
    CoveragePoint("stranger's vote was ignored", "a node that lost its disk is a different voter"),
    # Clients.
    CoveragePoint(
        "retry answered from the session table",
        "the command is applied once but gets two responses",
    ),
    CoveragePoint("session was evicted", "a retry in an evicted session has an unknown outcome"),
    CoveragePoint("too many requests open", "the per-session request limit refuses a command"),
    CoveragePoint("submission was overloaded", "the leader's queue limit refuses a submission"),
    CoveragePoint(
        "outcome was unknown", "a client cannot determine whether its command was applied"
    ),
    CoveragePoint("barrier round was lost", "a leader lost its ballot while reads were pending"),
    CoveragePoint(
        "read waited for its slot", "a read reached a node that had not applied the required slot"
    ),
    CoveragePoint(
        "follower confirmed a read with the leader",
        "the response must reflect all writes completed before the read arrived",
    ),
    CoveragePoint(
        "follower knew a decision before the leader",
        "a read barrier must cover the slots that the leader does not know are decided",
    ),
    CoveragePoint(
        "unsubscribed replica needed a shared slot",
        "a replica that only reads must wait for a slot that another follower learned first",
    ),
    CoveragePoint(
        "barrier skipped a stuck slot",
        "reads must continue if full disks keep a slot in flight from being chosen",
    ),
    CoveragePoint(
        "follower had applied a stuck slot",
        "a barrier must not skip a chosen slot, although full disks keep it from the leader",
    ),
    CoveragePoint(
        "barrier slot decreased",
        "a follower's read must stop waiting for a slot that was lost or skipped",
    ),
    CoveragePoint(
        "read was answered by a state of a known age",
        "a local read must not be staler than its reported age",
    ),
    CoveragePoint("watch resumed over a reconnect", "no event may be duplicated or skipped"),
    CoveragePoint(
        "watch was told in parts", "a transaction's events must not be lost at a batch boundary"
    ),
    CoveragePoint(
        "old token was refused",
        "a stale fencing token must not overwrite the next holder's data",
        example_test="test_writes_of_former_lock_holders_are_fenced",
    ),
    CoveragePoint(
        "right was missing",
        "a request must be authorized against the ACL in effect at its slot",
        example_test="test_simulated_clients_get_exactly_their_granted_permissions",
    ),
    # The raise of an old feature level.
    CoveragePoint(
        "earlier release left undecided slots",
        "only phase 1 can tell which were chosen, and they keep their old rules",
        example_test=_RAISE_TEST_NAME,
    ),
    CoveragePoint(
        "leader crashed during the raise",
        "its successor must continue from whatever was accepted",
        example_test=_RAISE_TEST_NAME,
    ),
    CoveragePoint(
        "node took over from an earlier release",
        "that leader would never raise the level",
        example_test=_RAISE_TEST_NAME,
    ),
    # The etcd workload.
    CoveragePoint(
        "etcd request was refused before the upgrade",
        "other nodes may not know the command",
        example_test=_ETCD_TEST_NAME,
    ),
    CoveragePoint(
        "etcd request was applied after the upgrade",
        "all replicas must switch at the same slot",
        example_test=_ETCD_TEST_NAME,
    ),
    CoveragePoint("lease expired", "a lease that nobody renews must end, and not before its TTL"),
    CoveragePoint(
        "lease outlived an outage",
        "its holder could not renew it while there was no leader",
        example_test=_ETCD_TEST_NAME,
    ),
    CoveragePoint(
        "watch fell behind a compaction",
        "the watcher must be told that it has missed events",
        example_test=_ETCD_TEST_NAME,
    ),
    # Snapshots.
    CoveragePoint("snapshot outran the log", "a node needs slots that its peers have compacted"),
    CoveragePoint(
        "caught up by a snapshot", "state, sessions and configurations are restored from a peer"
    ),
    CoveragePoint(
        "fetched snapshot came too late", "an outdated snapshot must not roll the state back"
    ),
    CoveragePoint("restart from a snapshot", "recovery must not depend on the compacted log"),
    CoveragePoint(
        "fetch was resumed after a broken connection",
        "chunks from before and after the reconnect must be assembled correctly",
    ),
    CoveragePoint(
        "fetch went on at another helper", "chunks from two peers must be assembled correctly"
    ),
    CoveragePoint(
        "piece of another snapshot came",
        "chunks of an abandoned transfer must not enter the current one",
        example_test="test_chunks_of_different_snapshots_are_not_mixed",
    ),
    CoveragePoint("accept of a compacted slot", "a compacted slot must not appear empty"),
    CoveragePoint(
        "promise had forgotten what its asker lacked",
        "a promise must not count for slots that its sender compacted",
    ),
    CoveragePoint(
        "leader caught up before it led",
        "the candidate must first fetch the slots that a promiser compacted",
    ),
    # Membership.
    CoveragePoint(
        "configuration was changed", "a different set of voters applies from some slot onward"
    ),
    CoveragePoint(
        "configuration changed under load", "adjacent slots use different quorum systems"
    ),
    CoveragePoint(
        "leader caught up past a change in a barrier round",
        "the new voters must not confirm a round that began under the old ones",
    ),
    CoveragePoint(
        "replica served a read while its role changed",
        "its barrier needs a quorum of the old voters and of the new ones",
    ),
    CoveragePoint("learner served a read", "its request for a barrier counts toward no quorum"),
    CoveragePoint(
        "two changes stood in one window",
        "the first change is active for only a few slots, which its voters must decide",
        example_test="test_two_changes_within_one_window_take_effect_in_order",
    ),
    CoveragePoint(
        "all voters were changed at once", "the old and new configurations share no voter"
    ),
    CoveragePoint("quorums were changed", "the voters are the same, but the quorum sets differ"),
    CoveragePoint(
        "change was void",
        "of two changes based on one configuration, the later must have no effect",
    ),
    CoveragePoint(
        "change was refused",
        "the administrator must be notified, and the change must have no effect",
    ),
    CoveragePoint(
        "change was proposed again by another leader",
        "the change's outcome no longer depends on the leader that started it",
    ),
    CoveragePoint("removed node asked for votes", "a removed node must not disrupt the cluster"),
    CoveragePoint(
        "removed leader finished its own removal",
        "the leader proposes in slots in which it has no vote",
    ),
    CoveragePoint(
        "removed leader handed over", "the leader must not leave before a successor can take over"
    ),
    CoveragePoint("leader handed over", "the successor campaigns although a leader is active"),
    CoveragePoint("joined node became the leader", "the new leader never held most of the log"),
    CoveragePoint(
        "machine was wiped right after its removal",
        "an acknowledged removal must make the machine safe to wipe",
    ),
    CoveragePoint(
        "lost node was replaced", "the cluster must not depend on the lost node's promises"
    ),
    CoveragePoint("witness was a voter", "a witness votes without running state machines"),
    CoveragePoint(
        "witness made the quorum", "the value would not be chosen without the witness's vote"
    ),
    CoveragePoint(
        "witness compacted", "full voters must have snapshots of the slots that a witness compacts"
    ),
    # Corruption.
    CoveragePoint(
        "damaged node started with unknown slots",
        "corrupt slots must be reported as unknown, not as empty",
    ),
    CoveragePoint(
        "state was lost and votes were not", "the node keeps voting and fetches a snapshot"
    ),
    CoveragePoint(
        "promise did not count for an unknown slot",
        "the slot may hold a chosen value that no other voter reports",
    ),
    CoveragePoint(
        "unknown slot was mended by accepting anew", "a higher ballot supersedes the lost value"
    ),
    CoveragePoint(
        "unknown slot was mended by its decided value", "a peer supplies the decided value"
    ),
    CoveragePoint(
        "unknown slot was mended by a snapshot",
        "a peer supplies a snapshot that covers the slot",
        example_test="test_corrupt_slots_compacted_on_all_peers_are_repaired_by_a_snapshot",
    ),
    # Slow user code and links.
    CoveragePoint(
        "standby announced a busy node", "its messages must be as valid as the event loop's"
    ),
    CoveragePoint(
        "slots waited for user code", "a node must not serve or report state that it lacks"
    ),
    CoveragePoint("slow query was interrupted", "it must run again, and get one response"),
    CoveragePoint(
        "background job ran on a copy", "its result belongs to the slot at which it was copied"
    ),
    CoveragePoint("background job was canceled", "its result must not be sent"),
    CoveragePoint(
        "frame was in transit at a heartbeat", "its sender is alive, although no heartbeat arrives"
    ),
    # Confirmation of results.
    CoveragePoint(
        "response waited for confirmation", "it must still be correct, and leave eventually"
    ),
    CoveragePoint(
        "confirmation was inactive between deployments",
        "the next restart or membership change must activate it again",
    ),
    # State machine versions, in the profile "versions".
    CoveragePoint(
        "version changed under faults",
        "leaders, snapshots and members change around the switch",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "outdated activation was ignored",
        "a new leader derived its entry from a log that it had not yet applied",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "member joined after a version change",
        "the member must reach the version from the log or a snapshot",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "snapshot from before a version change was restored",
        "the new code restores the old state, and then migrates it",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "command was refused until every member knew it",
        "nodes that know the command must refuse it too",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "node refused code that could not run the log",
        "the node must stop before it applies anything differently",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "snapshots differed only in an error text",
        "replicas must not take that for divergence",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "failed migration was corrected",
        "the first corrected node must not switch the version alone",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "all nodes restarted without a retired command",
        "a late client's command must be refused before any node reads it",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "member joined without a retired command",
        "it needs a snapshot instead of the slots that used the command",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    CoveragePoint(
        "state machine was added under faults",
        "every replica and replay must start it at one slot",
        example_test=_ROLLOUT_TEST_NAME,
    ),
    # Not implemented yet.
    CoveragePoint(
        "lease held against a campaign", "no other ballot may complete phase 1", "leases"
    ),
    CoveragePoint(
        "lease ended while reads waited", "the reads must fall back to a read barrier", "leases"
    ),
)
"""All marks, in report order."""

REACHABLE_POINTS = tuple(point.name for point in COVERAGE_POINTS if not point.required_feature)
"""Names of the reachable marks."""

REQUIRED_POINTS = tuple(
    point.name for point in COVERAGE_POINTS if not point.required_feature and not point.example_test
)
"""Names of the marks that a long sweep (a run of many seeds) must reach."""


class CoverageCounters:
    """The hit count of each mark in one run."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = dict.fromkeys(REACHABLE_POINTS, 0)

    def hit(self, name: str) -> None:
        """Count a hit. Raises ``KeyError`` if ``name`` is not in ``REACHABLE_POINTS``."""
        self.counts[name] += 1


def sum_counts(counts: Iterable[Mapping[str, int]]) -> dict[str, int]:
    """Sum the counts of many runs, in report order."""
    totals = dict.fromkeys(REACHABLE_POINTS, 0)
    for each in counts:
        for name, count in each.items():
            totals[name] += count
    return totals


def find_missed_points(counts: Mapping[str, int]) -> list[str]:
    """Return the marks that a long run should have hit and did not."""
    return [name for name in REQUIRED_POINTS if not counts.get(name)]
