"""Layout of the timeline around the first operation that cannot be linearized.

The report calls that operation the *impossible operation*. The horizontal axis shows the order of
events, not elapsed time: each bar is wide enough for its label, and two bars overlap if and only if
the operations were concurrent. This module computes coordinates; the templates draw them.
"""

from __future__ import annotations

import unicodedata
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple

from jepsen_like.report import escape as escaping
from jepsen_like.report.explanations import explain_read
from jepsen_like.report.facts import Band
from jepsen_like.report.keys import KeyStats
from jepsen_like.report.operations import NS_PER_SECOND, Operation

PRECEDING_OPS_MAX = 40
"""The maximum number of earlier completed operations to show.

These are the operations that completed before the impossible operation started.
"""
CONCURRENT_OPS_MAX = 60
UNKNOWN_OPS_MAX = 12
"""The maximum number of earlier operations to show whose outcome is unknown.

The most recent ones are kept.
"""
FOLLOWING_OPS_MAX = 8
FAULT_INTERVALS_MAX = 60
"""The maximum number of faults shown; those closest to the impossible operation are kept."""
FAULT_KINDS_MAX = 10
"""The maximum number of fault types, each of which gets a row."""

ROW_HEIGHT_PX, BAR_HEIGHT_PX, TOP_MARGIN_PX = 28, 22, 26
EVENT_GAP_PX = 12
"""The minimum distance between two events, in pixels."""
CHAR_WIDTH_PX = 6.7
"""The width of one label character, in pixels."""

TemporalRelation = Literal["before", "overlaps", "open", "this", "after"]


class OperationBar(NamedTuple):
    """The bar of one operation. If the outcome is unknown, the bar is open-ended."""

    x: float
    width: float
    row: int
    label: str
    relation: TemporalRelation
    operation: Operation

    @property
    def open(self) -> bool:
        """Whether the outcome is unknown, so the operation may take effect at any later time."""
        return self.operation.outcome == "info"


class TableRow(NamedTuple):
    """A row of the operations table. ``order`` is its one-based linearization position."""

    relation: TemporalRelation
    operation: Operation
    order: int | None


class FaultBar(NamedTuple):
    """A fault interval, drawn below the bars in the row of its fault type."""

    x: float
    width: float
    row: int
    band: Band


class TimelineLayout(NamedTuple):
    """The layout of the timeline for one impossible operation.

    Attributes:
        key: The key of the operation.
        operation: The impossible operation.
        origin: Sentences that compare its result with the writes, or "".
        bars: The operations to draw.
        processes: The process of each row.
        ticks: The x coordinate and time label of each tick.
        rows: The table rows, in invocation order.
        linearized: The last operations of the longest linearization found.
        linearized_count: The full length of that linearization.
        omitted: The number of omitted operations, by relation.
        faults: The fault type of each row of strips.
        strips: The fault intervals to draw.
        left: The x coordinate at which the impossible operation starts.
        line: The x coordinate at which it ends. The other operations up to here are linearizable.
        width: The width of the drawing.
        height: The height of the drawing.
    """

    key: KeyStats
    operation: Operation
    origin: str
    bars: Sequence[OperationBar]
    processes: Sequence[int | str]
    ticks: Sequence[tuple[float, str]]
    rows: Sequence[TableRow]
    linearized: Sequence[Operation]
    linearized_count: int
    omitted: Mapping[TemporalRelation, int]
    faults: Sequence[str]
    strips: Sequence[FaultBar]
    left: float
    line: float
    width: float
    height: float


LINEARIZED_OPS_MAX = 24


