"""View models: the plain-text contents of each table and drawing of a report.

Every string from a run is truncated here by ``escape.escape_text``, and later HTML-escaped by the
templates. All lists are truncated too, which limits the size of the page.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from jepsen_like.report import escape as escaping
from jepsen_like.report import keys
from jepsen_like.report.counterexample import (
    BAR_HEIGHT_PX,
    ROW_HEIGHT_PX,
    TOP_MARGIN_PX,
    OperationBar,
    TableRow,
    TemporalRelation,
    TimelineLayout,
    text_width,
)
from jepsen_like.report.diagram import Diagram, MessageArrow
from jepsen_like.report.facts import Band, Slots, Step
from jepsen_like.report.operations import NS_PER_SECOND, Operation, count_outcomes

NAME_CHARS_MAX = 22
"""The maximum length of a name next to a timeline or a step."""
STEPS_MAX = 300
ERROR_ROWS_MAX = 20
FAULT_INTERVALS_MAX = 300
COUNTER_ROWS_MAX = 400
HEADER_STATS_MAX = 60
SLOT_ROWS_MAX = 300
NODE_COLUMNS_MAX = 32

CAPTION_WIDTH_PX = 270
"""The approximate width of the caption below the impossible operation's line, in pixels."""
LABEL_REPEAT_DISTANCE_PX = 400
"""The distance, in pixels, at which the bar of an unknown-outcome operation repeats its label.

The label is repeated if the bar starts this far to the left of the impossible operation.
"""
FAULT_ROW_HEIGHT_PX = 17
"""The height of a fault row below a timeline, in pixels."""

OUTCOME_SYMBOLS = {"ok": "", "fail": "✗ ", "info": "? "}
RELATION_LABELS: Mapping[TemporalRelation, str] = {
    "before": "before",
    "overlaps": "concurrent",
    "open": "earlier, outcome unknown",
    "this": "✖ impossible",
    "after": "after",
}


def format_seconds(time_s: float) -> str:
    """Format a time in seconds."""
    return f"{time_s:.6f} s"


def header_stats(
    counts: Mapping[str, int | float | str], operations: Sequence[Operation]
) -> list[tuple[str, str]]:
    """Return the header statistics. Operation counts are computed unless ``counts`` has them."""
    totals: dict[str, int | float | str] = {}
    if operations:
        totals.update(count_outcomes(operations))
    merged = {**totals, **counts}
    return [
        # A seed is an identifier, so it gets no thousands separators.
        (
            escaping.escape_text(name),
            escaping.format_number(str(value) if name == "seed" else value),
        )
        for name, value in list(merged.items())[:HEADER_STATS_MAX]
    ]


def step_rows(all_steps: Sequence[Step]) -> tuple[list[dict[str, Any]], int]:
    """Return the last steps, and the number of earlier steps omitted."""
    omitted = max(0, len(all_steps) - STEPS_MAX)
    rows = [
        {
            "number": number,
            "time": format_seconds(step.time_s),
            "who": escaping.escape_text(step.who, NAME_CHARS_MAX),
            "kind": _actor_kind(step.who),
            "text": escaping.escape_text(step.text, escaping.TEXT_CHARS_MAX),
            "wrong": step.wrong,
        }
        for number, step in enumerate(all_steps, 1)
        if number > omitted or step.wrong
    ]
    return rows, len(all_steps) - len(rows)


def _actor_kind(actor: str) -> str:
    if actor == "nemesis":
        return "nemesis"
    return {"n": "node", "c": "client"}.get(actor[:1] if actor[1:].isdigit() else "", "other")


# --- messages ------------------------------------------------------------------------------------


