"""Invariants 3, 5 and 8: unique ballots, phase 1 quorums, and proposals without gaps.

The checker counts promises itself, as sets of voters, from the messages that reach a proposer.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.violation import require
from paxos.core.config import Configuration
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.learner import Learner
from paxos.core.ids import NodeId, Slot, Voter
from paxos.core.messages import Accept, Prepare, Promise, Report

if TYPE_CHECKING:
    from jepsen_like.sim.invariants.timeline import ConfigurationTimeline


@dataclass(slots=True)
class _PromiseParts:
    """One voter's promise for one ballot: the parts received and the slots they omit."""

    parts: dict[Slot, Slot | None] = field(default_factory=dict)  # above -> through
    compacted_through: Slot = 0
    unknown: tuple[tuple[Slot, Slot], ...] = ()

    def add_part(self, above: Slot, through: Slot | None) -> None:
        """Record one part of the promise. A shorter duplicate of a part changes nothing."""
        before = self.parts.get(above, above)
        if before is not None:
            self.parts[above] = None if through is None else max(before, through)

    def covers(self, decided_through: Slot) -> bool:
        """Return whether the promise covers every slot above ``decided_through``."""
        at = max(decided_through, 0)
        if self.compacted_through > at:
            return False
        while True:
            ends = [t for above, t in self.parts.items() if above <= at and (t is None or t > at)]
            if not ends:
                return False
            if None in ends:
                return True
            at = max(through for through in ends if through is not None)

    def is_reported_corrupt(self, slot: Slot) -> bool:
        """Return whether the voter reported ``slot`` as unknown because of corruption."""
        return any(first <= slot <= last for first, last in self.unknown)


class PhaseOneChecker:
    """Tracks each ballot's issuer and the promises that it received.

    Args:
        timeline: The membership configurations.
        coverage: The coverage counters.
    """

    def __init__(self, timeline: ConfigurationTimeline, coverage: CoverageCounters) -> None:
        self.ballot_issuers: dict[Ballot, tuple[NodeId, int]] = {}  # node and start count
        self._timeline = timeline
        self._coverage = coverage
        self._promises: dict[Ballot, dict[Voter, _PromiseParts]] = {}
        self._reports: dict[tuple[Ballot, Slot], Report] = {}  # first report per slot
        # Verified (ballot, configuration version).
        self._verified_quorums: set[tuple[Ballot, int]] = set()
        # Ballots with a promise that had unknown slots.
        self._ballots_with_corruption: set[Ballot] = set()
        # A promiser had compacted slots the proposer lacked.
        self._lagging_ballots: set[Ballot] = set()
        self._proposed_through: dict[Ballot, Slot] = {}

    def on_prepare_sent(self, node: NodeId, start_count: int, prepare: Prepare) -> None:
        """Check that a sent Prepare's ballot belongs to this node and this process."""
        ballot = prepare.ballot
        issuer = self.ballot_issuers.setdefault(ballot, (node, start_count))
        text = "ballot {} is issued twice: by n{} (start count {}) and by n{} (start count {})"
        require(issuer == (node, start_count), 3, text, ballot, *issuer, node, start_count)
        require(ballot.node == node, 3, "n{} issues another node's ballot {}", node, ballot)

    def on_promise(
        self, sender: Voter, start_count: int, promise: Promise, decided_through: Slot
    ) -> None:
        """Record a Promise that reaches its proposer, whose start count is ``start_count``."""
        ballot = promise.ballot
        self._record_promise_coverage(sender, start_count, promise, decided_through)
        parts = self._promises.setdefault(ballot, {}).setdefault(sender, _PromiseParts())
        parts.add_part(promise.above, promise.through)
        parts.compacted_through = max(parts.compacted_through, promise.compacted_through)
        if promise.unknown:
            self._ballots_with_corruption.add(ballot)
            parts.unknown = (*parts.unknown, *promise.unknown)
        if promise.compacted_through > decided_through:
            self._lagging_ballots.add(ballot)

    def _record_promise_coverage(
        self, sender: Voter, start_count: int, promise: Promise, decided_through: Slot
    ) -> None:
        ballot, record_hit = promise.ballot, self._coverage.hit
        live = self._timeline.live_configurations(decided_through)
        if not any(sender in each.quorums.voters for each in live):
            record_hit("stranger's vote was ignored")
        if self.ballot_issuers.get(ballot, (0, start_count))[1] != start_count:
            record_hit("late promise arrived")
        if promise.through is not None:
            record_hit("promise came in parts")
        if promise.compacted_through > decided_through:
            record_hit("promise had forgotten what its asker lacked")
        if any(report.ballot is None for report in promise.reports):
            record_hit("promise marked a decided value")
        for report in promise.reports:
            first = self._reports.setdefault((ballot, report.slot), report)
            if first.ballot != report.ballot:
                record_hit("two ballots for one slot")
                if first.value != report.value:
                    record_hit("two values for one slot")

    def on_accept_sent(self, accept: Accept, learner: Learner) -> None:
        """Check a sent Accept. ``learner`` is the proposer's learner."""
        ballot, slot, decided_through = accept.ballot, accept.slot, learner.decided_through
        window_end = decided_through + self._timeline.alpha
        if slot >= window_end:
            text = "{} is sent beyond the alpha window: the sender has decided only through slot {}"
            require(slot == window_end, 8, text, accept, decided_through)
            self._coverage.hit("window was full")
        configuration = self._timeline.at(slot)
        key = (ballot, configuration.version)
        if key not in self._verified_quorums:
            self._require_phase1_quorum(accept, configuration, decided_through)
            if ballot not in self._ballots_with_corruption:
                self._verified_quorums.add(key)
        through = self._proposed_through.get(ballot, 0)
        if slot > through:
            text = "{} is sent, but nothing was proposed at this ballot for the earlier slot {}"
            for hole in range(max(through, decided_through) + 1, slot):
                require(learner.is_decided(hole), 5, text, accept, hole)
            if not through and ballot in self._lagging_ballots:
                self._coverage.hit("leader caught up before it led")
            self._proposed_through[ballot] = slot

    def _require_phase1_quorum(
        self, accept: Accept, configuration: Configuration, decided_through: Slot
    ) -> None:
        promises = self._promises.get(accept.ballot, {})
        complete = {v for v, parts in promises.items() if parts.covers(decided_through)}
        promised = {
            voter for voter in complete if not promises[voter].is_reported_corrupt(accept.slot)
        }
        if len(promised) < len(complete):
            self._coverage.hit("promise did not count for an unknown slot")
        text = "{} is sent without a phase-1 quorum: only {} promised (configuration version {})"
        has_quorum = configuration.quorums.is_phase1(promised)
        names = [str(voter) for voter in sorted(promised)]
        require(has_quorum, 8, text, accept, names, configuration.version)


def require_intersection(configuration: Configuration) -> None:
    """Check invariant 8: every phase 1 quorum intersects every phase 2 quorum.

    All subsets of voters are tested, independently of the configuration's own validation.
    """
    quorums = configuration.quorums
    voters = sorted(quorums.voters)
    for number in range(1 << len(voters)):
        subset = {voter for index, voter in enumerate(voters) if number >> index & 1}
        if quorums.is_phase1(subset):
            rest = quorums.voters - subset
            text = "the phase-1 quorum {} does not intersect the phase-2 quorum {}"
            names = [sorted(map(str, each)) for each in (subset, rest)]
            require(not quorums.is_phase2(rest), 8, text, *names)
