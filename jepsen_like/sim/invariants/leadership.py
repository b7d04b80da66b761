"""Invariants 13 and 28, in part: leadership is stable once the cluster is healed, and under load.

A returning node must not depose a working leader, however high its ballot. The time limits for
elections and progress are checked in ``simulation``.
"""

from __future__ import annotations

from jepsen_like.sim.coverage import CoverageCounters
from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.invariants.quorums import PhaseOneChecker
from jepsen_like.sim.invariants.violation import require
from paxos.core.consensus.ballot import Ballot
from paxos.core.replica import Replica

LEADERS_AFTER_HEAL_MAX = 6
"""Maximum number of new leaders after healing, allowing for campaigns already in progress."""


class LeadershipChecker:
    """Tracks the ballots that have proposed a value, in order.

    Args:
        ledger: The chosen values.
        phase_one_checker: The issued ballots.
        coverage: The coverage counters.
    """

    def __init__(
        self,
        ledger: ConsensusLedger,
        phase_one_checker: PhaseOneChecker,
        coverage: CoverageCounters,
    ) -> None:
        self.ballots: dict[Ballot, None] = {}
        self._consensus_ledger = ledger
        self._phase_one_checker = phase_one_checker
        self._coverage = coverage
        self._last_ballot: Ballot | None = None
        self._leaders_before_heal: int | None = None  # number of leaders before healing
        self._are_elections_forbidden = False

    def forbid_elections(self) -> None:
        """Require that the current leader stays, because no fault will occur."""
        self._are_elections_forbidden = True

    def on_campaign(self, ballot: Ballot, replica: Replica) -> None:
        """Check a new ballot."""
        if self._are_elections_forbidden and self.ballots:
            text = "ballot {} starts an election without a fault: {}"
            require(False, 28, text, ballot, replica.elector.reason)

    def on_heal(self) -> None:
        """Start counting leaders, because all faults have ended."""
        self._leaders_before_heal = len(self.ballots)

    def on_new_leader(self, ballot: Ballot) -> None:
        """Record the first Accept of a ballot."""
        self.ballots[ballot] = None
        last, self._last_ballot = self._last_ballot, ballot
        if last is not None:
            self._record_coverage(last, ballot)
        if self._leaders_before_heal is not None:
            count = len(self.ballots) - self._leaders_before_heal
            text = "too many leader changes: ballot {} is leader number {} since all faults ended"
            require(count <= LEADERS_AFTER_HEAL_MAX, 13, text, ballot, count)

    def _record_coverage(self, last: Ballot, ballot: Ballot) -> None:
        if self._consensus_ledger.has_slots_in_flight(last):
            self._coverage.hit("leader replaced with accepts in flight")
        ballot_issuers = self._phase_one_checker.ballot_issuers
        same_process = ballot_issuers.get(last) == ballot_issuers.get(ballot)
        if same_process and any(
            last < b < ballot and b.node != ballot.node for b in ballot_issuers
        ):
            self._coverage.hit("refused leader took its lead back")