def diagram_view(layout: Diagram) -> dict[str, Any]:
    """Return the message diagram and the equivalent table."""
    center = layout.lanes[0][1] - 40 if layout.lanes else 0
    return {
        **layout._asdict(),
        "flights": [
            {
                **arrow._asdict(),
                "rightward": arrow.points_right,
                "talk": _actor_kind(arrow.sender) != "node" or _actor_kind(arrow.to) != "node",
                "title": _arrow_title(arrow),
            }
            for arrow in layout.flights
        ],
        "notes": [
            {**marker._asdict(), "x": center if marker.x is None else marker.x}
            for marker in layout.notes
        ],
        "table": [
            {
                "sent": format_seconds(arrow.sent_s),
                "sender": escaping.escape_text(arrow.sender, NAME_CHARS_MAX),
                "to": escaping.escape_text(arrow.to, NAME_CHARS_MAX),
                "text": arrow.full,
                "fate": arrow.fate,
                "came": arrow.fate
                if arrow.received_s is None
                else format_seconds(arrow.received_s),
            }
            for arrow in layout.flights
        ],
    }


def _arrow_title(arrow: MessageArrow) -> str:
    delivery = (
        arrow.fate if arrow.received_s is None else f"delivered {format_seconds(arrow.received_s)}"
    )
    actor = (
        f"{escaping.escape_text(arrow.sender, NAME_CHARS_MAX)} →"
        f" {escaping.escape_text(arrow.to, NAME_CHARS_MAX)}"
    )
    return f"{actor}: {arrow.full}\nsent {format_seconds(arrow.sent_s)}, {delivery}"


# --- impossible operations -----------------------------------------------------------------------


def timeline_view(layout: TimelineLayout, has_timestamps: bool) -> dict[str, Any]:
    """Return the view of one impossible operation. Times are omitted unless ``has_timestamps``."""
    names = [escaping.escape_text(str(process), NAME_CHARS_MAX) for process in layout.processes]
    faults = [
        (
            escaping.escape_text(fault, NAME_CHARS_MAX),
            layout.height + 22 + FAULT_ROW_HEIGHT_PX * row,
        )
        for row, fault in enumerate(layout.faults)
    ]
    name_width_max = max(
        text_width(name) for name in [*names, *(name for name, _ in faults), "12345"]
    )
    target = layout.operation
    return {
        "key": "" if layout.key.name is None else escaping.escape_text(layout.key.name),
        "label": escaping.label(target),
        "sentence": _explain_violation(layout, has_timestamps),
        "origin": layout.origin,
        "explained": [escaping.label(each) for each in layout.linearized],
        "explained_count": layout.linearized_count,
        "left_out": _format_omitted(layout),
        "names_width": name_width_max + 22,
        "bars_height": layout.height,
        "height": layout.height + 24 + FAULT_ROW_HEIGHT_PX * len(faults),
        "width": max(layout.width, CAPTION_WIDTH_PX + 4),
        "left": layout.left,
        "line": layout.line,
        "caption_end": max(layout.line, CAPTION_WIDTH_PX),
        "ticks": layout.ticks if has_timestamps else [],
        "timed": has_timestamps,
        "rows": [(name, TOP_MARGIN_PX + ROW_HEIGHT_PX * row) for row, name in enumerate(names)],
        "fault_rows": faults,
        "bars": [_bar_view(bar, layout.left, has_timestamps) for bar in layout.bars],
        "strips": [
            {
                "x": fault_bar.x,
                "y": faults[fault_bar.row][1],
                "width": fault_bar.width,
                "effects": fault_bar.band.effects,
                "title": _fault_title(fault_bar.band),
            }
            for fault_bar in layout.strips
        ],
        "told": [_table_row(each) for each in layout.rows],
    }


def _explain_violation(layout: TimelineLayout, has_timestamps: bool) -> str:
    target = layout.operation
    before = sum(each.invocation_index < target.invocation_index for each in layout.key.operations)
    actor = escaping.escape_text(str(target.process))
    when = format_seconds(target.start / NS_PER_SECOND)
    completion = (
        ""
        if target.stop is None
        else f" and completed at {format_seconds(target.stop / NS_PER_SECOND)}"
    )
    subject = (
        "This operation, invoked by process"
        f" {actor}{f' at {when}{completion}' if has_timestamps else ''},"
    )
    scope = "" if layout.key.name is None else " on this key"
    if not before:
        return f"{subject} cannot be linearized, although no operation{scope} precedes it."
    operations = "operation" if before == 1 else "operations"
    return (
        f"{subject} is the first{scope} that cannot be linearized. The {before:,} {operations}"
        " before it can"
        " be ordered consistently with real time and the model; adding it leaves no valid order."
    )


