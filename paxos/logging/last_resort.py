"""The filter for a program that has no log handler, in which Python prints warnings itself.

Every warning appears, except those of an ordinary failover or restart. Nobody has chosen where they
go, so repeats are limited.
"""

from __future__ import annotations

import logging
from time import monotonic

from structlog import DropEvent
from structlog.typing import EventDict

ROUTINE_CODES = frozenset(
    {
        "peer_unreachable",  # if the quorum is lost, ``waiting`` says so
        "process_stalled",  # the program's own imports stall a starting node
        "state_machine_raised",  # as a warning, it repeats the error of the command's first run
    }
)
"""The warnings that are hidden."""

REPEATS_MAX = 5
INTERVAL_S = 60.0
"""At most ``REPEATS_MAX`` warnings with one code appear in this interval."""

SLOW_CALL_CODES = frozenset({"slow_command", "slow_query"})
"""Hidden if under a second, or a count of repeats. A starting program's imports cause those."""

_counts: dict[str, tuple[float, int]] = {}  # by code, the start of the interval and the count


def limit_warnings(logger: logging.Logger, method: str, event: EventDict) -> EventDict:
    """Drop a hidden warning, as a structlog processor. With a log handler, none is hidden."""
    if method != "warning" or logger.hasHandlers() or _should_emit(event):
        return event
    raise DropEvent


def _should_emit(event: EventDict) -> bool:
    code, now = event["code"], monotonic()
    if code == "waiting":  # it limits its own repeats
        return True
    if code in SLOW_CALL_CODES and event.get("for_s", 0) < 1:
        return False
    start, count = _counts.get(code, (now, 0))
    if now - start >= INTERVAL_S:
        start, count = now, 0
    _counts[code] = start, count + 1
    return code not in ROUTINE_CODES and count < REPEATS_MAX
