"""Whether a running command is executed for the first time in its cluster, for logs alone.

A command runs on every replica, and again in each restart, catch-up, replay check and restore. Only
its run on the leader that has proposed it counts as the first. A command that is in flight during a
change of leader may thus have no first run, but none has two.

The answer differs between replicas, so it must never reach a state machine.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from paxos.core.ids import Slot
from paxos.core.serving.executor import applying_executors
from statemachines.common.trial_runs import is_trial_run

if TYPE_CHECKING:
    from paxos.core.replica import Replica

_trackers: WeakValueDictionary[int, ProposalTracker] = WeakValueDictionary()
"""The tracker of each running node, by the ``id`` of its executor. Any other executor replays."""


class ProposalTracker:
    """Tells the slots that a node has filled with new commands from those that it has inherited.

    Create it after the log is replayed, and keep it for as long as the node runs.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._inherited_through: Slot = replica.learner.decided_through
        _trackers[id(replica.executor)] = self

    def on_campaign(self) -> None:
        """Exclude the slots that are decided already, of which some may not be applied yet."""
        self._inherited_through = self._replica.learner.decided_through

    def is_own(self, slot: Slot) -> bool:
        """Whether this node leads, and no earlier leader can have applied ``slot``."""
        proposer = self._replica.proposer
        return proposer.leading and slot > max(self._inherited_through, proposer.highest_reported)


def is_repeated_execution() -> bool:
    """Whether the caller is within a command or timer, and this is not its first run."""
    if is_trial_run():
        return True
    if (executor := applying_executors.get(threading.get_ident())) is None:
        return False
    tracker = _trackers.get(id(executor))
    return tracker is None or not tracker.is_own(executor.applied_through)
