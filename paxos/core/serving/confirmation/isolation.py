"""The rule for reads at a node that has lost its majority.

Such a node usually has results that nobody has confirmed to it, and nobody will until the majority
returns. Reads with ``max_age`` and session reads exist to outlast that, so the node answers them
from its decided state, which local reads return anyway. It does not if it has a reason to doubt
that state: a disagreement, or a voter with other code.

A node that hears a leader is not isolated, because the leader tells it what is confirmed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from paxos.core.config import Configuration
from paxos.core.consensus.elector import Elector
from paxos.core.ids import Instant, NodeId, Voter
from paxos.core.serving.confirmation.votes import is_majority


class IsolationDetector:
    """Decides whether one node has lost its majority, and whether it doubts its results.

    Args:
        me: This node.
        elector: Knows the leader, and which peers are alive.
        has_same_code: Whether each peer ran this node's code when it last connected.
        timeout_s: The election timeout. A node waits this long for its peers after it starts.
    """

    def __init__(
        self, me: Voter, elector: Elector, has_same_code: Mapping[NodeId, bool], timeout_s: float
    ) -> None:
        self._me = me
        self._elector = elector
        self._has_same_code = has_same_code
        self._timeout_s = timeout_s
        self._peers_due_at = math.inf
        self._is_disputing: dict[Voter, bool] = {}  # as last reported, on any connection

    def start(self, now: Instant) -> None:
        """Record that this node has sent its first heartbeat."""
        self._peers_due_at = now.monotonic + self._timeout_s

    def on_report(self, peer: Voter, is_disputing: bool) -> None:
        """Record whether a peer reports a disagreement."""
        self._is_disputing[peer] = is_disputing

    def is_isolated(self, configuration: Configuration, now: Instant) -> bool:
        """Whether neither a leader nor a majority was heard within the election timeout."""
        return (
            not self._elector.leader(now).node
            and now.monotonic >= self._peers_due_at
            and not is_majority(
                configuration, {self._me, *self._elector.detector.alive(now.monotonic)}
            )
        )

    def describe_doubt(self, configuration: Configuration, is_disputing: bool) -> str:
        """Return why the majority may have other results, or "" if nothing suggests it."""
        if is_disputing or any(map(self._is_disputing.get, configuration.everyone)):
            return "it knows of a disagreement"
        for voter in sorted(configuration.full_voters):
            if not self._has_same_code.get(voter.node, True):
                return f"n{voter.node} last ran other code"
        return ""
