"""Rules for the task log's revision counter: tokens, revisions, and reads at a revision.

Each rule checks a whole history, and returns a violation or None.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import pairwise
from math import inf

from jepsen_like.checkers.fast_paths import RankedOperation, find_rank_inversion
from jepsen_like.checkers.task_changes import OPEN_STATES, Change, collect_changes
from jepsen_like.checkers.task_records import (
    RESULT_OMITTED,
    Interval,
    Task,
    TaskHistory,
    TaskRead,
    Violation,
)


def _created_revisions(records: TaskHistory) -> Iterator[tuple[int, Interval]]:
    """Yield (revision, interval) for each operation that is known to have created a revision."""
    for change in collect_changes(records):
        yield change.revision, change.interval
    for each in records.registrations:
        if each.registration is not None and not each.is_renewal:
            yield each.registration, each.interval


def _observed_revisions(records: TaskHistory) -> Iterator[tuple[int, Interval]]:
    for page in records.pages:
        if page.revision is not None:
            yield page.revision, page.interval
    for task in records.tasks.values():
        for read in task.reads:
            if read.revision is not None and read.result is not RESULT_OMITTED:
                yield read.revision, read.interval


def check_revision_order(records: TaskHistory) -> Violation | None:
    """Check that revisions are unique and increase in real-time order."""
    created = sorted(_created_revisions(records))
    for (revision, _), (other, interval) in pairwise(created):
        if revision == other:
            return f"token or revision {revision} was issued twice", interval
    ranked_ops = [RankedOperation(2 * revision, *interval) for revision, interval in created]
    ranked_ops += [
        RankedOperation(2 * revision + 1, *interval)
        for revision, interval in _observed_revisions(records)
    ]
    inversion = find_rank_inversion(ranked_ops)
    if inversion is None:
        return None
    reason = f"revision {int(inversion.rank) // 2} was returned before a lower one was requested"
    return reason, Interval(inversion.invoked, inversion.completed)


def check_token_origin(records: TaskHistory) -> Violation | None:
    """Check that each accepted token came from a claim, possibly one with an unknown outcome."""
    for id_, task in records.tasks.items():
        issued_tokens = {claim.token for claim in task.claims}
        unissued_tokens = [
            outcome for outcome in _accepted_tokens(task) if outcome[0] not in issued_tokens
        ]
        for token, interval in unissued_tokens:
            if not any(lost.invoked < interval.completed for lost in records.indeterminate_claims):
                return f"{id_!r} has token {token}, which no claim returned", interval
    return None


def _accepted_tokens(task: Task) -> Iterator[tuple[int, Interval]]:
    for outcome in (*task.extensions, *task.completions, *task.failures):
        if outcome.accepted:
            yield outcome.token, outcome.interval
    for read in task.reads:
        if read.token:
            yield read.token, read.interval


def check_read_consistency(records: TaskHistory) -> Violation | None:
    """Check that a read at a revision reflects all changes up to it, and no later ones."""
    changes_by_task: dict[str, list[Change]] = {}
    for change in collect_changes(records):
        changes_by_task.setdefault(change.id, []).append(change)
    for id_, known in changes_by_task.items():
        created = next(
            (each.created for each in records.tasks[id_].submissions if each.created), None
        )
        if created is not None and known[0].revision < created:
            return f"{id_!r} was changed before it was created", known[0].interval
        for read in records.tasks[id_].reads:
            if read.revision is not None and _read_contradicts_changes(
                known, created, read, read.revision
            ):
                text = f"{id_!r} cannot have been {read.state} at revision {read.revision}"
                return text, read.interval
    return None


def _read_contradicts_changes(
    known: list[Change], created: int | None, read: TaskRead, revision: int
) -> bool:
    """Return whether a read contradicts the known changes at its revision."""
    at = bisect_right(known, revision, key=lambda change: change.revision)
    tokens = [change.token for change in known[:at] if change.token is not None]
    if not read.token <= revision or read.token < max(tokens, default=0):
        return True
    if created is not None and (read.state is not None) != (created <= revision):
        return True
    if at and known[at - 1].revision == revision and read.state not in known[at - 1].states:
        return True
    done = next((change.revision for change in known if "done" in change.states), None)
    return done is not None and (read.state == "done") != (done <= revision)


def check_claim_atomicity(records: TaskHistory) -> Violation | None:
    """Check that a claim of several tasks is atomic: no other operation sees part of it."""
    spans: dict[Interval, list[int]] = {}
    for task in records.tasks.values():
        for claim in task.claims:
            spans.setdefault(claim.interval, []).append(claim.token)
    known = sorted([*_created_revisions(records), *_observed_revisions(records)])
    for interval, tokens in spans.items():
        at = bisect_left(known, (min(tokens), Interval(-1, -1)))
        while at < len(known) and known[at][0] < max(tokens):
            revision, other = known[at]
            if other != interval:
                return f"revision {revision} falls inside a multi-task claim", other
            at += 1
    return None


# --- lists ----------------------------------------------------------------------------------------


def check_list_completeness(records: TaskHistory) -> Violation | None:
    """Check that list queries omit no task.

    A list must include every task that was acknowledged before the query started, or created at or
    before the revision of the list.
    """
    known = sorted(
        (change.revision, change.id, change.interval)
        for change in collect_changes(records)
        if change.states is OPEN_STATES
    )
    for page in records.pages:
        for id_, at in page.ids.items():
            if not page.after < at <= (inf if page.through is None else page.through):
                return f"a list contains {id_!r}, which is outside the page's range", page.interval
        revision = -1 if page.revision is None else page.revision
        for created, id_, interval in known[bisect_right(known, page.after, key=_revision_key) :]:
            if page.through is not None and created > page.through:
                break
            must_be_listed = interval.completed < page.interval.invoked or created <= revision
            if must_be_listed and page.ids.get(id_) != created:
                return f"a list omits {id_!r}, which was submitted", page.interval
    return None


def _revision_key(known: tuple[int, str, Interval]) -> int:
    return known[0]
