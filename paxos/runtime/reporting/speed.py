"""Samples of a node's speed, which ``paxos.operations.slow_nodes`` compares between nodes.

They are read from counters that the replica keeps anyway, so a write pays nothing for them.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from paxos.core.ids import Instant, NodeId, Slot
    from paxos.core.replica import Replica

APPLY_INTERVAL_S, APPLY_SAMPLES = 5.0, 60
"""Five minutes, so that an operator can still look after a batch job has ended."""

ROUND_TRIP_INTERVAL_S, ROUND_TRIP_SAMPLES, ROUND_TRIP_SAMPLES_MIN = 1.0, 15, 8
"""The status shows the shortest of these samples, because a busy machine delays only some."""

BUSY_FRACTION = 0.25
"""A node is busy if user code takes this much of its time."""

SLOW_LINK_BYTES_PER_S, NEGLIGIBLE_QUEUE_S = 25_000, 0.05
"""A round trip is no sample if the proposals in flight could explain half of it at this rate.

Otherwise a leader that fills its links would seem more distant than its idle followers.
"""


class SpeedSampler:
    """The recent apply times and round trips of one replica, and what has delayed its peers.

    Attributes:
        due_at: The monotonic time at which to call ``sample``.
    """

    def __init__(self, replica: Replica) -> None:
        self.due_at = -math.inf
        self._replica = replica
        self._applied: deque[tuple[float, Slot, int, float]] = deque(maxlen=APPLY_SAMPLES)
        self._round_trips: deque[dict[NodeId, float]] = deque(maxlen=ROUND_TRIP_SAMPLES)
        self._delays: deque[dict[NodeId, str]] = deque(maxlen=ROUND_TRIP_SAMPLES)
        self._user_code_s = 0.0
        self._sampled_slot: Slot = 0

    def sample(self, now: Instant) -> None:
        """Take a sample. Round trips count only if this node's own load does not prolong them."""
        replica = self._replica
        self.due_at = now.monotonic + ROUND_TRIP_INTERVAL_S
        if not self._applied or now.monotonic >= self._applied[-1][0] + APPLY_INTERVAL_S:
            self._applied.append(self._read_totals(now.monotonic))
        before, self._user_code_s = self._user_code_s, replica.apply_s + replica.queries.total_s
        is_busy = self._user_code_s - before > BUSY_FRACTION * ROUND_TRIP_INTERVAL_S
        in_flight_bytes = sum(each.value.size for each in replica.proposer.in_flight.values())
        queue_s = in_flight_bytes / SLOW_LINK_BYTES_PER_S
        self._round_trips.append(
            {
                peer: seconds
                for peer, seconds in replica.elector.latest_round_trips_s(now).items()
                if not is_busy and queue_s <= max(seconds / 2, NEGLIGIBLE_QUEUE_S)
            }
        )
        self._delays.append(self._find_delays(now.monotonic))
        self._sampled_slot = replica.learner.decided_through

    def _find_delays(self, now: float) -> dict[NodeId, str]:
        """Return the cause for each delayed peer.

        Fast links carry large frames too, so a transfer counts only if the peer lags by a sample.
        User code overrides it, because data also queues up for a peer that does not read.
        """
        detector = self._replica.elector.detector
        lagging = {
            v for v, m in detector.alive(now).items() if m.decided_through < self._sampled_slot
        }
        transfers = {peer.node: "transfer" for peer in lagging & detector.transferring(now)}
        return transfers | {peer.node: "user_code" for peer in detector.in_user_code(now)}

    def _delayed_fraction(self, peer: NodeId, cause: str) -> float:
        return round(sum(each.get(peer) == cause for each in self._delays) / ROUND_TRIP_SAMPLES, 2)

    def _read_totals(self, now: float) -> tuple[float, Slot, int, float]:
        executor = self._replica.executor
        return now, executor.applied_through, executor.commands_run, self._replica.apply_s

    def status(self, now: float) -> dict[str, Any]:
        """Return the ``speed`` field of the node's status."""
        round_trips: dict[NodeId, list[float]] = {}
        for sample in self._round_trips:
            for peer, seconds in sample.items():
                round_trips.setdefault(peer, []).append(seconds)
        return {
            "applied": [
                [round(now - at, 1), slot, commands, round(apply_s, 3)]
                for at, slot, commands, apply_s in (*self._applied, self._read_totals(now))
            ],
            "round_trips_s": {
                str(peer): round(min(samples), 4)
                for peer, samples in sorted(round_trips.items())
                if len(samples) >= ROUND_TRIP_SAMPLES_MIN
            },
            "peer_delays": {
                str(peer.node): {
                    cause: self._delayed_fraction(peer.node, cause)
                    for cause in ("user_code", "transfer")
                }
                for peer in sorted(self._replica.elector.detector.alive(now))
            },
        }
