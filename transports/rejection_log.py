"""Tells the log of connections that were refused before a node saw them.

Owns nothing but the words' way: what strangers cause by the thousand is one line, and a count.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from paxos.logging.rate_limit import LogRateLimiter

_repeats: LogRateLimiter | None = None


def note_refusal(remote: str, why: str) -> None:
    """Log that whoever is at ``remote`` was refused, and why."""
    global _repeats
    if _repeats is None:
        # Not loaded before it is needed: clients refuse nobody, and log nothing.
        from paxos.logging.rate_limit import LogRateLimiter
        from paxos.logging.setup import logger

        _repeats = LogRateLimiter(logger())
    now = time.monotonic()
    _repeats.tell(now)
    _repeats.warn("connection refused", why, now, remote=remote)
