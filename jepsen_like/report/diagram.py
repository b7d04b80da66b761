"""Layout of the message sequence diagram, with one lane per node or client.

The vertical axis shows the order of events, not elapsed time, so that bursts of messages stay
readable. This module computes coordinates; the templates draw them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal, NamedTuple

from jepsen_like.report import escape as escaping
from jepsen_like.report.facts import Arrow, Step

PRECEDING_MESSAGES_MAX = 110
"""The maximum number of messages shown before the violation."""
FOLLOWING_MESSAGES_MAX = 10
LANES_MAX = 24
"""The maximum number of lanes, which limits the page width. The busiest lanes are kept."""
STEPS_MAX = 80

GUTTER_WIDTH_PX = 96
"""The width of the timestamp column on the left, in pixels."""
LANE_WIDTH_PX = 172
SEND_ROW_HEIGHT_PX, RECEIVE_ROW_HEIGHT_PX, STEP_ROW_HEIGHT_PX = 21, 13, 24
CHAR_WIDTH_PX = 6.7
"""The width of one character, in pixels."""
NAME_CHARS_MAX = 12
MESSAGE_CHARS_MAX = 64
STEP_CHARS_MAX = 90

DeliveryStatus = Literal["arrived", "lost", "in flight"]


class MessageArrow(NamedTuple):
    """The arrow of one message. ``text`` is "" if an adjacent arrow has the same label."""

    sender: str
    to: str
    sent_s: float
    received_s: float | None

    x: float
    y: float
    to_x: float
    to_y: float
    fate: DeliveryStatus
    text: str
    full: str

    @property
    def points_right(self) -> bool:
        """Whether the label is drawn to the right of the sender."""
        return self.to_x >= self.x


class StepMarker(NamedTuple):
    """The marker of one step. ``x`` is None if the step belongs to no lane."""

    x: float | None
    y: float
    number: int
    text: str
    wrong: bool


class Diagram(NamedTuple):
    """The layout of the diagram, and the numbers of omitted messages and lanes."""

    lanes: Sequence[tuple[str, float]]
    flights: Sequence[MessageArrow]
    notes: Sequence[StepMarker]
    times: Sequence[tuple[float, str]]
    width: float
    height: float
    left_out: int
    lanes_left_out: int


class _Event(NamedTuple):
    time: float
    rank: float  # orders events with equal times
    part: int  # 0 for the send, 1 for the delivery
    arrow: int | None
    step: int | None


def layout_diagram(arrows: Sequence[Arrow], all_steps: Sequence[Step]) -> Diagram | None:
    """Lay out the messages around the violation, or return None if there are no messages."""
    drawable_arrows = [
        each for each in arrows if each.sender and each.to and each.sender != each.to
    ]
    if not drawable_arrows:
        return None
    chosen = _select_arrows(drawable_arrows, all_steps)
    names, omitted_lanes = _select_lanes(chosen)
    lanes = {
        name: GUTTER_WIDTH_PX + LANE_WIDTH_PX * (index + 0.5) for index, name in enumerate(names)
    }
    chosen = [each for each in chosen if each.sender in lanes and each.to in lanes]
    omitted = len(drawable_arrows) - len(chosen)
    steps = _select_steps(all_steps, chosen, omitted)
    events = _build_events(chosen, all_steps, steps)
    rows, times, height = _layout_rows(events, chosen)
    message_arrows = _layout_arrows(chosen, lanes, rows, height)
    markers = [
        StepMarker(
            lanes.get(all_steps[step].who),
            y,
            step + 1,
            escaping.escape_text(all_steps[step].text, STEP_CHARS_MAX),
            all_steps[step].wrong,
        )
        for (kind, step, _), y in rows.items()
        if kind == "step"
    ]
    labels = [(escaping.escape_text(name, NAME_CHARS_MAX), x) for name, x in lanes.items()]
    ends = [(marker.x or GUTTER_WIDTH_PX) + CHAR_WIDTH_PX * len(marker.text) for marker in markers]
    ends += [
        arrow.x + CHAR_WIDTH_PX * len(arrow.text) for arrow in message_arrows if arrow.points_right
    ]
    width = max([GUTTER_WIDTH_PX + LANE_WIDTH_PX * len(names), *ends]) + 40
    return Diagram(labels, message_arrows, markers, times, width, height, omitted, omitted_lanes)


def _select_arrows(arrows: Sequence[Arrow], all_steps: Sequence[Step]) -> list[Arrow]:
    """Return the last messages before the violation (or the end), and a few after it."""
    ordered = sorted(arrows, key=lambda each: each.sent_s)
    violation_times = [step.time_s for step in all_steps if step.wrong]
    cutoff = max(violation_times, default=ordered[-1].sent_s)
    before = [each for each in ordered if each.sent_s <= cutoff]
    after = [each for each in ordered if each.sent_s > cutoff]
    return before[-PRECEDING_MESSAGES_MAX:] + after[:FOLLOWING_MESSAGES_MAX]


def _select_lanes(arrows: Sequence[Arrow]) -> tuple[list[str], int]:
    """Return the lane names (nodes, then clients, then others) and the number omitted."""
    message_counts: dict[str, int] = {}
    for arrow in arrows:
        for name in (arrow.sender, arrow.to):
            message_counts[name] = message_counts.get(name, 0) + 1
    kept = sorted(message_counts, key=lambda name: -message_counts[name])[:LANES_MAX]
    return sorted(kept, key=_lane_sort_key), len(message_counts) - len(kept)


def _lane_sort_key(name: str) -> tuple[int, int, str]:
    found = re.fullmatch(r"([nc])(\d{1,9})", name)
    return (2, 0, name) if found is None else ("nc".index(found[1]), int(found[2]), name)


def _select_steps(all_steps: Sequence[Step], arrows: Sequence[Arrow], omitted: int) -> list[int]:
    """Return the indexes of the steps within the diagram's time range, and of the violation."""
    first = arrows[0].sent_s
    last = max(each.sent_s if each.received_s is None else each.received_s for each in arrows)
    if omitted == 0:
        first = min((step.time_s for step in all_steps), default=first)
    visible_steps = [
        index for index, step in enumerate(all_steps) if step.wrong or first <= step.time_s <= last
    ]
    return visible_steps[-STEPS_MAX:]


