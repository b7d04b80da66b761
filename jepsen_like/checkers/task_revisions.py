"""Rules for the task log's revision counter: tokens, revisions, and reads at a revision.

Each rule checks a whole history, and returns a violation or None.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import pairwise
from math import inf

from jepsen_like.checkers.fast_paths import Ranked, out_of_rank
from jepsen_like.checkers.task_changes import OPEN, Change, changes
from jepsen_like.checkers.task_records import UNTOLD, Interval, Records, Shown, Task, Wrong


def _made(records: Records) -> Iterator[tuple[int, Interval]]:
    """Yield (revision, interval) for each operation that is known to have created a revision."""
    for change in changes(records):
        yield change.revision, change.interval
    for each in records.registrations:
        if each.registration is not None and not each.renews:
            yield each.registration, each.interval


def _reflected(records: Records) -> Iterator[tuple[int, Interval]]:
    for page in records.pages:
        if page.revision is not None:
            yield page.revision, page.interval
    for task in records.tasks.values():
        for shown in task.shows:
            if shown.revision is not None and shown.result is not UNTOLD:
                yield shown.revision, shown.interval


def counter_rises(records: Records) -> Wrong | None:
    """Check that revisions are unique and increase in real-time order."""
    made = sorted(_made(records))
    for (revision, _), (other, interval) in pairwise(made):
        if revision == other:
            return f"token or revision {revision} was issued twice", interval
    ranked = [Ranked(2 * revision, *interval) for revision, interval in made]
    ranked += [Ranked(2 * revision + 1, *interval) for revision, interval in _reflected(records)]
    late = out_of_rank(ranked)
    if late is None:
        return None
    reason = f"revision {int(late.rank) // 2} was returned before a lower one was requested"
    return reason, Interval(late.invoked, late.answered)


def tokens_known(records: Records) -> Wrong | None:
    """Check that each accepted token came from a claim, possibly one with an unknown outcome."""
    for id_, task in records.tasks.items():
        given = {claimed.token for claimed in task.claims}
        used = [told for told in _accepted(task) if told[0] not in given]
        for token, interval in used:
            if not any(lost.invoked < interval.answered for lost in records.lost_claims):
                return f"{id_!r} has token {token}, which no claim returned", interval
    return None


def _accepted(task: Task) -> Iterator[tuple[int, Interval]]:
    for told in (*task.holds, *task.completes, *task.fails):
        if told.taken:
            yield told.token, told.interval
    for shown in task.shows:
        if shown.token:
            yield shown.token, shown.interval


def reads_reflect(records: Records) -> Wrong | None:
    """Check that a read at a revision reflects all changes up to it, and no later ones."""
    by_task: dict[str, list[Change]] = {}
    for change in changes(records):
        by_task.setdefault(change.id, []).append(change)
    for id_, known in by_task.items():
        created = next((each.created for each in records.tasks[id_].submits if each.created), None)
        if created is not None and known[0].revision < created:
            return f"{id_!r} was changed before it was created", known[0].interval
        for shown in records.tasks[id_].shows:
            if shown.revision is not None and _denied(known, created, shown, shown.revision):
                text = f"{id_!r} cannot have been {shown.state} at revision {shown.revision}"
                return text, shown.interval
    return None


def _denied(known: list[Change], created: int | None, shown: Shown, revision: int) -> bool:
    """Return whether a read contradicts the known changes at its revision."""
    at = bisect_right(known, revision, key=lambda change: change.revision)
    tokens = [change.token for change in known[:at] if change.token is not None]
    if not shown.token <= revision or shown.token < max(tokens, default=0):
        return True
    if created is not None and (shown.state is not None) != (created <= revision):
        return True
    if at and known[at - 1].revision == revision and shown.state not in known[at - 1].states:
        return True
    done = next((change.revision for change in known if "done" in change.states), None)
    return done is not None and (shown.state == "done") != (done <= revision)


def claims_whole(records: Records) -> Wrong | None:
    """Check that a claim of several tasks is atomic: no other operation sees part of it."""
    spans: dict[Interval, list[int]] = {}
    for task in records.tasks.values():
        for claimed in task.claims:
            spans.setdefault(claimed.interval, []).append(claimed.token)
    known = sorted([*_made(records), *_reflected(records)])
    for interval, tokens in spans.items():
        at = bisect_left(known, (min(tokens), Interval(-1, -1)))
        while at < len(known) and known[at][0] < max(tokens):
            revision, other = known[at]
            if other != interval:
                return f"revision {revision} falls inside a multi-task claim", other
            at += 1
    return None


# --- lists ----------------------------------------------------------------------------------------


def lists_whole(records: Records) -> Wrong | None:
    """Check that list queries omit no task.

    A list must include every task that was acknowledged before the query started, or created at or
    before the revision of the list.
    """
    known = sorted(
        (change.revision, change.id, change.interval)
        for change in changes(records)
        if change.states is OPEN
    )
    for page in records.pages:
        for id_, at in page.ids.items():
            if not page.after < at <= (inf if page.through is None else page.through):
                return f"a list contains {id_!r}, which is outside the page's range", page.interval
        revision = -1 if page.revision is None else page.revision
        for created, id_, interval in known[bisect_right(known, page.after, key=_revision) :]:
            if page.through is not None and created > page.through:
                break
            due = interval.answered < page.interval.invoked or created <= revision
            if due and page.ids.get(id_) != created:
                return f"a list omits {id_!r}, which was submitted", page.interval
    return None


def _revision(known: tuple[int, str, Interval]) -> int:
    return known[0]
