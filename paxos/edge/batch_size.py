"""The size of an edge's next upload, which follows the speed of the link and of the cluster."""

from __future__ import annotations

import math
from typing import Final

INITIAL_BYTES: Final = 4 * 1024
"""The size of the first batch, which takes half a second at 64 kbit/s.

A slow reply never makes a batch smaller than this, because the delay then has another cause.
"""

BYTES_MAX: Final = 512 * 1024

DELAY_MAX_S: Final = 0.5
"""How much longer than the fastest round trip a batch may take.

An edge has one batch in flight, so this is about the delay that a backlog adds for the site's other
requests. It also limits what all sites together queue at the leader, because each one sends less
when the leader takes longer.
"""


class BatchSize:
    """A limit that doubles while batches are fast, and halves when one is slow.

    Attributes:
        bytes_max: The limit for the next batch. A batch has one item even if that is larger.
    """

    def __init__(self) -> None:
        self.bytes_max = INITIAL_BYTES
        self._fastest_s = math.inf

    def record_round_trip(self, elapsed_s: float) -> None:
        """Record how long any request has taken."""
        self._fastest_s = min(self._fastest_s, elapsed_s)

    def record(self, sent_bytes: int, elapsed_s: float) -> None:
        """Adapt the limit to a request of this size, whose reply took this long."""
        self.record_round_trip(elapsed_s)
        if elapsed_s > self._fastest_s + DELAY_MAX_S:
            self.bytes_max = min(BYTES_MAX, max(INITIAL_BYTES, sent_bytes // 2))
        else:
            self.bytes_max = min(BYTES_MAX, max(self.bytes_max, 2 * sent_bytes))

    def shrink(self) -> None:
        """Send one item next, because everything after a failing item is sent in vain."""
        self.bytes_max = 0
