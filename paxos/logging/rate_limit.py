"""A rate limit for warnings that a remote client can trigger at will.

The first occurrence is logged immediately. Repeats are counted and summarized once per interval, so
that they cannot flood the log.
"""

from __future__ import annotations

from typing import NamedTuple

from paxos.logging.setup import NodeLog

INTERVAL_S = 60.0
"""Each kind of warning is logged at most once in this interval."""

DISTINCT_WARNINGS_MAX = 100
"""Maximum number of distinct warnings that are tracked.

The limit is needed because remote clients control parts of the warning texts.
"""


class _Key(NamedTuple):
    event: str
    why: str
    code: str


_OVERFLOW_KEY = _Key("more of many kinds", "", code="warnings_suppressed")


class LogRateLimiter:
    """Rate-limits warnings, keyed by event and reason.

    Args:
        log: The logger to write to.
    """

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        # Interval start, and count.
        self._suppressed_counts: dict[_Key, tuple[float, int]] = {}

    def warn(self, event: str, why: str, now: float, *, code: str, **fields: object) -> None:
        """Log a warning, or only count it if the same one was logged recently.

        Args:
            event: The event name.
            why: The reason. It is part of the key, so it should not identify a single connection.
            now: The current time.
            code: The event's code.
            fields: Additional fields for the first occurrence.
        """
        key = _Key(event, why, code)
        if (
            key not in self._suppressed_counts
            and len(self._suppressed_counts) >= DISTINCT_WARNINGS_MAX
        ):
            key = _OVERFLOW_KEY
        entry = self._suppressed_counts.get(key)
        if entry is None:
            self._suppressed_counts[key] = (now, 0)
            self._log.warning(event, code=code, why=why, **fields)
        else:
            self._suppressed_counts[key] = (entry[0], entry[1] + 1)

    def flush(self, now: float) -> None:
        """Log the summaries that are due. Call this periodically."""
        for key, (since, count) in list(self._suppressed_counts.items()):
            if now - since < INTERVAL_S:
                continue
            if count:
                self._suppressed_counts[key] = (now, 0)
                event, why, code = key
                self._log.warning(
                    event, code=code, why=why, more=count, within_s=round(now - since)
                )
            else:
                del self._suppressed_counts[key]
