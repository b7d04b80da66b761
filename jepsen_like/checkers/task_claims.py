"""Rules for task claims: a claimed task must exist, be due, and not be held by another worker.

Each rule checks a whole history, and returns a violation or None. The rules for tokens and results
are in ``tasks``, and the rule for claim order is in ``task_order``.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import accumulate, pairwise
from math import inf

from jepsen_like.checkers.task_records import (
    Claimed,
    Interval,
    Records,
    Submitted,
    Task,
    Told,
    Wrong,
)


def submitted_first(records: Records) -> Wrong | None:
    """Check that no task is observed before its submission was invoked."""
    for id_, task in records.tasks.items():
        asked = min((each.interval.invoked for each in task.submits), default=inf)
        seen = [each.interval for each in task.claims]
        seen += [each.interval for each in task.shows if each.state is not None]
        for interval in seen:
            if interval.answered < asked:
                return f"{id_!r} was observed before it was submitted", interval
    return None


def dependencies_done(records: Records) -> Wrong | None:
    """Check that a task is claimed only after all its dependencies may have completed."""
    for id_, task in records.tasks.items():
        if not task.claims:
            continue
        for needed in dict.fromkeys(name for each in task.submits for name in each.after):
            before = records.tasks.get(needed)
            for claimed in task.claims:
                if before is None or not _may_be_done(before, claimed):
                    reason = f"{id_!r} was claimed before {needed!r} was done"
                    return reason, claimed.interval
    return None


def _may_be_done(task: Task, claimed: Claimed) -> bool:
    """Return whether the task may have been completed before the claim.

    Completions that were accepted or have an unknown outcome are considered.
    """
    return any(
        told.interval.invoked < claimed.interval.answered
        and (told.revision is None or told.revision < claimed.token)
        for told in task.completes
        if told.taken is not False
    )


def leases_last(records: Records) -> Wrong | None:
    """Check that a task is claimed again only after its lease, or its node's lease, has expired.

    The later claim took effect at its expiry time minus its lease duration (``until - lease``), on
    the replicated clock. A task is released immediately if it fails or is canceled, or if its node
    leaves or registers again. An extension can also shorten a lease.
    """
    for id_, task in records.tasks.items():
        claims = sorted(task.claims, key=lambda each: each.token)
        for first, later in pairwise(claims):
            if later.until is None or _until(task, first, later) <= _time(later):
                continue
            if first.node not in records.unsteady and not _let_go(records, task, first, later):
                reason = (
                    f"{id_!r} was claimed again before the lease of token {first.token} expired"
                )
                return reason, later.interval
    return None


def _until(task: Task, first: Claimed, later: Claimed) -> int:
    """Return the earliest possible expiry time of a claim's lease, or 0 if it is unknown.

    The last extension determines the expiry. Among concurrent extensions, any may be the last.
    """
    holds = [told for told in task.holds if told.token == first.token and told.taken is not False]
    sure = [told for told in holds if told.interval.answered < later.interval.invoked]
    last = max((told.interval.invoked for told in sure), default=-1)
    ends = [told.until for told in sure if told.interval.answered > last]
    ends += [told.until for told in holds if told not in sure]
    if not sure:
        ends.append(first.until)
    return min(end or 0 for end in ends)


def _time(claimed: Claimed) -> int:
    """Return the time of a claim on the replicated clock."""
    assert claimed.until is not None
    return claimed.until - claimed.lease


def _let_go(records: Records, task: Task, first: Claimed, later: Claimed) -> bool:
    """Return whether something other than lease expiry may have released the first claim."""
    by_hand = [told.interval for told in task.fails if told.taken is not False]
    by_hand += [told.interval for told in (*task.cancels, *task.retries) if told.taken is not False]
    until = -1  # lower bound on the expiry of the node's registration
    for each in records.registrations:
        if each.node != first.node or each.interval.invoked > later.interval.answered:
            continue
        if each.registration == first.registration:
            known = each.interval.answered < later.interval.invoked and each.until is not None
            until = max(until, each.until or 0) if known else until
        elif not each.renews:
            by_hand.append(each.interval)
    by_hand = [
        interval
        for interval in by_hand
        if interval.answered > first.interval.invoked and interval.invoked < later.interval.answered
    ]
    return bool(by_hand) or until <= _time(later)


def claims_fit(records: Records) -> Wrong | None:
    """Check that claims respect the recorded constraints: node, attempts, start and deadline."""
    times = _Times(records)
    for id_, task in records.tasks.items():
        for asked in task.submits[:1]:
            for claimed in task.claims:
                text = _unfit(asked, claimed, times)
                if text:
                    return f"{id_!r} was claimed {text}", claimed.interval
    return None


class _Times:
    """Bounds on the replicated time of an operation, from the claims before and after it."""

    def __init__(self, records: Records) -> None:
        claims = {
            claimed.interval: _time(claimed)
            for task in records.tasks.values()
            for claimed in task.claims
            if claimed.until is not None
        }
        self._answered = sorted((interval.answered, time) for interval, time in claims.items())
        self._invoked = sorted((interval.invoked, time) for interval, time in claims.items())
        # The replicated clock is monotonic, so it agrees with the real-time order.
        self._earliest = list(accumulate((time for _, time in self._answered), max))
        latest = accumulate((time for _, time in reversed(self._invoked)), min)
        self._latest = list(latest)[::-1]

    def earliest(self, interval: Interval) -> float:
        """Return a lower bound on the replicated time of an operation."""
        before = bisect_left(self._answered, (interval.invoked, -inf))
        return self._earliest[before - 1] if before else -inf

    def latest(self, interval: Interval) -> float:
        """Return an upper bound on the replicated time of an operation."""
        after = bisect_right(self._invoked, (interval.answered, inf))
        return self._latest[after] if after < len(self._latest) else inf


def _unfit(asked: Submitted, claimed: Claimed, times: _Times) -> str:
    if asked.node is not None and claimed.node != asked.node:
        return f"for node {claimed.node}, which cannot run it"
    if asked.attempts is not None and claimed.attempt > asked.attempts:
        return f"{claimed.attempt} times, but the limit is {asked.attempts}"
    if claimed.until is None:
        return ""
    begin: float = asked.not_before
    deadline: float = asked.deadline or inf
    if asked.not_before_in:
        begin = max(begin, times.earliest(asked.interval) + asked.not_before_in)
    if asked.deadline_in:
        deadline = min(deadline, times.latest(asked.interval) + asked.deadline_in)
    if _time(claimed) < begin:
        return "before its start time"
    return "after its deadline" if deadline <= _time(claimed) else ""


def registrations_fence(records: Records) -> Wrong | None:
    """Check that a superseded node registration can neither claim nor keep tasks."""
    known: dict[str, list[tuple[int, float]]] = {}  # by node: (registration, response position)
    for each in records.registrations:
        if each.registration is not None and not each.renews:
            known.setdefault(each.node, []).append((each.registration, each.interval.answered))
    for node in known.values():
        node.sort()
    for id_, task in records.tasks.items():
        for claimed in task.claims:
            node = known.get(claimed.node, [])
            at = bisect_right(node, (claimed.registration, inf))
            if at == len(node):
                continue
            later, answered = node[at]
            if claimed.token > later:
                return f"{id_!r} was claimed with a superseded registration", claimed.interval
            for told in (*task.holds, *task.completes, *task.fails):
                first = told.revision is not None and told.revision > later
                outlived = told.token == claimed.token and told.taken
                outlived = outlived and (first or told.interval.invoked > answered)
                if outlived and not _repeats(task, told):
                    text = f"{id_!r}: token {told.token} outlived its node's registration"
                    return text, told.interval
    return None


def _repeats(task: Task, told: Told) -> bool:
    """Return whether a completion may repeat an earlier one, and so is accepted at any time."""
    return told in task.completes and any(
        each.interval.invoked < told.interval.invoked and each.taken is not False
        for each in task.completes
    )
