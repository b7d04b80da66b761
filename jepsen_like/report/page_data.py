"""A compact JSON encoding of all operations, from which the page's script draws timelines.

The data is stored in columns, with one number per operation (see ``pack``). Its size is limited,
however long the history is. The worst keys come first. A key that does not fit is truncated to the
operations around the impossible one, or to its last operations.
"""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Sequence
from typing import Any

from jepsen_like.report import escape as escaping
from jepsen_like.report.keys import KeyStats
from jepsen_like.report.operations import Operation

JSON_CHARS_MAX = 4_000_000
"""The approximate size limit of the JSON, which keeps the page quick to open."""
KEYS_MAX = 20_000
"""The maximum number of keys in the index."""
OUTCOMES = ("ok", "fail", "info")


class _StringTable:
    """A table of interned strings, referenced by index."""

    def __init__(self) -> None:
        self.strings: list[str] = []
        self.char_count = 0
        self._index_by_string: dict[str, int] = {}

    def intern(self, text: str) -> int:
        """Return the index of a string, adding the string if it is new."""
        index = self._index_by_string.get(text)
        if index is None:
            index = self._index_by_string[text] = len(self.strings)
            self.strings.append(text)
            self.char_count += len(text) + 3
        return index


def pack(keys: Sequence[KeyStats], has_timestamps: bool = True) -> str:
    """Encode the operations of ``keys``, sorted worst first, as JSON for a script element.

    The format is::

        {"texts": [...], "keys": [row, ...], "left_out": n, "timed": true}
        row = [name, operations, ok, fail, info, slowest, bad, skipped, columns, valid]

    ``latency_max_ns`` is in microseconds, or -1. ``violation`` is the index of the impossible
    operation, or -1. ``skipped`` is the number of operations omitted before the first included one.
    The columns are:

    - the start time, in microseconds since the previous operation's start
    - the duration, or -1
    - the process, name, outcome, argument and result, as indexes into ``texts`` or ``OUTCOMES``
    - the number of the key's operations that started during this one, or -1 if it has no end; this
      preserves the order of entries, which is more precise than the timestamps
    """
    texts = _StringTable()
    rows: list[str] = []
    used = 0
    for key in keys[:KEYS_MAX]:
        # Approximate size of an operation.
        capacity = (JSON_CHARS_MAX - used - texts.char_count) // 44
        row = json.dumps(
            _encode_row(key, texts, max(0, capacity)), separators=(",", ":"), ensure_ascii=False
        )
        used += len(row)
        rows.append(row)
    head = json.dumps(texts.strings, separators=(",", ":"), ensure_ascii=False)
    omitted = max(0, len(keys) - KEYS_MAX)
    has_timestamps_json = json.dumps(has_timestamps)
    return _escape_for_script(
        f'{{"texts":{head},"keys":[{",".join(rows)}],"left_out":{omitted},"timed":{has_timestamps_json}}}'
    )


def _escape_for_script(text: str) -> str:
    """Escape JSON so that it cannot close its script element or open another element."""
    return text.replace("&", "\\u0026").replace("<", "\\u003c").replace(">", "\\u003e")


def _encode_row(key: KeyStats, texts: _StringTable, capacity: int) -> list[Any]:
    violation = -1
    if key.violation is not None:
        violation = key.operations.index(key.violation)
    first, last = _select_range(len(key.operations), violation, capacity)
    name = "" if key.name is None else escaping.escape_text(key.name, escaping.CELL_CHARS_MAX)
    counts = key.counts
    latency_max_us = -1 if key.latency_max_ns is None else round(key.latency_max_ns / 1000)
    return [
        name,
        counts["operations"],
        counts["ok"],
        counts["fail"],
        counts["info"],
        latency_max_us,
        violation,
        first,
        _encode_columns(key.operations, first, last, texts),
        key.is_valid,
    ]


def _select_range(total: int, violation: int, capacity: int) -> tuple[int, int]:
    """Return the range to include: everything, a window around ``violation``, or the end."""
    if total <= capacity:
        return 0, total
    if violation < 0:
        return total - capacity, total
    first = min(max(0, violation - capacity * 3 // 4), total - capacity)
    return first, first + capacity


def _encode_columns(
    operations: Sequence[Operation], first: int, last: int, texts: _StringTable
) -> list[list[int]]:
    columns: list[list[int]] = [[] for _ in range(8)]
    before = 0
    starts = [each.invocation_index for each in operations]
    for number in range(first, last):
        each = operations[number]
        start = round(each.start / 1000)
        latency = each.latency
        values = (
            start - before,
            -1 if latency is None else round(latency / 1000),
            texts.intern(escaping.escape_text(str(each.process), escaping.LABEL_CHARS_MAX)),
            texts.intern(escaping.escape_text(each.f, escaping.LABEL_CHARS_MAX)),
            OUTCOMES.index(each.outcome),
            texts.intern(escaping.format_argument(each)),
            texts.intern(escaping.format_result(each)),
            -1
            if each.known_completion_index is None
            else bisect_left(starts, each.known_completion_index) - number - 1,
        )
        for column, value in zip(columns, values, strict=True):
            column.append(value)
        before = start
    return columns
