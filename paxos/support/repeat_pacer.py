"""Backoff for the repetition of a large message, counted in calls of a timer instead of seconds.

An unanswered message is either lost or still in a send queue. If it takes longer to send than the
timer's interval, a repeat at every call fills the queue faster than it drains. So the wait between
repeats grows with the size, and doubles, which also suits a link that is slower than expected.
"""

from __future__ import annotations

BYTES_PER_CALL = 64 * 1024
"""The second repeat waits one call for each this many bytes."""

BACKOFF_FACTOR_MAX = 16
"""With this limit, up to 4 KiB are repeated at every call."""

BACKOFF_CALLS_MAX = 128
"""Doubling stops at this wait, so that a peer that comes back is served soon."""


class RepeatPacer:
    """Paces the repeats of one transfer to one peer. The first repeat is immediate."""

    def __init__(self) -> None:
        self._factor = 0
        self._calls = 0  # since the last repeat

    def admit(self, unanswered_bytes: int) -> bool:
        """Count a call of the timer, and return whether to repeat the transfer now."""
        self._calls += 1
        wait = unanswered_bytes / BYTES_PER_CALL
        if self._calls < min(wait * self._factor, max(wait, BACKOFF_CALLS_MAX)):
            return False
        self._calls, self._factor = 0, min(max(2 * self._factor, 1), BACKOFF_FACTOR_MAX)
        return True
