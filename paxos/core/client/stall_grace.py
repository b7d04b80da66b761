"""The client does not count its own stall against the replica.

A timeout that is noticed late means that the client's event loop was blocked, for example by a slow
command of an embedded node. The response may be waiting unread, so the replica gets more time.
"""

from __future__ import annotations

import math

_STALL_MIN_S = 0.01
"""A timer that fires less late than this is merely imprecise."""

EXTENSIONS_MAX = 3
"""How often one timeout is extended, so that a client that always stalls still fails over."""


class StallGrace:
    """Extends a response timeout by as much as it was noticed late, up to ``grace_max_s``.

    Attributes:
        until: The end of the latest extension.
    """

    def __init__(self, grace_max_s: float) -> None:
        self.until = -math.inf
        self._grace_max_s = grace_max_s
        self._deadline = -math.inf  # the timeout that was extended
        self._extensions = 0

    def extend(self, deadline: float, now: float) -> bool:
        """Return whether to keep waiting, although ``deadline`` has passed."""
        if now < self.until:
            return True
        if deadline != self._deadline:
            self._deadline, self._extensions = deadline, 0
        late_s = now - max(deadline, self.until)
        if late_s < _STALL_MIN_S or self._extensions == EXTENSIONS_MAX:
            return False
        self._extensions += 1
        self.until = now + min(late_s, self._grace_max_s)
        return True