def layout_timeline(
    key: KeyStats, linearized: Sequence[int], bands: Sequence[Band]
) -> TimelineLayout | None:
    """Lay out the timeline of a key's impossible operation, or return None if it has none."""
    target = key.violation
    if target is None:
        return None
    classified_ops = [(_classify_operation(each, target), each) for each in key.operations]
    chosen, omitted = _select_operations(classified_ops)
    order = {position: rank for rank, position in enumerate(linearized, 1)}
    rows = [TableRow(relation, each, order.get(each.invocation_index)) for relation, each in chosen]
    processes = sorted({each.process for _, each in chosen}, key=_process_sort_key)
    labels = _build_labels(chosen)
    xs, right = _x_coordinates([each for _, each in chosen], labels)
    bars = [
        OperationBar(
            xs[each.invocation_index],
            (right if each.known_completion_index is None else xs[each.known_completion_index])
            - xs[each.invocation_index],
            processes.index(each.process),
            labels[each.invocation_index],
            relation,
            each,
        )
        for relation, each in chosen
    ]
    visible_faults = _overlapping_faults(bands, chosen, target)
    faults = list(dict.fromkeys(band.kind for band in visible_faults))[:FAULT_KINDS_MAX]
    fault_bars = _layout_fault_bars(visible_faults, faults, _time_axis(chosen, xs), right)
    left, line = xs[target.invocation_index], right
    if target.completion_index is not None and target.outcome != "info":
        line = xs[target.completion_index]
    op_by_position = {each.invocation_index: each for each in key.operations}
    known = [op_by_position[position] for position in linearized if position in op_by_position]
    return TimelineLayout(
        key,
        target,
        explain_read(target, key.operations),
        bars,
        processes,
        _compute_ticks(chosen, xs),
        rows,
        known[-LINEARIZED_OPS_MAX:],
        len(known),
        omitted,
        faults,
        fault_bars,
        left,
        line,
        right,
        TOP_MARGIN_PX + ROW_HEIGHT_PX * len(processes) + 6,
    )


def _process_sort_key(process: int | str) -> tuple[int, int, str]:
    return (0, process, "") if isinstance(process, int) else (1, 0, process)


def _classify_operation(each: Operation, target: Operation) -> TemporalRelation:
    """Classify an operation relative to ``target``, by history position rather than timestamp."""
    if each.invocation_index == target.invocation_index:
        return "this"
    if target.completion_index is not None and each.invocation_index > target.completion_index:
        return "after"
    if (
        each.known_completion_index is not None
        and each.known_completion_index < target.invocation_index
    ):
        return "before"
    if each.known_completion_index is None and each.invocation_index < target.invocation_index:
        return "open"
    return "overlaps"


ClassifiedOperations = list[tuple[TemporalRelation, Operation]]


def _select_operations(
    classified_ops: ClassifiedOperations,
) -> tuple[ClassifiedOperations, dict[TemporalRelation, int]]:
    """Return the operations to show, in invocation order, and the omitted count per relation."""
    limits: dict[TemporalRelation, int] = {
        "before": PRECEDING_OPS_MAX,
        "overlaps": CONCURRENT_OPS_MAX,
        "open": UNKNOWN_OPS_MAX,
        "this": 1,
        "after": FOLLOWING_OPS_MAX,
    }
    chosen: ClassifiedOperations = []
    omitted: dict[TemporalRelation, int] = {}
    for relation, limit in limits.items():
        group = [pair for pair in classified_ops if pair[0] == relation]
        kept = group[:limit] if relation in ("after", "overlaps") else group[-limit:]
        chosen += kept
        omitted[relation] = len(group) - len(kept)
    chosen.sort(key=lambda pair: pair[1].invocation_index)
    return chosen, omitted


# --- coordinates ---------------------------------------------------------------------------------


def text_width(text: str) -> float:
    """Estimate the width of a label in pixels."""
    wide_char_count = sum(unicodedata.east_asian_width(char) in "WF" for char in text)
    return CHAR_WIDTH_PX * (len(text) + wide_char_count)


def _build_labels(chosen: ClassifiedOperations) -> dict[int, str]:
    """Return the label of each bar, keyed by the history position of its invocation."""
    symbols = {"ok": "", "fail": "✗ ", "info": "? "}
    return {
        each.invocation_index: ("✖ " if relation == "this" else symbols[each.outcome])
        + escaping.label(each)
        for relation, each in chosen
    }


