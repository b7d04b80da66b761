"""The link probe, with which a follower measures how fast it could send to a quorum.

The follower sends padding to the other followers, and then a heartbeat. A connection keeps its
order, so the response shows when the padding has arrived. Times are in monotonic seconds.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from paxos.core.consensus.quorum import QuorumSystem
from paxos.core.ids import Voter

PROBE_BYTES = 64 * 1024
"""The size of the padding."""

PROBE_PAUSE_RATIO = 16
"""The pause before the next probe, relative to the time of the last. It limits their bandwidth.

Probes are repeated because anything can delay a response, such as a garbage collection.
"""


class LinkProbe:
    """The fastest of a series of probes.

    Attributes:
        due_at: When the next probe may start. It is infinite while one is in flight.
    """

    def __init__(self, me: Voter, pause_min_s: float) -> None:
        self.due_at = -math.inf
        self._me = me
        self._pause_min_s = pause_min_s
        self._fastest_s = math.inf
        self._quorums: QuorumSystem | None = None  # None unless a probe is in flight
        self._preceding_heartbeat = 0
        self._expected_at: dict[Voter, float] = {}  # each response, if padding took no time
        self._delays_s: dict[Voter, float] = {}

    def seconds_to_send(self, size: int) -> float:
        """Return how long ``size`` bytes need to reach a quorum, or infinity if that is unknown."""
        return self._fastest_s * size / PROBE_BYTES

    def start(
        self,
        round_trips_s: Mapping[Voter, float],
        quorums: QuorumSystem,
        preceding_heartbeat: int,
        now: float,
    ) -> None:
        """Record a probe to some peers. Their round trips are latency, and so do not count."""
        self.due_at, self._quorums = math.inf, quorums
        self._preceding_heartbeat = preceding_heartbeat
        self._expected_at = {peer: now + seconds for peer, seconds in round_trips_s.items()}
        self._delays_s = {self._me: 0.0}

    def on_response(self, peer: Voter, heartbeat: int, now: float) -> None:
        """Record a response to any heartbeat."""
        is_after_probe = peer in self._expected_at and heartbeat > self._preceding_heartbeat
        if self._quorums is None or not is_after_probe:
            return
        self._delays_s.setdefault(peer, now - self._expected_at[peer])
        if self._quorums.is_phase2(set(self._delays_s)):
            seconds, self._quorums = max(self._delays_s.values()), None
            self._fastest_s = min(self._fastest_s, seconds)
            self.due_at = now + max(self._pause_min_s, PROBE_PAUSE_RATIO * seconds)

    def on_disconnected(self, peer: Voter) -> None:
        """Start again if a connection may have lost the padding."""
        if peer in self._expected_at:
            self.due_at, self._quorums = -math.inf, None
