"""Rules for task log watches: every change is delivered exactly once, in order.

A watch requests the changes after one revision, and returns all changes up to a later one. All
responses must agree with each other, across nodes and reconnects. They must also agree with the
responses to the operations that made the changes.
"""

from __future__ import annotations

from collections.abc import Mapping

from jepsen_like.checkers.task_changes import Change, collect_changes
from jepsen_like.checkers.task_records import Interval, TaskHistory, WatchResponse

Event = tuple[str | None, str | None, int]
"""A task's ID, state and token."""

TERMINAL_STATE_TRANSITIONS = {"dead": frozenset({"ready", "waiting", "blocked", "cancelled"})}
TERMINAL_STATE_TRANSITIONS["cancelled"] = TERMINAL_STATE_TRANSITIONS["dead"] - {"cancelled"}
"""The states that a dead or canceled task can change to. A retry revives it."""

Violation = tuple[str, Interval]


def check_task_watches(records: TaskHistory) -> Violation | None:
    """Return a violation of the watch rules, or None."""
    events: dict[int, Event] = {}
    known = {change.revision: change for change in collect_changes(records)}
    for delivery in records.deliveries:
        violation = (
            _find_gap(delivery)
            or _merge_events(delivery, events)
            or _find_contradiction(delivery, known)
        )
        if violation is not None:
            return violation, delivery.interval
    bad_transition = _find_invalid_transition(events)
    if bad_transition is None:
        return None
    revision, text = bad_transition
    interval = next(
        each.interval for each in records.deliveries if each.after < revision <= each.through
    )
    return text, interval


def _find_gap(delivery: WatchResponse) -> str | None:
    revisions = [event[0] for event in delivery.events]
    if revisions == list(range(delivery.after + 1, delivery.through + 1)):
        return None
    missing = set(range(delivery.after + 1, delivery.through + 1)) - set(revisions)
    if missing:
        return f"a watch omits revision {min(missing)}"
    return f"a watch of {delivery.after + 1} to {delivery.through} repeats or adds a revision"


def _merge_events(delivery: WatchResponse, events: dict[int, Event]) -> str | None:
    for revision, id_, state, token in delivery.events:
        event = (id_, state, token)
        if events.setdefault(revision, event) != event:
            return f"watches delivered both {events[revision]} and {event} for revision {revision}"
    return None


def _find_contradiction(delivery: WatchResponse, known: Mapping[int, Change]) -> str | None:
    for revision, id_, state, token in delivery.events:
        change = known.get(revision)
        if change is None:
            continue
        is_match = id_ == change.id and state in change.states
        if not is_match or (change.token is not None and token != change.token):
            return f"a watch saw {id_!r} {state} at revision {revision}, which was {change.id!r}"
    return None


def _find_invalid_transition(events: Mapping[int, Event]) -> tuple[int, str] | None:
    """Return the first invalid state or token transition in the watch events, or None.

    Revisions that no watch covered may be missing. Such a gap is not a violation, but fewer checks
    apply to a transition that spans a gap.
    """
    last: dict[str, tuple[int, Event, int]] = {}
    segment = previous = 0  # consecutive revisions share a stretch number
    for revision, event in sorted(events.items()):
        segment += revision != previous + 1
        previous = revision
        id_ = event[0]
        if id_ is None:
            continue
        before = last.get(id_)
        last[id_] = (revision, event, segment)
        if before is not None:
            violation = _check_transition(
                before[1], event, revision, is_contiguous=before[2] == segment
            )
            if violation:
                return (
                    revision,
                    f"{id_!r} {violation} (events at revisions {before[0]} and {revision})",
                )
    return None


def _check_transition(before: Event, event: Event, revision: int, *, is_contiguous: bool) -> str:
    (_, old_state, old_token), (_, state, token) = before, event
    if token < old_token:
        return f"has token {token} after {old_token}"
    if token > old_token and is_contiguous and (state != "claimed" or token != revision):
        return f"has token {token} without a claim at that revision"
    if old_state == "done" or (
        is_contiguous
        and old_state in TERMINAL_STATE_TRANSITIONS
        and state not in TERMINAL_STATE_TRANSITIONS[old_state]
    ):
        return f"is {state} after it was {old_state}"
    return ""
