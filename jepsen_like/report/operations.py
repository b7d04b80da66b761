"""Extraction of operations, faults and phases from the entries of a history.

Unlike the checkers, this module tolerates malformed histories. Unmatched entries are counted, so
that the report can mention them instead of failing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from jepsen_like.history import NEMESIS, Entry
from jepsen_like.report.facts import Band, Phase

NS_PER_SECOND = 1_000_000_000

Outcome = Literal["ok", "fail", "info"]


class Operation(NamedTuple):
    """An invocation paired with its completion.

    Attributes:
        process: The process that invoked the operation.
        f: The operation name.
        key: The key that it accesses.
        value: The argument.
        result: The result, if the outcome is ``ok``.
        error: Why the operation failed or its outcome is unknown.
        outcome: The type of the completion, or ``info`` if none was recorded.
        start: The invocation time, in nanoseconds since the start of the run.
        stop: The completion time, or None if no completion was recorded.
        invocation_index: The position of the invocation in the history.
        completion_index: The position of the completion, or None.
    """

    process: int | str
    f: str
    key: str | None
    value: Any
    result: Any
    error: str | None
    outcome: Outcome
    start: int
    stop: int | None
    invocation_index: int
    completion_index: int | None

    @property
    def known_completion_index(self) -> int | None:
        """The history position of the completion, or None if the outcome is unknown."""
        return None if self.outcome == "info" else self.completion_index

    @property
    def latency(self) -> int | None:
        """The latency in nanoseconds, or None if no completion was recorded."""
        return None if self.stop is None else max(0, self.stop - self.start)


class PairedHistory(NamedTuple):
    """The operations of a history.

    Attributes:
        operations: The operations, in invocation order.
        unmatched_count: The number of unmatched entries.
        has_timestamps: Whether the history has timestamps. Some formats record only the order.
    """

    operations: list[Operation]
    unmatched_count: int
    has_timestamps: bool


def pair_entries(history: Sequence[Entry]) -> PairedHistory:
    """Pair each invocation with its completion, skipping nemesis entries."""
    completions: dict[int, tuple[int, Entry]] = {}  # keyed by invocation position
    waiting: dict[int | str, int] = {}
    invoked: list[int] = []
    unmatched_count = 0
    for position, entry in enumerate(history):
        if entry.process == NEMESIS:
            continue
        if entry.type == "invoke":
            unmatched_count += entry.process in waiting
            waiting[entry.process] = position
            invoked.append(position)
        else:
            start = waiting.pop(entry.process, None)
            if start is None:
                unmatched_count += 1
            else:
                completions[start] = (position, entry)
    operations = [
        _build_operation(history, position, completions.get(position)) for position in invoked
    ]
    return PairedHistory(operations, unmatched_count, len({entry.time for entry in history}) > 1)


def _build_operation(
    history: Sequence[Entry], position: int, response: tuple[int, Entry] | None
) -> Operation:
    invocation = history[position]
    common_fields = (invocation.process, invocation.f, invocation.key, invocation.value)
    if response is None:
        return Operation(*common_fields, None, None, "info", invocation.time, None, position, None)
    completion_index, completion = response
    outcome: Outcome = "info" if completion.type == "invoke" else completion.type
    return Operation(
        *common_fields,
        completion.value,
        completion.error,
        outcome,
        invocation.time,
        completion.time,
        position,
        completion_index,
    )


def count_outcomes(operations: Iterable[Operation]) -> dict[str, int]:
    """Count the operations, in total and by outcome."""
    outcomes = Counter(operation.outcome for operation in operations)
    return {
        "operations": sum(outcomes.values()),
        "ok": outcomes["ok"],
        "fail": outcomes["fail"],
        "info": outcomes["info"],
    }


def counts(history: Sequence[Entry]) -> dict[str, int]:
    """Count the operations of a history, in total and by outcome, for ``ReportData.counts``."""
    return count_outcomes(pair_entries(history).operations)


HEAL_PREFIX = "heal-"
PHASE_ENTRY_NAME = "phase"


def extract_faults(history: Sequence[Entry]) -> list[Band]:
    """Return the faults that the nemesis of a live run recorded, ordered by start time.

    A fault starts with an entry whose ``f`` is the fault type, and ends with an entry whose ``f``
    has the prefix "heal-". Both values are objects with a ``target``; the second also has
    ``effects``. A fault that is never healed lasts until the end of the history, with no effects.
    """
    last = max((entry.time for entry in history), default=0)
    found: list[Band] = []
    active: dict[tuple[str, str], list[int]] = {}
    for entry in history:
        if entry.process != NEMESIS or entry.f == PHASE_ENTRY_NAME:
            continue
        target = _get_text_field(entry.value, "target")
        if not entry.f.startswith(HEAL_PREFIX):
            active.setdefault((entry.f, target), []).append(len(found))
            seconds = entry.time / NS_PER_SECOND
            found.append(Band(entry.f, target, seconds, last / NS_PER_SECOND, 0))
            continue
        starts = active.get((entry.f.removeprefix(HEAL_PREFIX), target))
        if starts:
            index = starts.pop(0)
            effects = entry.value.get("effects", 0) if isinstance(entry.value, dict) else 0
            found[index] = replace(found[index], stop_s=entry.time / NS_PER_SECOND, effects=effects)
    return found


def extract_phases(history: Sequence[Entry]) -> list[Phase]:
    """Return the phases that a live run recorded. Each phase lasts until the next one starts."""
    starts = [
        entry for entry in history if entry.process == NEMESIS and entry.f == PHASE_ENTRY_NAME
    ]
    ends = [entry.time for entry in starts[1:]]
    ends.append(max((entry.time for entry in history), default=0))
    return [
        Phase(str(entry.value), entry.time / NS_PER_SECOND, end / NS_PER_SECOND)
        for entry, end in zip(starts, ends, strict=False)
    ]


def _get_text_field(value: Any, name: str) -> str:
    return str(value.get(name) or "") if isinstance(value, dict) else ""