def _build_events(
    arrows: Sequence[Arrow], all_steps: Sequence[Step], steps: Sequence[int]
) -> list[_Event]:
    events: list[_Event] = []
    for index, arrow in enumerate(arrows):
        events.append(_Event(arrow.sent_s, index, 0, index, None))
        if arrow.received_s is not None:
            received = max(arrow.sent_s, arrow.received_s)
            events.append(_Event(received, index, 1, index, None))
    for index in steps:
        rank = float("inf") if all_steps[index].wrong else -1.0
        events.append(_Event(all_steps[index].time_s, rank, index, None, index))
    events.sort(key=lambda event: event[:3])
    return events


_EventKey = tuple[str, int, int]
"""Identifies an event: ("arrow", index, part) or ("step", index, 0)."""


def _layout_rows(
    events: Sequence[_Event], arrows: Sequence[Arrow]
) -> tuple[dict[_EventKey, float], list[tuple[float, str]], float]:
    """Return the y coordinate of each event, the time labels, and the total height.

    Identical messages that one sender sends at the same time share a row.
    """
    rows: dict[_EventKey, float] = {}
    times: list[tuple[float, str]] = []
    y, before, last_label_time = 8.0, None, -1.0
    for event in events:
        broadcast_key = None
        if event.arrow is None:
            y += STEP_ROW_HEIGHT_PX
            rows["step", event.step or 0, 0] = y
        else:
            arrow = arrows[event.arrow]
            broadcast_key = (event.time, arrow.sender, arrow.text) if event.part == 0 else None
            if broadcast_key is None:
                y += RECEIVE_ROW_HEIGHT_PX
            elif broadcast_key != before:
                y += SEND_ROW_HEIGHT_PX
            rows["arrow", event.arrow, event.part] = y
        before = broadcast_key
        if event.time != last_label_time and (
            not times or y - times[-1][0] >= SEND_ROW_HEIGHT_PX - 1
        ):
            times.append((y, f"{event.time:.6f}"))
            last_label_time = event.time
    return rows, times, y + 34


def _layout_arrows(
    arrows: Sequence[Arrow], lanes: dict[str, float], rows: dict[_EventKey, float], height: float
) -> list[MessageArrow]:
    message_arrows: list[MessageArrow] = []
    labeled_keys: set[tuple[float, str, str]] = set()
    for index, arrow in enumerate(arrows):
        x, to_x, y = lanes[arrow.sender], lanes[arrow.to], rows["arrow", index, 0]
        status: DeliveryStatus = "arrived"
        if arrow.received_s is not None:
            to_y = rows["arrow", index, 1]
        else:
            status = "in flight" if arrow.in_flight else "lost"
            to_x = x + (to_x - x) * (0.8 if arrow.in_flight else 0.45)
            to_y = min(height - 12, y + RECEIVE_ROW_HEIGHT_PX * 2)
        full = escaping.escape_text(arrow.text, escaping.DETAIL_CHARS_MAX)
        key = (y, arrow.sender, arrow.text)
        # A label that extends to the left must not overlap the timestamps.
        max_chars = MESSAGE_CHARS_MAX if to_x >= x else int((x - GUTTER_WIDTH_PX) / CHAR_WIDTH_PX)
        text = (
            "" if key in labeled_keys else escaping.shorten(full, min(max_chars, MESSAGE_CHARS_MAX))
        )
        labeled_keys.add(key)
        message_arrows.append(
            MessageArrow(
                arrow.sender,
                arrow.to,
                arrow.sent_s,
                arrow.received_s,
                x,
                y,
                to_x,
                to_y,
                status,
                text,
                full,
            )
        )
    return message_arrows
