"""Coverage points ("marks"): rare states that some simulation runs must reach.

An invariant describes a state that must never occur. A mark describes one that must occur
sometimes; otherwise the faults and workloads are not testing what they should. Only the marks in
``MARKS`` can be hit. The harness detects them by observation, so production code needs no
instrumentation.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mark:
    """A coverage point.

    Attributes:
        name: A short, stable description of the state.
        why: The rule that the state exercises.
        waits_for: The unimplemented feature that the state requires, or "".
        example: The name of a test that reaches the state, if random seeds reach it too rarely.
            Otherwise "".
    """

    name: str
    why: str
    waits_for: str = ""
    example: str = ""


_ROLLOUTS = "test_rollouts_reach_every_situation_around_a_version_change"
_KV = "test_etcd_workload_reaches_upgrades_outages_and_compactions"

MARKS = (
    # Phase 1.
    Mark(
        "took over with a hole",
        "a new leader must fill empty slots below a reported value with no-ops",
    ),
    Mark(
        "two ballots for one slot",
        "a new leader must adopt the value with the highest ballot among the promises",
    ),
    Mark(
        "two values for one slot",
        "adopting the value of the lower ballot would be observable",
    ),
    Mark(
        "promise marked a decided value",
        "a reported decided value takes precedence over every ballot",
    ),
    Mark(
        "promise came in parts",
        "a partial promise must not count as a complete one",
    ),
    Mark(
        "chosen value proposed again",
        "a quorum accepted the value, but its leader failed before announcing the decision",
    ),
    Mark(
        "another's value proposed again",
        "an earlier leader's value may already be chosen",
    ),
    Mark(
        "late promise arrived",
        "a promise for a ballot issued before a restart must be ignored",
    ),
    Mark(
        "campaigns duelled",
        "two nodes prepared concurrently, and one was refused before either became leader",
    ),
    # Phase 2.
    Mark("no-op was chosen", "a no-op has no timestamp and applies no command"),
    Mark("window was full", "the next slot must wait until the lowest one is decided"),
    Mark("accept was deferred", "a voter outside the quorum gets its Accepts late, or never"),
    Mark("batch waited for a busy connection", "queued submissions must not be stranded"),
    Mark(
        "leader replaced with accepts in flight",
        "the old leader's proposals may or may not be chosen",
    ),
    Mark(
        "refused leader took its lead back",
        "a leader preempted by a node that cannot lead must retry with a higher ballot",
    ),
    Mark(
        "leader gave way by itself",
        "a leader must step down if it loses its quorum or its disk hangs",
    ),
    Mark("pre-vote refused", "a node that lost contact with the leader must not depose it"),
    Mark("vote counted twice", "a duplicate vote must not count again"),
    Mark("accepted value overruled", "an acceptor replaces a value with that of a higher ballot"),
    Mark("stamp went back", "a leader's clocks are behind its predecessor's"),
    # Learning.
    Mark(
        "watermark passed over a slot",
        "a leader's watermark does not decide values accepted at another ballot",
    ),
    Mark("caught up by decided values", "a lagging node requests decided values from a peer"),
    Mark("decided above a hole", "the slot needs its own record and must not be applied yet"),
    # Disks and restarts.
    Mark(
        "recovered above a hole",
        "a node restarts with slots that it cannot know to be decided",
    ),
    Mark(
        "died between write and reply",
        "records became durable but were never acknowledged",
    ),
    Mark("torn tail was cut", "recovery must discard a torn write"),
    Mark("everyone was down", "only the state on disk survives"),
    Mark("full disk refused a vote", "a node must not vote if it cannot persist the vote"),
    Mark(
        "damaged node stayed down",
        "corruption that may hide a promise disables a voter permanently",
    ),
    Mark("no quorum was left", "clients must be notified that the outcome is unknown"),
    Mark("stranger's vote was ignored", "a node that lost its disk is a different voter"),
    # Clients.
    Mark(
        "retry answered from the session table",
        "the command is applied once but gets two responses",
    ),
    Mark("session was evicted", "a retry in an evicted session has an unknown outcome"),
    Mark("too many requests open", "the per-session request limit refuses a command"),
    Mark("submission was overloaded", "the leader's queue limit refuses a submission"),
    Mark("outcome was unknown", "a client cannot determine whether its command was applied"),
    Mark("barrier round was lost", "a leader lost its ballot while reads were pending"),
    Mark(
        "read waited for its slot", "a read reached a node that had not applied the required slot"
    ),
    Mark(
        "follower confirmed a read with the leader",
        "the response must reflect all writes completed before the read arrived",
    ),
    Mark(
        "read was answered by a state of a known age",
        "a local read must not be staler than its reported age",
    ),
    Mark("watch resumed over a reconnect", "no event may be duplicated or skipped"),
    Mark("watch was told in parts", "a transaction's events must not be lost at a batch boundary"),
    Mark(
        "old token was refused",
        "a stale fencing token must not overwrite the next holder's data",
        example="test_simulated_lock_is_never_written_behind_by_who_had_it_before",
    ),
    Mark(
        "right was missing",
        "a request must be authorized against the ACL in effect at its slot",
        example="test_simulated_clients_do_what_the_log_allows_them_and_no_more",
    ),
    # The etcd workload.
    Mark(
        "etcd request was refused before the upgrade",
        "other nodes may not know the command",
        example=_KV,
    ),
    Mark(
        "etcd request was applied after the upgrade",
        "all replicas must switch at the same slot",
        example=_KV,
    ),
    Mark("lease expired", "a lease that nobody renews must end, and not before its TTL"),
    Mark(
        "lease outlived an outage",
        "its holder could not renew it while there was no leader",
        example=_KV,
    ),
    Mark(
        "watch fell behind a compaction",
        "the watcher must be told that it has missed events",
        example=_KV,
    ),
    # Snapshots.
    Mark("snapshot outran the log", "a node needs slots that its peers have compacted"),
    Mark("caught up by a snapshot", "state, sessions and configurations are restored from a peer"),
    Mark("fetched snapshot came too late", "an outdated snapshot must not roll the state back"),
    Mark("restart from a snapshot", "recovery must not depend on the compacted log"),
    Mark(
        "fetch was resumed after a broken connection",
        "chunks from before and after the reconnect must be assembled correctly",
    ),
    Mark("fetch went on at another helper", "chunks from two peers must be assembled correctly"),
    Mark(
        "piece of another snapshot came",
        "chunks of an abandoned transfer must not enter the current one",
        example="test_pieces_of_two_snapshots_meet_and_are_kept_apart",
    ),
    Mark("accept of a compacted slot", "a compacted slot must not appear empty"),
    Mark(
        "promise had forgotten what its asker lacked",
        "a promise must not count for slots that its sender compacted",
    ),
    Mark(
        "leader caught up before it led",
        "the candidate must first fetch the slots that a promiser compacted",
    ),
    # Membership.
    Mark("configuration was changed", "a different set of voters applies from some slot onward"),
    Mark(
        "configuration changed under load",
        "adjacent slots use different quorum systems",
    ),
    Mark(
        "two changes stood in one window",
        "the first change is active for only a few slots, which its voters must decide",
        example="test_two_changes_within_one_window_govern_one_after_the_other",
    ),
    Mark("all voters were changed at once", "the old and new configurations share no voter"),
    Mark("quorums were changed", "the voters are the same, but the quorum sets differ"),
    Mark(
        "change was void",
        "of two changes based on one configuration, the later must have no effect",
    ),
    Mark(
        "change was refused",
        "the administrator must be notified, and the change must have no effect",
    ),
    Mark(
        "change was proposed again by another leader",
        "the change's outcome no longer depends on the leader that started it",
    ),
    Mark("removed node asked for votes", "a removed node must not disrupt the cluster"),
    Mark(
        "removed leader finished its own removal",
        "the leader proposes in slots in which it has no vote",
    ),
    Mark(
        "removed leader handed over", "the leader must not leave before a successor can take over"
    ),
    Mark("leader handed over", "the successor campaigns although a leader is active"),
    Mark("joined node became the leader", "the new leader never held most of the log"),
    Mark(
        "machine was wiped right after its removal",
        "an acknowledged removal must make the machine safe to wipe",
    ),
    Mark("lost node was replaced", "the cluster must not depend on the lost node's promises"),
    Mark("witness was a voter", "a witness votes without running state machines"),
    Mark("witness made the quorum", "the value would not be chosen without the witness's vote"),
    Mark(
        "witness compacted", "full voters must have snapshots of the slots that a witness compacts"
    ),
    # Corruption.
    Mark(
        "damaged node started with unknown slots",
        "corrupt slots must be reported as unknown, not as empty",
    ),
    Mark("state was lost and votes were not", "the node keeps voting and fetches a snapshot"),
    Mark(
        "promise did not count for an unknown slot",
        "the slot may hold a chosen value that no other voter reports",
    ),
    Mark("unknown slot was mended by accepting anew", "a higher ballot supersedes the lost value"),
    Mark("unknown slot was mended by its decided value", "a peer supplies the decided value"),
    Mark(
        "unknown slot was mended by a snapshot",
        "a peer supplies a snapshot that covers the slot",
        example="test_unknown_slots_that_no_peer_holds_any_more_are_mended_by_a_snapshot",
    ),
    # State machine versions, in the profile "versions".
    Mark(
        "version changed under faults",
        "leaders, snapshots and members change around the switch",
        example=_ROLLOUTS,
    ),
    Mark(
        "outdated activation was ignored",
        "a new leader derived its entry from a log that it had not yet applied",
        example=_ROLLOUTS,
    ),
    Mark(
        "member joined after a version change",
        "the member must reach the version from the log or a snapshot",
        example=_ROLLOUTS,
    ),
    Mark(
        "snapshot from before a version change was restored",
        "the new code restores the old state, and then migrates it",
        example=_ROLLOUTS,
    ),
    Mark(
        "command was refused until every member knew it",
        "nodes that know the command must refuse it too",
        example=_ROLLOUTS,
    ),
    Mark(
        "node refused code that could not run the log",
        "the node must stop before it applies anything differently",
        example=_ROLLOUTS,
    ),
    Mark(
        "snapshots differed only in an error text",
        "replicas must not take that for divergence",
        example=_ROLLOUTS,
    ),
    Mark(
        "failed migration was corrected",
        "the first corrected node must not switch the version alone",
        example=_ROLLOUTS,
    ),
    Mark(
        "all nodes restarted without a retired command",
        "a late client's command must be refused before any node reads it",
        example=_ROLLOUTS,
    ),
    Mark(
        "member joined without a retired command",
        "it needs a snapshot instead of the slots that used the command",
        example=_ROLLOUTS,
    ),
    Mark(
        "state machine was added under faults",
        "every replica and replay must start it at one slot",
        example=_ROLLOUTS,
    ),
    # Not implemented yet.
    Mark("lease held against a campaign", "no other ballot may complete phase 1", "leases"),
    Mark("lease ended while reads waited", "the reads must fall back to a read barrier", "leases"),
)
"""All marks, in report order."""

AWAITED = tuple(mark.name for mark in MARKS if not mark.waits_for)
"""Names of the reachable marks."""

EXPECTED = tuple(mark.name for mark in MARKS if not mark.waits_for and not mark.example)
"""Names of the marks that a long sweep (a run of many seeds) must reach."""


class Marks:
    """The hit count of each mark in one run."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = dict.fromkeys(AWAITED, 0)

    def hit(self, name: str) -> None:
        """Count a hit. Raises ``KeyError`` if ``name`` is not in ``AWAITED``."""
        self.counts[name] += 1


def total(counts: Iterable[Mapping[str, int]]) -> dict[str, int]:
    """Sum the counts of many runs, in report order."""
    totals = dict.fromkeys(AWAITED, 0)
    for each in counts:
        for name, count in each.items():
            totals[name] += count
    return totals


def never_hit(counts: Mapping[str, int]) -> list[str]:
    """Return the marks that a long run should have hit and did not."""
    return [name for name in EXPECTED if not counts.get(name)]
