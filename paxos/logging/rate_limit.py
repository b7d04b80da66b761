"""Log lines that anybody can cause by the thousand: the first at once, then one that counts.

What happens a hundred times a second is one thing to know, and must not push everything else out
of the log.
"""

from __future__ import annotations

from paxos.logging.setup import NodeLog

INTERVAL_S = 60.0
"""One line for so long."""

KINDS_MAX = 100
"""Lines that are told apart; strangers choose some of the words."""

_OTHER = ("more of many kinds", "")


class LogRateLimiter:
    """Warnings, told apart by what happened and why.

    Args:
        log: Where they go.
    """

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        self._counts: dict[tuple[str, str], tuple[float, int]] = {}  # since when, and how many

    def warn(self, event: str, why: str, now: float, **fields: object) -> None:
        """Log a line, or count it if there was one like it a short while ago.

        Args:
            event: What happened.
            why: The reason; it tells lines apart, so it should name no single connection.
            now: The time.
            fields: What else the first line says.
        """
        key = (event, why)
        if key not in self._counts and len(self._counts) >= KINDS_MAX:
            key = _OTHER
        known = self._counts.get(key)
        if known is None:
            self._counts[key] = (now, 0)
            self._log.warning(event, why=why, **fields)
        else:
            self._counts[key] = (known[0], known[1] + 1)

    def tell(self, now: float) -> None:
        """Log the counts that are due; called now and then."""
        for key, (since, count) in list(self._counts.items()):
            if now - since < INTERVAL_S:
                continue
            if count:
                self._counts[key] = (now, 0)
                event, why = key
                self._log.warning(event, why=why, more=count, within_s=round(now - since))
            else:
                del self._counts[key]
