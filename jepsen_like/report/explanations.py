"""Sentences that compare the result of an impossible read with the writes.

A long value is cut off wherever it is shown, so these name the part of it that is wrong.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from jepsen_like.report import escape as escaping
from jepsen_like.report.operations import Operation

ELEMENTS_MAX = 5
"""The maximum number of elements that a sentence names."""
EXCERPT_CHARS = 20

_READ_FUNCTIONS = frozenset({"read", "get", "dequeue"})
_WRITE_FUNCTIONS = frozenset({"write", "put", "enqueue"})
_ADD_FUNCTIONS = frozenset({"add", "append"})


def explain_read(target: Operation, operations: Sequence[Operation]) -> str:
    """Return what is known about the result of ``target``, given its key's operations, or ""."""
    if target.f not in _READ_FUNCTIONS or target.outcome != "ok" or target.result is None:
        return ""
    if any(each.f in _ADD_FUNCTIONS for each in operations):
        found = _describe_additions(target, operations)
        return found or _describe_difference(target, operations)
    sentences = _describe_writer(target, operations), _describe_difference(target, operations)
    return " ".join(filter(None, sentences))


def _describe_additions(target: Operation, operations: Sequence[Operation]) -> str:
    """Compare a set, a list or a text with the elements that were added to it."""
    result = target.result
    added = [
        each
        for each in operations
        if each.f in _ADD_FUNCTIONS and each.outcome != "fail" and not _precedes(target, each)
    ]
    done = [each for each in added if _precedes(each, target)]
    missing, surplus, duplicates = [], [], []
    if isinstance(result, list):
        expected = [each.value for each in done]
        if any(each.f == "add" for each in added):  # a set has an element once, however often added
            expected, elements = _deduplicate(expected), _deduplicate(result)
            duplicates, result = _subtract(result, elements), elements
        missing = _subtract(expected, result)
        surplus = _subtract(result, [each.value for each in added])
    elif isinstance(result, str):
        puts = [
            each
            for each in operations
            if each.f in _WRITE_FUNCTIONS and each.outcome != "fail" and not _precedes(target, each)
        ]
        missing = [
            each.value
            for each in done
            if str(each.value) not in result and all(_precedes(put, each) for put in puts)
        ]
    sentences = [
        missing and f"It lacks {_format_elements(missing)}, added before this read began.",
        surplus and f"It has {_format_elements(surplus)} more often than operations added it.",
        duplicates and f"It has {_format_elements(duplicates)} more than once.",
    ]
    return " ".join(each for each in sentences if each)


def _describe_difference(target: Operation, operations: Sequence[Operation]) -> str:
    """Compare a value that its label cuts off with the one that was last read or written."""
    earlier = [
        each
        for each in operations
        if each.outcome == "ok"
        and each.f in (_READ_FUNCTIONS | _WRITE_FUNCTIONS) - {"enqueue", "dequeue"}
        and _precedes(each, target)
    ]
    if not earlier or len(escaping.format_value(target.result)) <= escaping.LABEL_CHARS_MAX:
        return ""
    last = earlier[-1]
    old = last.result if last.f in _READ_FUNCTIONS else last.value
    difference = _compare(old, target.result)
    return difference and f"Compared with {_describe_operation(last)}, it {difference}."


def _compare(old: Any, new: Any) -> str:
    if isinstance(old, dict) and isinstance(new, dict):
        old, new = ([{name: value} for name, value in each.items()] for each in (old, new))
    if isinstance(old, list) and isinstance(new, list):
        changes = ("lacks", _subtract(old, new)), ("adds", _subtract(new, old))
        if parts := [f"{verb} {_format_elements(values)}" for verb, values in changes if values]:
            return " and ".join(parts)
        unit, length = "element", ELEMENTS_MAX
    elif isinstance(old, str) and isinstance(new, str):
        unit, length = "character", EXCERPT_CHARS
    else:
        return ""
    for index in range(max(len(old), len(new))):
        if not escaping.is_same(old[index : index + 1], new[index : index + 1]):
            was, now = (escaping.format_value(each[index : index + length]) for each in (old, new))
            return f"has {now} instead of {was} from {unit} {index + 1:,} on"
    return ""


def _deduplicate(values: list[Any]) -> list[Any]:
    return list({escaping.comparison_key(each): each for each in values}.values())


def _subtract(values: list[Any], others: list[Any]) -> list[Any]:
    """Return the values that remain once each of ``others`` has cancelled one equal value."""
    counts = Counter(map(escaping.comparison_key, others))
    remaining = []
    for value in values:
        counts[key := escaping.comparison_key(value)] -= 1
        if counts[key] < 0:
            remaining.append(value)
    return remaining


def _format_elements(values: list[Any]) -> str:
    text = ", ".join(map(escaping.format_value, values[:ELEMENTS_MAX]))
    return f"{text} and {len(values) - ELEMENTS_MAX:,} more" if values[ELEMENTS_MAX:] else text


def _describe_writer(target: Operation, operations: Sequence[Operation]) -> str:
    """Describe which write could have produced the value."""
    result = target.result
    writers = [
        each for each in operations if each.outcome != "fail" and _writes_value(each, result)
    ]
    if not any(each.f in _WRITE_FUNCTIONS for each in operations):
        return ""
    value = escaping.format_value(result)
    end = (
        target.completion_index if target.completion_index is not None else target.invocation_index
    )
    candidates = [each for each in writers if each.invocation_index < end]
    if not candidates:
        suffix = (
            f" before this read; {_describe_operation(writers[0])} started later" if writers else ""
        )
        return f"No operation wrote {value}{suffix}."
    last = candidates[-1]
    if last.outcome != "ok":
        return (
            f"The last writer of {value} is {_describe_operation(last)}, whose outcome is unknown."
        )
    overwrites = [
        each
        for each in operations
        if each.outcome == "ok"
        and (each.f in _WRITE_FUNCTIONS or each.f == "cas")
        and _precedes(last, each)
        and _precedes(each, target)
    ]
    text = f"The last writer of {value} is {_describe_operation(last)}"
    if overwrites:
        times = "once" if len(overwrites) == 1 else f"{len(overwrites):,} times"
        return f"{text}; the value was then overwritten {times} before this read began."
    return f"{text}."


def _precedes(one: Operation, other: Operation) -> bool:
    return (
        one.known_completion_index is not None
        and one.known_completion_index < other.invocation_index
    )


def _describe_operation(operation: Operation) -> str:
    return (
        f"process {escaping.escape_text(str(operation.process))} with {escaping.label(operation)}"
    )


def _writes_value(operation: Operation, value: object) -> bool:
    if operation.f in _WRITE_FUNCTIONS:
        return escaping.is_same(operation.value, value)
    pair = operation.value
    return (
        operation.f == "cas"
        and isinstance(pair, list | tuple)
        and len(pair) == 2
        and escaping.is_same(pair[1], value)
    )
