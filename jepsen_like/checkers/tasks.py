"""The task log checker: no lost tasks, no duplicate results, and no effect from stale tokens.

The history format is described in ``task_records``. Tokens and revisions reveal the order of
operations, so almost all rules are checked in near-linear time. Only the last rule needs a search,
and it covers one task at a time. A search over the whole queue would not finish, because any lease
may expire at any time. The rules are:

- Tokens and revisions are unique and increase over time, and reads are not stale.
- A claimed task was submitted, and all its dependencies are done.
- A task has at most one result, which came from the holder of its last token. After a new claim, an
  older token cannot complete, fail or extend the task.
- A task is not claimed while another lease on it is valid, before its start time, after its
  deadline, more often than its attempt limit, or by a node that cannot run it.
- When a node registers again, its previous registration loses its claims and cannot make new ones.
- A node claims tasks by priority, then in submission order. This applies to tasks that only this
  node can run, while it stays registered.
- Lists omit no task, and all watches deliver the same events, without gaps or duplicates.
- The history of each individual task is linearizable (see ``task_model``).

The checker does not verify that all tasks eventually finish. The ``tasks`` workload does that with
its final list queries.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from math import inf
from time import perf_counter

from jepsen_like.checkers.fast_paths import RankedOperation, find_rank_inversion
from jepsen_like.checkers.linearizability import Budget, Result, check
from jepsen_like.checkers.task_claims import (
    check_claim_constraints,
    check_dependencies,
    check_lease_expiry,
    check_registration_fencing,
    check_submit_before_use,
)
from jepsen_like.checkers.task_model import TaskModel, project_tasks
from jepsen_like.checkers.task_order import check_claim_order
from jepsen_like.checkers.task_records import Interval, Task, TaskHistory, Violation
from jepsen_like.checkers.task_revisions import (
    check_claim_atomicity,
    check_list_completeness,
    check_read_consistency,
    check_revision_order,
    check_token_origin,
)
from jepsen_like.checkers.task_watches import check_task_watches
from jepsen_like.checkers.values import hashable_key
from jepsen_like.checkers.watches import CheckResult
from jepsen_like.history import NEMESIS, Entry


def check_tasks(history: Sequence[Entry], budget: Budget | None = None) -> CheckResult:
    """Check a task log history with ``check_queue`` and then ``check_each_task``.

    Args:
        history: The entries in real-time order, in the format of ``task_records``.
        budget: The total time and memory limits for the per-task searches.

    Returns:
        The verdict and its reason. A "no" includes the position of the offending response.

    Raises:
        HistoryError: If the history is malformed, or is not a task log history.
    """
    queue = check_queue(history)
    return check_each_task(history, budget) if queue.verdict == "yes" else queue


def check_task_history(history: Sequence[Entry], budget: Budget | None = None) -> Result:
    """Run ``check_tasks``, and return a ``Result`` like ``linearizability.check`` does.

    Raises:
        HistoryError: If the history is malformed, or is not a task log history.
    """
    started_at = perf_counter()
    outcome = check_tasks(history, budget)
    types = Counter(entry.type for entry in history if entry.process != NEMESIS)
    return Result(
        verdict=outcome.verdict,
        model="tasks",
        operations=types["invoke"],
        unknown_outcome=types["invoke"] - types["ok"] - types["fail"],
        keys=len(TaskHistory(history).tasks),
        seconds=perf_counter() - started_at,
        reason=outcome.reason,
        entry=outcome.entry,
    )


def check_queue(history: Sequence[Entry]) -> CheckResult:
    """Check all rules except per-task linearizability, in near-linear time."""
    records = TaskHistory(history)
    if not records.completed:
        return CheckResult("unknown", "the history has no successful operation")
    for rule in _RULES:
        violation = rule(records)
        if violation is not None:
            return _failure_result(*violation)
    return CheckResult(
        "yes", "no task was lost, none has two results, no stale token had an effect"
    )


def check_each_task(history: Sequence[Entry], budget: Budget | None = None) -> CheckResult:
    """Check that the history of each individual task is linearizable."""
    entries, source_positions = project_tasks(TaskHistory(history))
    if not entries:
        return CheckResult("unknown", "the history contains no task")
    found = check(entries, TaskModel(), budget)
    if found.verdict == "no" and found.entry is not None:
        position = source_positions[found.entry]
        f = entries[found.entry].f
        reason = f"task {found.key!r}: this {history[position].f} ({f})"
        return CheckResult("no", f"{reason} cannot be linearized", position)
    if found.verdict == "unknown":
        return CheckResult("unknown", found.reason)
    return CheckResult("yes", "the history of each task is linearizable")


def _failure_result(reason: str, interval: Interval) -> CheckResult:
    entry = interval.invoked if interval.completed == inf else int(interval.completed)
    return CheckResult("no", reason, entry)


# --- single result and fencing --------------------------------------------------------------------


def _check_single_result(records: TaskHistory) -> Violation | None:
    for id_, task in records.tasks.items():
        accepted = [outcome for outcome in task.completions if outcome.accepted]
        for first, other in pairwise(accepted):
            if (first.token, hashable_key(first.result)) != (
                other.token,
                hashable_key(other.result),
            ):
                return f"{id_!r} has two results", other.interval
        if not accepted:
            continue
        later_claims = [each for each in task.claims if each.token > accepted[0].token]
        if later_claims:
            return f"{id_!r} was claimed again after it was done", later_claims[0].interval
    return None


def _check_fencing(records: TaskHistory) -> Violation | None:
    """Check that, for each task, operations with one token precede those with the next."""
    for id_, task in records.tasks.items():
        inversion = find_rank_inversion(_rank_by_token(task))
        if inversion is not None:
            reason = (
                f"{id_!r}: an operation with an old token succeeded after one with a newer token"
            )
            return reason, Interval(inversion.invoked, inversion.completed)
    return None


def _rank_by_token(task: Task) -> Iterator[RankedOperation]:
    """Rank a task's operations by token.

    For one token, the claim ranks first, then the extensions, then the completion or failure.
    """
    for claim in task.claims:
        yield RankedOperation(3 * claim.token, *claim.interval)
    for outcome in task.extensions:
        if outcome.accepted:
            yield RankedOperation(3 * outcome.token + 1, *outcome.interval)
    for outcome in task.failures:
        if outcome.accepted:
            yield RankedOperation(3 * outcome.token + 2, *outcome.interval)
    first: dict[int, float] = {}  # by token: response position of its first completion
    for outcome in task.completions:
        if outcome.accepted:
            # A repeated completion is accepted at any later time, so it constrains nothing.
            first.setdefault(outcome.token, outcome.interval.completed)
            is_duplicate = outcome.interval.completed > first[outcome.token]
            yield RankedOperation(
                3 * outcome.token + 2, *outcome.interval, has_fixed_rank=not is_duplicate
            )


_RULES: tuple[Callable[[TaskHistory], Violation | None], ...] = (
    check_revision_order,
    check_read_consistency,
    check_claim_atomicity,
    check_submit_before_use,
    _check_single_result,
    _check_fencing,
    check_token_origin,
    check_dependencies,
    check_lease_expiry,
    check_claim_constraints,
    check_registration_fencing,
    check_claim_order,
    check_list_completeness,
    check_task_watches,
)
"""The rules, ordered so that the most informative violation is reported first."""