def _format_omitted(layout: TimelineLayout) -> str:
    labels: Mapping[TemporalRelation, str] = {
        "before": "before",
        "overlaps": "concurrent",
        "open": "earlier with an unknown outcome",
        "after": "after",
    }
    parts = [
        f"{layout.omitted[relation]:,} {text}"
        for relation, text in labels.items()
        if layout.omitted.get(relation)
    ]
    return ", ".join(parts)


def _bar_view(bar: OperationBar, left: float, has_timestamps: bool) -> dict[str, Any]:
    operation = bar.operation
    is_violation = bar.relation == "this"
    css_class = f"{operation.outcome} {bar.relation}" + (" bad" if is_violation else "")
    return {
        "x": bar.x,
        "y": TOP_MARGIN_PX + ROW_HEIGHT_PX * bar.row,
        "width": bar.width,
        "height": BAR_HEIGHT_PX,
        "label": bar.label,
        "label_places": _label_positions(bar, left),
        "open": bar.open,
        "wrong": is_violation,
        "hatched": operation.outcome == "fail",
        "look": css_class,
        "title": _bar_title(operation, RELATION_LABELS[bar.relation], has_timestamps),
    }


def _label_positions(bar: OperationBar, left: float) -> list[float]:
    """Return the x coordinates of a bar's label. A long open bar repeats it near the failure."""
    positions = [bar.x + 7]
    if bar.open and left - bar.x > LABEL_REPEAT_DISTANCE_PX:
        positions.append(left + 7)
    return positions


def _bar_title(operation: Operation, relation: str, has_timestamps: bool) -> str:
    row = _table_row(TableRow("before", operation, None))
    result = f": {row['result']}" if row["result"] else ""
    when = f"\nstarted {row['began']}, {row['took']}" if has_timestamps else ""
    return (
        f"{row['f']} {row['argument']}\n{relation}\nprocess {row['process']},"
        f" {operation.outcome}{result}{when}"
    )


def _table_row(each: TableRow) -> dict[str, Any]:
    operation = each.operation
    latency = operation.latency
    return {
        "wrong": each.relation == "this",
        "lies": RELATION_LABELS[each.relation],
        "order": "" if each.order is None else str(each.order),
        "process": escaping.escape_text(str(operation.process), NAME_CHARS_MAX),
        "f": escaping.escape_text(operation.f, escaping.CELL_CHARS_MAX),
        "argument": escaping.format_argument(operation, escaping.DETAIL_CHARS_MAX),
        "result": escaping.format_result(operation, escaping.DETAIL_CHARS_MAX),
        "outcome": operation.outcome,
        "sign": OUTCOME_SYMBOLS[operation.outcome],
        "began": format_seconds(operation.start / NS_PER_SECOND),
        "took": "no response" if latency is None else escaping.format_duration(latency),
    }


# --- faults, coverage points, slots --------------------------------------------------------------


def counter_rows(counts: Mapping[str, int]) -> list[dict[str, Any]]:
    """Return table rows with each name, its count, and its percentage of the largest count."""
    largest = max(counts.values(), default=0)
    return [
        {
            "name": escaping.escape_text(name),
            "count": escaping.format_number(count),
            "zero": count == 0,
            "share": round(100 * count / largest, 1) if largest else 0,
        }
        for name, count in list(counts.items())[:COUNTER_ROWS_MAX]
    ]


