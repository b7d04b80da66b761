"""A simulated vote file, which holds a node's vote on results across restarts."""

from __future__ import annotations

from collections.abc import Iterable

from jepsen_like.sim.invariants import InvariantMonitor
from jepsen_like.sim.runs.plan import Plan
from jepsen_like.traces.obligations import UserCode
from jepsen_like.workload.registers import EDGE_CONFIG
from paxos.core.ids import Voter
from paxos.core.serving.confirmation.coordinator import ConfirmationSetup
from paxos.core.serving.confirmation.votes import VoteRecord

AFTER_RESTART_FACTOR = 1.5
"""How long a restart activates confirmation, in election timeouts. The default outlasts a run."""


class SimVoteFile:
    """The vote file of one data directory."""

    def __init__(self, plan: Plan, invariants: InvariantMonitor) -> None:
        self._after_restart_s = AFTER_RESTART_FACTOR * plan.timing.election_timeout_s
        self._invariants = invariants
        self._record = self._synced = VoteRecord()

    def make_setup(self, machines: Iterable[str]) -> ConfirmationSetup:
        """Return the setup of a replica that starts with these state machines.

        All but the edge's configuration store count as users' machines, so that the results of
        every workload wait, and some logs mix both kinds.
        """
        self._synced = self._record  # a start fsyncs the file
        names = frozenset(machines) - {EDGE_CONFIG}
        if self._invariants.traces is not None:
            self._invariants.traces.on_setup(UserCode(names))
        return ConfirmationSetup(
            names, self._record, self._save, after_restart_s=self._after_restart_s
        )

    def lose_power(self, me: Voter) -> None:
        """Go back to the last fsync. The code stays the same, so the node votes again at once."""
        if self._invariants.traces is not None:
            self._invariants.traces.on_power_lost(me, self._synced)
        self._record = self._synced

    def _save(self, record: VoteRecord) -> bool:
        if record.epoch != self._synced.epoch:
            self._synced = record
        self._record = record
        if self._invariants.traces is not None:
            self._invariants.traces.on_vote_saved(record)
        return True