def _x_coordinates(
    operations: Sequence[Operation], labels: Mapping[int, str]
) -> tuple[dict[int, float], float]:
    """Return the x coordinate of each event, keyed by history position, and the right edge."""
    events: list[tuple[int, Operation, bool]] = []
    for each in operations:
        events.append((each.invocation_index, each, True))
        if each.known_completion_index is not None:
            events.append((each.known_completion_index, each, False))
    events.sort(key=lambda event: event[0])
    xs: dict[int, float] = {}
    x = 4.0
    for position, operation, is_start in events:
        if not is_start:
            min_x = (
                xs[operation.invocation_index] + text_width(labels[operation.invocation_index]) + 14
            )
            x = max(x, min_x)
        xs[position] = x
        x += EVENT_GAP_PX
    right = x + EVENT_GAP_PX
    for each in operations:
        if each.known_completion_index is None:
            right = max(
                right, xs[each.invocation_index] + text_width(labels[each.invocation_index]) + 24
            )
    return xs, right


def _compute_ticks(
    chosen: ClassifiedOperations, xs: Mapping[int, float]
) -> list[tuple[float, str]]:
    """Return time ticks at invocations, spaced so that their labels do not overlap."""
    times = [each.start for _, each in chosen]
    decimals = 3 if max(times) - min(times) > NS_PER_SECOND // 10 else 6
    ticks: list[tuple[float, str]] = []
    for _, each in chosen:
        x = xs[each.invocation_index]
        if not ticks or x - ticks[-1][0] > 12 * CHAR_WIDTH_PX:
            ticks.append((x, f"{each.start / NS_PER_SECOND:.{decimals}f} s"))
    return ticks


def _time_axis(chosen: ClassifiedOperations, xs: Mapping[int, float]) -> list[tuple[float, float]]:
    """Return (time in seconds, x coordinate) for all events, in ascending order."""
    points = [(each.start / NS_PER_SECOND, xs[each.invocation_index]) for _, each in chosen]
    points += [
        (each.stop / NS_PER_SECOND, xs[each.known_completion_index])
        for _, each in chosen
        if each.stop is not None and each.known_completion_index is not None
    ]
    return sorted(points)


def _overlapping_faults(
    bands: Sequence[Band], chosen: ClassifiedOperations, target: Operation
) -> list[Band]:
    """Return the faults that overlap the time range of the timeline, ordered by start time.

    Earlier operations with an unknown outcome do not extend the range, because they may be very
    old.
    """
    starts = [each.start for relation, each in chosen if relation != "open"]
    first, last = min(starts) / NS_PER_SECOND, max(starts) / NS_PER_SECOND
    target_s = target.start / NS_PER_SECOND
    visible_bands = [band for band in bands if band.start_s <= last and band.stop_s >= first]
    visible_bands.sort(key=lambda band: max(band.start_s - target_s, target_s - band.stop_s))
    return sorted(visible_bands[:FAULT_INTERVALS_MAX], key=lambda band: band.start_s)


def _layout_fault_bars(
    bands: Sequence[Band], faults: Sequence[str], axis: Sequence[tuple[float, float]], right: float
) -> list[FaultBar]:
    """Position the faults by interpolating between the events of the timeline."""
    last = axis[-1][0]
    times = [time for time, _ in axis]
    fault_bars = []
    for band in bands:
        if band.kind in faults:
            x = _interpolate(axis, times, band.start_s, 0.0)
            end = right if band.stop_s > last else _interpolate(axis, times, band.stop_s, right)
            fault_bars.append(FaultBar(x, max(6.0, end - x), faults.index(band.kind), band))
    return fault_bars


def _interpolate(
    axis: Sequence[tuple[float, float]], times: Sequence[float], time: float, default: float
) -> float:
    after = bisect_right(times, time)
    if after == 0:
        return default
    if after == len(axis):
        return axis[-1][1]
    (start, x), (stop, next_x) = axis[after - 1], axis[after]
    fraction = (time - start) / (stop - start) if stop > start else 1.0
    return x + fraction * (next_x - x)