def fault_rows(fault_intervals: Sequence[Band]) -> list[dict[str, Any]]:
    """Return table rows for the first faults, ordered by start time."""
    ordered = sorted(fault_intervals, key=lambda band: (band.start_s, band.kind, band.target))
    return [
        {
            "start": format_seconds(band.start_s),
            "stop": format_seconds(band.stop_s),
            "kind": escaping.escape_text(band.kind),
            "target": escaping.escape_text(band.target),
            "effects": escaping.format_number(band.effects),
            "zero": band.effects == 0,
        }
        for band in ordered[:FAULT_INTERVALS_MAX]
    ]


def _fault_title(band: Band) -> str:
    return (
        f"{escaping.escape_text(band.kind)}"
        f" {escaping.escape_text(band.target)}\n{format_seconds(band.start_s)} to"
        f" {format_seconds(band.stop_s)}, {band.effects} effects"
    )


def slot_table(table: Slots) -> dict[str, Any]:
    """Return the last slots, and any earlier slots in which nodes decided different values."""
    diverged_rows = [index for index, (_, cells) in enumerate(table.rows) if _has_divergence(cells)]
    kept = {
        *diverged_rows[:SLOT_ROWS_MAX],
        *range(max(0, len(table.rows) - SLOT_ROWS_MAX), len(table.rows)),
    }
    rows = [
        {
            "slot": slot,
            "differs": _has_divergence(cells),
            "cells": [
                {
                    "text": escaping.escape_text(cell, escaping.DETAIL_CHARS_MAX) or "·",
                    "kind": _cell_kind(cell),
                }
                for cell in cells[:NODE_COLUMNS_MAX]
            ],
        }
        for index, (slot, cells) in enumerate(table.rows)
        if index in kept
    ]
    return {
        "nodes": [
            escaping.escape_text(node, NAME_CHARS_MAX) for node in table.nodes[:NODE_COLUMNS_MAX]
        ],
        "rows": rows,
        "differing": len(diverged_rows),
        "left_out": len(table.rows) - len(rows),
    }


def _has_divergence(cells: Sequence[str]) -> bool:
    return len({cell for cell in cells if cell.startswith("decided")}) > 1


def _cell_kind(cell: str) -> str:
    if not cell:
        return "empty"
    word = cell.split(" ", 1)[0]
    return word if word in ("decided", "accepted") else "other"


# --- operations ----------------------------------------------------------------------------------


def operation_row(each: keys.OperationStats, has_timestamps: bool) -> dict[str, Any]:
    """Return the table row for one operation name."""
    totals = [
        escaping.format_number(each.counts[name]) for name in ("operations", "ok", "fail", "info")
    ]
    latencies = [
        escaping.format_duration(latency) for latency in each.quantiles if has_timestamps
    ] or ["—"] * len(keys.QUANTILES)
    return {"name": escaping.escape_text(each.f), "figures": [*totals, *latencies]}


def error_row(text: str, outcome: str, count: int) -> dict[str, Any]:
    """Return the table row for one error. An empty message gets a default for its outcome."""
    default_text = "negative response" if outcome == "fail" else "no response was recorded"
    return {
        "error": escaping.escape_text(text),
        "silent": default_text,
        "outcome": outcome,
        "sign": OUTCOME_SYMBOLS[outcome],
        "count": escaping.format_number(count),
    }


def key_row(each: keys.KeyStats, has_timestamps: bool) -> dict[str, Any]:
    """Return the table row for one key."""
    totals = [
        escaping.format_number(each.counts[name]) for name in ("operations", "ok", "fail", "info")
    ]
    latency_max_text = (
        "—"
        if each.latency_max_ns is None or not has_timestamps
        else escaping.format_duration(each.latency_max_ns)
    )
    name = (
        "(one object)"
        if each.name is None
        else escaping.escape_text(each.name, escaping.CELL_CHARS_MAX)
    )
    return {
        "name": name,
        "wrong": each.violation is not None,
        "explained": "✓ yes" if each.is_valid else "not checked",
        "figures": [*totals, latency_max_text],
    }
