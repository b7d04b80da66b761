"""Rules for task log watches: every change is delivered exactly once, in order.

A watch requests the changes after one revision, and returns all changes up to a later one. All
responses must agree with each other, across nodes and reconnects. They must also agree with the
responses to the operations that made the changes.
"""

from __future__ import annotations

from collections.abc import Mapping

from jepsen_like.checkers.task_changes import Change, changes
from jepsen_like.checkers.task_records import Delivery, Interval, Records

Event = tuple[str | None, str | None, int]
"""A task's ID, state and token."""

LEFT = {"dead": frozenset({"ready", "waiting", "blocked", "cancelled"})}
LEFT["cancelled"] = LEFT["dead"] - {"cancelled"}
"""The states that a dead or canceled task can change to. A retry revives it."""

Wrong = tuple[str, Interval]


def wrongly_watched(records: Records) -> Wrong | None:
    """Return a violation of the watch rules, or None."""
    story: dict[int, Event] = {}
    known = {change.revision: change for change in changes(records)}
    for delivery in records.deliveries:
        wrong = _gap(delivery) or _tell(delivery, story) or _denied(delivery, known)
        if wrong is not None:
            return wrong, delivery.interval
    told = _impossible(story)
    if told is None:
        return None
    revision, text = told
    interval = next(
        each.interval for each in records.deliveries if each.after < revision <= each.through
    )
    return text, interval


def _gap(delivery: Delivery) -> str | None:
    revisions = [event[0] for event in delivery.events]
    if revisions == list(range(delivery.after + 1, delivery.through + 1)):
        return None
    missing = set(range(delivery.after + 1, delivery.through + 1)) - set(revisions)
    if missing:
        return f"a watch omits revision {min(missing)}"
    return f"a watch of {delivery.after + 1} to {delivery.through} repeats or adds a revision"


def _tell(delivery: Delivery, story: dict[int, Event]) -> str | None:
    for revision, id_, state, token in delivery.events:
        told = (id_, state, token)
        if story.setdefault(revision, told) != told:
            return f"watches delivered both {story[revision]} and {told} for revision {revision}"
    return None


def _denied(delivery: Delivery, known: Mapping[int, Change]) -> str | None:
    for revision, id_, state, token in delivery.events:
        change = known.get(revision)
        if change is None:
            continue
        same = id_ == change.id and state in change.states
        if not same or (change.token is not None and token != change.token):
            return f"a watch saw {id_!r} {state} at revision {revision}, which was {change.id!r}"
    return None


def _impossible(story: Mapping[int, Event]) -> tuple[int, str] | None:
    """Return the first invalid state or token transition in the watch events, or None.

    Revisions that no watch covered may be missing. Such a gap is not a violation, but fewer checks
    apply to a transition that spans a gap.
    """
    last: dict[str, tuple[int, Event, int]] = {}
    stretch = previous = 0  # consecutive revisions share a stretch number
    for revision, event in sorted(story.items()):
        stretch += revision != previous + 1
        previous = revision
        id_ = event[0]
        if id_ is None:
            continue
        before = last.get(id_)
        last[id_] = (revision, event, stretch)
        if before is not None:
            wrong = _impossible_step(before[1], event, revision, gapless=before[2] == stretch)
            if wrong:
                return revision, f"{id_!r} {wrong} (events at revisions {before[0]} and {revision})"
    return None


def _impossible_step(before: Event, event: Event, revision: int, *, gapless: bool) -> str:
    (_, was, had), (_, state, token) = before, event
    if token < had:
        return f"has token {token} after {had}"
    if token > had and gapless and (state != "claimed" or token != revision):
        return f"has token {token} without a claim at that revision"
    if was == "done" or (gapless and was in LEFT and state not in LEFT[was]):
        return f"is {state} after it was {was}"
    return ""
