"""The task log checker: no lost tasks, no duplicate results, and no effect from stale tokens.

The history format is described in ``task_records``. Tokens and revisions reveal the order of
operations, so almost all rules are checked in near-linear time. Only the last rule needs a search,
and it covers one task at a time. The rules are:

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

from jepsen_like.checkers.fast_paths import Ranked, out_of_rank
from jepsen_like.checkers.linearizability import Budget, Result, check
from jepsen_like.checkers.task_claims import (
    claims_fit,
    dependencies_done,
    leases_last,
    registrations_fence,
    submitted_first,
)
from jepsen_like.checkers.task_model import SingleTask, single_tasks
from jepsen_like.checkers.task_order import out_of_order
from jepsen_like.checkers.task_records import Interval, Records, Task, Wrong
from jepsen_like.checkers.task_revisions import (
    claims_whole,
    counter_rises,
    lists_whole,
    reads_reflect,
    tokens_known,
)
from jepsen_like.checkers.task_watches import wrongly_watched
from jepsen_like.checkers.values import key_of
from jepsen_like.checkers.watches import Judgement
from jepsen_like.history import NEMESIS, Entry


def check_tasks(history: Sequence[Entry], budget: Budget | None = None) -> Judgement:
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


def judge_tasks(history: Sequence[Entry], budget: Budget | None = None) -> Result:
    """Run ``check_tasks``, and return a ``Result`` like ``linearizability.check`` does.

    Raises:
        HistoryError: If the history is malformed, or is not a task log history.
    """
    began = perf_counter()
    told = check_tasks(history, budget)
    types = Counter(entry.type for entry in history if entry.process != NEMESIS)
    return Result(
        verdict=told.verdict,
        model="tasks",
        operations=types["invoke"],
        unknown_outcome=types["invoke"] - types["ok"] - types["fail"],
        keys=len(Records(history).tasks),
        seconds=perf_counter() - began,
        reason=told.reason,
        entry=told.entry,
    )


def check_queue(history: Sequence[Entry]) -> Judgement:
    """Check all rules except per-task linearizability, in near-linear time."""
    records = Records(history)
    if not records.answered:
        return Judgement("unknown", "the history has no successful operation")
    for rule in _RULES:
        wrong = rule(records)
        if wrong is not None:
            return _no(*wrong)
    return Judgement("yes", "no task was lost, none has two results, no stale token had an effect")


def check_each_task(history: Sequence[Entry], budget: Budget | None = None) -> Judgement:
    """Check that the history of each individual task is linearizable."""
    entries, origins = single_tasks(Records(history))
    if not entries:
        return Judgement("unknown", "the history contains no task")
    found = check(entries, SingleTask(), budget)
    if found.verdict == "no" and found.entry is not None:
        position = origins[found.entry]
        f = entries[found.entry].f
        reason = f"task {found.key!r}: this {history[position].f} ({f})"
        return Judgement("no", f"{reason} cannot be linearized", position)
    if found.verdict == "unknown":
        return Judgement("unknown", found.reason)
    return Judgement("yes", "the history of each task is linearizable")


def _no(reason: str, interval: Interval) -> Judgement:
    entry = interval.invoked if interval.answered == inf else int(interval.answered)
    return Judgement("no", reason, entry)


# --- single result and fencing --------------------------------------------------------------------


def _one_result(records: Records) -> Wrong | None:
    for id_, task in records.tasks.items():
        accepted = [told for told in task.completes if told.taken]
        for first, other in pairwise(accepted):
            if (first.token, key_of(first.result)) != (other.token, key_of(other.result)):
                return f"{id_!r} has two results", other.interval
        if not accepted:
            continue
        later = [each for each in task.claims if each.token > accepted[0].token]
        if later:
            return f"{id_!r} was claimed again after it was done", later[0].interval
    return None


def _fenced(records: Records) -> Wrong | None:
    """Check that, for each task, operations with one token precede those with the next."""
    for id_, task in records.tasks.items():
        late = out_of_rank(_by_token(task))
        if late is not None:
            reason = (
                f"{id_!r}: an operation with an old token succeeded after one with a newer token"
            )
            return reason, Interval(late.invoked, late.answered)
    return None


def _by_token(task: Task) -> Iterator[Ranked]:
    """Rank a task's operations by token.

    For one token, the claim ranks first, then the extensions, then the completion or failure.
    """
    for claimed in task.claims:
        yield Ranked(3 * claimed.token, *claimed.interval)
    for told in task.holds:
        if told.taken:
            yield Ranked(3 * told.token + 1, *told.interval)
    for told in task.fails:
        if told.taken:
            yield Ranked(3 * told.token + 2, *told.interval)
    first: dict[int, float] = {}  # by token: response position of its first completion
    for told in task.completes:
        if told.taken:
            # A repeated completion is accepted at any later time, so it constrains nothing.
            first.setdefault(told.token, told.interval.answered)
            repeated = told.interval.answered > first[told.token]
            yield Ranked(3 * told.token + 2, *told.interval, holds=not repeated)


_RULES: tuple[Callable[[Records], Wrong | None], ...] = (
    counter_rises,
    reads_reflect,
    claims_whole,
    submitted_first,
    _one_result,
    _fenced,
    tokens_known,
    dependencies_done,
    leases_last,
    claims_fit,
    registrations_fence,
    out_of_order,
    lists_whole,
    wrongly_watched,
)
"""The rules, ordered so that the most informative violation is reported first."""
