"""Signs of life other than timely heartbeats, which tell a slow node from a dead one.

Heartbeats share their thread with user code, and their connection with bulk data. So a node that
misses them may still be working. These excuses keep a leader in office:

- A node does not count its own stall against its peers, because it has read nothing meanwhile.
- A peer is *alive* if it sends ``Busy``, a part of a large frame, or a late heartbeat response.
- A follower trusts a leader that sends ``Busy`` for one election timeout, plus twice the time that
  the follower itself has just spent on commands. Replicas run the same commands, so a slow command
  excuses the leader, but a leader that hangs alone is replaced.

An excuse is never a pre-vote, and never confirms a read. Times are in monotonic seconds.
"""

from __future__ import annotations

import math

from paxos.core.ids import NodeId, Voter
from paxos.core.messages import HeartbeatAnswer


class Liveness:
    """When each peer was last known to be alive, and for how long a busy leader is excused.

    Args:
        timeout_s: The election timeout.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._responses: dict[Voter, HeartbeatAnswer] = {}  # the latest of each peer, however late
        self._alive_at: dict[Voter, float] = {}
        self._busy_at: dict[Voter, float] = {}
        self._leader_due_at = -math.inf  # when the leader should have finished its commands
        self._last_apply_s = 0.0

    def on_response(self, peer: Voter, response: HeartbeatAnswer, now: float) -> None:
        """Record a response to a heartbeat of this process. A duplicate proves nothing."""
        previous = self._responses.get(peer)
        if previous is None or previous.number < response.number:
            self._alive_at[peer] = now
        if previous is None or previous.number <= response.number:
            self._responses[peer] = response

    def on_busy(self, peer: Voter, now: float) -> None:
        """Record that a peer is inside user code, or that a large frame is on its connection."""
        self._alive_at[peer] = self._busy_at[peer] = now

    def on_stalled(self, seconds: float) -> None:
        """Exclude this node's stall from the silence of its peers."""
        for times in (self._alive_at, self._busy_at):
            times.update({peer: at + seconds for peer, at in times.items()})

    def alive(self, now: float) -> dict[Voter, HeartbeatAnswer]:
        """Return the peers that were alive within the election timeout, with their responses."""
        since = now - self._timeout_s
        return {peer: m for peer, m in self._responses.items() if self._alive_at[peer] > since}

    def is_busy(self, peer: Voter, now: float) -> bool:
        """Whether a peer was busy within the election timeout."""
        return self._busy_at.get(peer, -math.inf) > now - self._timeout_s

    def busy_nodes(self, now: float) -> set[NodeId]:
        """Return the nodes for which ``is_busy`` holds."""
        return {peer.node for peer in self._busy_at if self.is_busy(peer, now)}

    def on_leader_active(self, now: float) -> None:
        """Record that the leader's event loop has run, which uses up its earlier excuses."""
        self._leader_due_at = max(now, min(self._leader_due_at, now + 2 * self._last_apply_s))

    def on_applied(self, started_at: float, seconds: float) -> None:
        """Record that this node has run commands, which may take the leader twice as long."""
        self._last_apply_s = seconds
        self._leader_due_at = max(self._leader_due_at, started_at) + 2 * seconds

    def excuses_leader(self, now: float) -> bool:
        """Whether the leader may still be busy for a good reason."""
        return now < self._leader_due_at + self._timeout_s
