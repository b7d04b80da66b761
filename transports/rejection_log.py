"""Rate-limited logging of connections that a transport refuses before the node sees them."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from paxos.logging.rate_limit import LogRateLimiter

_repeats: LogRateLimiter | None = None


def note_refusal(remote: str, why: str) -> None:
    """Log that the connection from ``remote`` was refused, and why."""
    global _repeats
    if _repeats is None:
        # Import lazily, for faster client startup.
        from paxos.logging.rate_limit import LogRateLimiter
        from paxos.logging.setup import logger

        _repeats = LogRateLimiter(logger())
    now = time.monotonic()
    _repeats.tell(now)
    _repeats.warn("connection refused", why, now, remote=remote)
