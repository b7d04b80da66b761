"""The filter for a program that has no log handler, in which Python prints warnings itself.

Every warning appears, except those of an ordinary failover or restart. Nobody has chosen where they
go, so repeats are limited.
"""

from __future__ import annotations

import logging
import re
from time import monotonic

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

_CODE_PATTERN = re.compile(r" code=(\w+)$", re.MULTILINE)

_SHORT_CALL_PATTERN = re.compile(r" (for_s=0|more=).* code=slow_(command|query)$")
"""A call of under a second, or a count of repeats. A starting program's imports cause those."""

_counts: dict[str, tuple[float, int]] = {}  # by code, the start of the interval and the count


def should_emit(record: logging.LogRecord) -> bool:
    """Return whether to pass on a record. With a log handler, every record is."""
    if record.levelno >= logging.ERROR or logging.getLogger(record.name).hasHandlers():
        return True
    match = _CODE_PATTERN.search(str(record.msg))
    if match is None or match[1] == "waiting":  # these limit their own repeats
        return True
    if _SHORT_CALL_PATTERN.search(match.string):
        return False
    code, now = match[1], monotonic()
    start, count = _counts.get(code, (now, 0))
    if now - start >= INTERVAL_S:
        start, count = now, 0
    _counts[code] = start, count + 1
    return code not in ROUTINE_CODES and count < REPEATS_MAX
