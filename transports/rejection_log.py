"""Rate-limited logging of connections that a transport refuses before the node sees them."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from paxos.logging.rate_limit import LogRateLimiter

_rate_limiter: LogRateLimiter | None = None


def log_rejection(remote: str, reason: str) -> None:
    """Log that the connection from ``remote`` was refused, and why."""
    global _rate_limiter
    if _rate_limiter is None:
        # Import lazily, for faster client startup.
        from paxos.logging.rate_limit import LogRateLimiter
        from paxos.logging.setup import logger

        _rate_limiter = LogRateLimiter(logger())
    now = time.monotonic()
    _rate_limiter.flush(now)
    _rate_limiter.warn("connection refused", reason, now, code="connection_refused", remote=remote)
