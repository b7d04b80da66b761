"""Rules for task claims: a claimed task must exist, be due, and not be held by another worker.

Each rule checks a whole history, and returns a violation or None. The rules for tokens and results
are in ``tasks``, and the rule for claim order is in ``task_order``.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import accumulate, pairwise
from math import inf

from jepsen_like.checkers.task_records import (
    Claim,
    Interval,
    Submission,
    Task,
    TaskHistory,
    TaskOutcome,
    Violation,
)


def check_submit_before_use(records: TaskHistory) -> Violation | None:
    """Check that no task is observed before its submission was invoked."""
    for id_, task in records.tasks.items():
        submitted_at = min((each.interval.invoked for each in task.submissions), default=inf)
        seen = [each.interval for each in task.claims]
        seen += [each.interval for each in task.reads if each.state is not None]
        for interval in seen:
            if interval.completed < submitted_at:
                return f"{id_!r} was observed before it was submitted", interval
    return None


def check_dependencies(records: TaskHistory) -> Violation | None:
    """Check that a task is claimed only after all its dependencies may have completed."""
    for id_, task in records.tasks.items():
        if not task.claims:
            continue
        for dependency_id in dict.fromkeys(
            name for each in task.submissions for name in each.after
        ):
            dependency = records.tasks.get(dependency_id)
            for claim in task.claims:
                if dependency is None or not _may_be_done(dependency, claim):
                    reason = f"{id_!r} was claimed before {dependency_id!r} was done"
                    return reason, claim.interval
    return None


def _may_be_done(task: Task, claim: Claim) -> bool:
    """Return whether the task may have been completed before the claim.

    Completions that were accepted or have an unknown outcome are considered.
    """
    return any(
        outcome.interval.invoked < claim.interval.completed
        and (outcome.revision is None or outcome.revision < claim.token)
        for outcome in task.completions
        if outcome.accepted is not False
    )


def check_lease_expiry(records: TaskHistory) -> Violation | None:
    """Check that a task is claimed again only after its lease, or its node's lease, has expired.

    The later claim took effect at its expiry time minus its lease duration (``until - lease``), on
    the replicated clock. A task is released immediately if it fails or is canceled, or if its node
    leaves or registers again. An extension can also shorten a lease.
    """
    for id_, task in records.tasks.items():
        claims = sorted(task.claims, key=lambda each: each.token)
        for first, next_claim in pairwise(claims):
            if next_claim.until is None or _earliest_expiry(task, first, next_claim) <= _claim_time(
                next_claim
            ):
                continue
            if first.node not in records.draining_nodes and not _may_be_released(
                records, task, first, next_claim
            ):
                reason = (
                    f"{id_!r} was claimed again before the lease of token {first.token} expired"
                )
                return reason, next_claim.interval
    return None


def _earliest_expiry(task: Task, first: Claim, next_claim: Claim) -> int:
    """Return the earliest possible expiry time of a claim's lease, or 0 if it is unknown.

    The last extension determines the expiry. Among concurrent extensions, any may be the last.
    """
    lease_extensions = [
        outcome
        for outcome in task.extensions
        if outcome.token == first.token and outcome.accepted is not False
    ]
    confirmed_extensions = [
        outcome
        for outcome in lease_extensions
        if outcome.interval.completed < next_claim.interval.invoked
    ]
    last = max((outcome.interval.invoked for outcome in confirmed_extensions), default=-1)
    expiry_times = [
        outcome.until for outcome in confirmed_extensions if outcome.interval.completed > last
    ]
    expiry_times += [
        outcome.until for outcome in lease_extensions if outcome not in confirmed_extensions
    ]
    if not confirmed_extensions:
        expiry_times.append(first.until)
    return min(end or 0 for end in expiry_times)


def _claim_time(claim: Claim) -> int:
    """Return the time of a claim on the replicated clock."""
    assert claim.until is not None
    return claim.until - claim.lease


def _may_be_released(records: TaskHistory, task: Task, first: Claim, next_claim: Claim) -> bool:
    """Return whether something other than lease expiry may have released the first claim."""
    releases = [outcome.interval for outcome in task.failures if outcome.accepted is not False]
    releases += [
        outcome.interval
        for outcome in (*task.cancels, *task.retries)
        if outcome.accepted is not False
    ]
    until = -1  # lower bound on the expiry of the node's registration
    for each in records.registrations:
        if each.node != first.node or each.interval.invoked > next_claim.interval.completed:
            continue
        if each.registration == first.registration:
            known = each.interval.completed < next_claim.interval.invoked and each.until is not None
            until = max(until, each.until or 0) if known else until
        elif not each.is_renewal:
            releases.append(each.interval)
    releases = [
        interval
        for interval in releases
        if interval.completed > first.interval.invoked
        and interval.invoked < next_claim.interval.completed
    ]
    return bool(releases) or until <= _claim_time(next_claim)


def check_claim_constraints(records: TaskHistory) -> Violation | None:
    """Check that claims respect the recorded constraints: node, attempts, start and deadline."""
    times = _TimeBounds(records)
    for id_, task in records.tasks.items():
        for submission in task.submissions[:1]:
            for claim in task.claims:
                text = _violated_constraint(submission, claim, times)
                if text:
                    return f"{id_!r} was claimed {text}", claim.interval
    return None


class _TimeBounds:
    """Bounds on the replicated time of an operation, from the claims before and after it."""

    def __init__(self, records: TaskHistory) -> None:
        claims = {
            claim.interval: _claim_time(claim)
            for task in records.tasks.values()
            for claim in task.claims
            if claim.until is not None
        }
        self._times_by_completion = sorted(
            (interval.completed, time) for interval, time in claims.items()
        )
        self._times_by_invocation = sorted(
            (interval.invoked, time) for interval, time in claims.items()
        )
        # The replicated clock is monotonic, so it agrees with the real-time order.
        self._lower_bounds = list(accumulate((time for _, time in self._times_by_completion), max))
        latest = accumulate((time for _, time in reversed(self._times_by_invocation)), min)
        self._upper_bounds = list(latest)[::-1]

    def earliest(self, interval: Interval) -> float:
        """Return a lower bound on the replicated time of an operation."""
        before = bisect_left(self._times_by_completion, (interval.invoked, -inf))
        return self._lower_bounds[before - 1] if before else -inf

    def latest(self, interval: Interval) -> float:
        """Return an upper bound on the replicated time of an operation."""
        after = bisect_right(self._times_by_invocation, (interval.completed, inf))
        return self._upper_bounds[after] if after < len(self._upper_bounds) else inf


def _violated_constraint(submission: Submission, claim: Claim, times: _TimeBounds) -> str:
    if submission.node is not None and claim.node != submission.node:
        return f"for node {claim.node}, which cannot run it"
    if submission.attempts is not None and claim.attempt > submission.attempts:
        return f"{claim.attempt} times, but the limit is {submission.attempts}"
    if claim.until is None:
        return ""
    begin: float = submission.not_before
    deadline: float = submission.deadline or inf
    if submission.not_before_in:
        begin = max(begin, times.earliest(submission.interval) + submission.not_before_in)
    if submission.deadline_in:
        deadline = min(deadline, times.latest(submission.interval) + submission.deadline_in)
    if _claim_time(claim) < begin:
        return "before its start time"
    return "after its deadline" if deadline <= _claim_time(claim) else ""


def check_registration_fencing(records: TaskHistory) -> Violation | None:
    """Check that a superseded node registration can neither claim nor keep tasks."""
    known: dict[str, list[tuple[int, float]]] = {}  # by node: (registration, response position)
    for each in records.registrations:
        if each.registration is not None and not each.is_renewal:
            known.setdefault(each.node, []).append((each.registration, each.interval.completed))
    for node in known.values():
        node.sort()
    for id_, task in records.tasks.items():
        for claim in task.claims:
            node = known.get(claim.node, [])
            at = bisect_right(node, (claim.registration, inf))
            if at == len(node):
                continue
            next_registration, completed = node[at]
            if claim.token > next_registration:
                return f"{id_!r} was claimed with a superseded registration", claim.interval
            for outcome in (*task.extensions, *task.completions, *task.failures):
                first = outcome.revision is not None and outcome.revision > next_registration
                is_stale = outcome.token == claim.token and outcome.accepted
                is_stale = is_stale and (first or outcome.interval.invoked > completed)
                if is_stale and not _may_be_duplicate(task, outcome):
                    text = f"{id_!r}: token {outcome.token} outlived its node's registration"
                    return text, outcome.interval
    return None


def _may_be_duplicate(task: Task, outcome: TaskOutcome) -> bool:
    """Return whether a completion may repeat an earlier one, and so is accepted at any time."""
    return outcome in task.completions and any(
        each.interval.invoked < outcome.interval.invoked and each.accepted is not False
        for each in task.completions
    )
