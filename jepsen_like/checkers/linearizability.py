"""The linearizability checker.

A history is linearizable if some sequential order of its operations produces every result and
respects real time: an operation that completed before another was invoked must come first (Herlihy
and Wing, 1990). Each key can be checked independently. The verdict is "yes" or "no" only if it was
proven. If the time or memory limit is reached, the verdict is "unknown" and the reason names the
limit.

``fast_paths`` decides the keys that it can. The remaining keys are searched round-robin with
growing time slices, so that one hard key cannot hide a violation in another. The check stops at the
first violation.
"""

from __future__ import annotations

import gc
import json
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from time import perf_counter

from jepsen_like.checkers.containers import AppendList, GrowingSet, Queue
from jepsen_like.checkers.counter import Counter
from jepsen_like.checkers.fast_paths import DECIDERS, Decide, may_decide, spans_of
from jepsen_like.checkers.memory_limit import Meter
from jepsen_like.checkers.models import Model
from jepsen_like.checkers.mutex import Mutex
from jepsen_like.checkers.operations import Operations, Recorded, beginning
from jepsen_like.checkers.registers import CasRegister, KeyValue, TextRegister
from jepsen_like.checkers.search_scheduler import KeySearch, Limits
from jepsen_like.checkers.transition_cache import Table
from jepsen_like.history import Entry
from jepsen_like.verdict import Verdict

MODELS: Mapping[str, Callable[[], Model]] = {
    "cas-register": CasRegister,
    "kv": KeyValue,
    "kv-append": TextRegister,
    "append": AppendList,
    "set": GrowingSet,
    "counter": Counter,
    "queue": Queue,
    "mutex": Mutex,
}
"""Model factories by name. A model may keep state, so each check creates a new one."""

LOCATE_QUANTA = 200
LOCATE_BYTES = 50_000_000
"""The limits of the search that checks one prefix of a history.

When a fast path finds a violation, prefixes are checked by bisection to locate it.
"""


@dataclass(frozen=True, slots=True)
class Budget:
    """The resource limits of a check.

    Attributes:
        seconds: The time limit of the search. It excludes reading the history, which takes linear
            time.
        memory_bytes: The limit on the search's estimated memory use. It excludes the history and
            the interpreter.
    """

    seconds: float = 60.0
    memory_bytes: int = 400_000_000


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a check. It is truthy if the verdict is "yes".

    Attributes:
        verdict: Whether the history is linearizable.
        model: The name of the model.
        operations: The number of operations that clients invoked.
        unknown_outcome: The number of operations that ended with ``info`` or never completed.
        keys: The number of keys.
        seconds: The duration of the check.
        reason: A one-sentence explanation of the verdict.
        key: If the verdict is "no", the offending key. None if the model has a single object.
        entry: If the verdict is "no", the history position of the first response that cannot be
            linearized.
    """

    verdict: Verdict
    model: str
    operations: int
    unknown_outcome: int
    keys: int
    seconds: float
    reason: str
    key: str | None = None
    entry: int | None = None

    def __bool__(self) -> bool:
        """Return whether the verdict is ``yes``."""
        return self.verdict == "yes"


@dataclass(frozen=True, slots=True)
class _Finding:
    verdict: Verdict
    reason: str
    key: str | None = None
    entry: int | None = None


def check(history: Sequence[Entry], model: Model | str, budget: Budget | None = None) -> Result:
    """Check a history for linearizability.

    Args:
        history: The entries, in real-time order. Nemesis entries are skipped.
        model: A key of ``MODELS``, or a new model instance.
        budget: The time and memory limits.

    Returns:
        The verdict and its reason. A history with no successful operation is "unknown".

    Raises:
        HistoryError: If the history is malformed, or has an operation that the model lacks.
        LookupError: If there is no model with that name.
    """
    began = perf_counter()
    if isinstance(model, str):
        model = MODELS[model]()
    budget = budget or Budget()
    with _without_collector():
        meter = Meter(budget.memory_bytes)
        table = Table(model, meter)
        recorded = Recorded(history, model, table)
        finding = _judge(recorded, table, meter, Limits(began + budget.seconds, meter))
    return Result(
        verdict=finding.verdict,
        model=model.name,
        operations=recorded.operations,
        unknown_outcome=recorded.unknown_outcome,
        keys=len(recorded.keys),
        seconds=perf_counter() - began,
        reason=finding.reason,
        key=finding.key,
        entry=finding.entry,
    )


@contextmanager
def _without_collector() -> Iterator[None]:
    """Disable the cyclic garbage collector: a check creates many objects and no cycles."""
    was_on = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_on:
            gc.enable()


def _judge(recorded: Recorded, table: Table, meter: Meter, limits: Limits) -> _Finding:
    if not recorded.operations:
        return _Finding("unknown", "the history is empty")
    if not recorded.answered:
        return _Finding("unknown", "the history has no successful operation")
    decide = DECIDERS.get(type(table.model))
    searches = []
    for key, operations in recorded.keys.items():
        decided = None
        if decide is not None and may_decide(operations, table):
            decided = decide(spans_of(operations, table))
        if decided is False and decide is not None:
            answer = _first_impossible(operations, table, decide, limits)
            return _refuted(recorded.history, key, operations.answered[answer])
        if decided is None:
            searches.append(KeySearch(key, operations, table, meter))
    return _take_turns(recorded.history, searches, limits)


def _refuted(history: Sequence[Entry], key: str | None, entry: int) -> _Finding:
    process, _, f, _, value, _, _ = history[entry]
    where = "" if key is None else f"key {key!r}: "
    answer = f"the {f} of process {process} returned {json.dumps(value)[:80]}"
    reason = f"{where}{answer} (entry {entry + 1}), which cannot be linearized"
    return _Finding("no", reason, key, entry)


def _first_impossible(operations: Operations, table: Table, decide: Decide, limits: Limits) -> int:
    """Return the index of the first response that makes the history non-linearizable.

    Every prefix of a linearizable history is linearizable, if operations still pending are given an
    unknown outcome, so bisection works. The fast path may be unable to decide a prefix, in which
    case a limited search is used.
    """
    possible, impossible = 0, len(operations.answered)
    while impossible - possible > 1:
        middle = (possible + impossible) // 2
        part = beginning(operations, middle, table)
        explained = decide(spans_of(part, table))
        if explained is None:
            ending = KeySearch(None, part, table, Meter(LOCATE_BYTES)).settle(LOCATE_QUANTA, limits)
            explained = None if ending is None else ending.possible
        if explained is False:
            impossible = middle
        else:
            possible = middle
    return impossible - 1


def _take_turns(history: Sequence[Entry], searches: list[KeySearch], limits: Limits) -> _Finding:
    """Search the keys round-robin until one fails, all pass, or a limit is reached."""
    waiting = deque(searches)
    while waiting:
        search = waiting.popleft()
        ending = search.take_turn(limits)
        if ending is None:
            waiting.append(search)
        elif not ending.possible:
            answer = search.locate(ending.answer, limits)
            entry = search.operations.answered[answer]
            return _refuted(history, search.key, entry)
        if waiting and limits.memory_is_out:
            return _undecided("memory", waiting)
        if waiting and limits.time_is_out:
            return _undecided("time", waiting)
    return _Finding("yes", "a valid order of all operations exists")


def _undecided(means: str, waiting: Collection[KeySearch]) -> _Finding:
    hardest = max(waiting, key=lambda search: len(search.operations.answered))
    keys = (
        "the history" if hardest.key is None else f"{len(waiting)} keys, including {hardest.key!r},"
    )
    reason = f"the {means} limit was reached before {keys} could be checked"
    return _Finding("unknown", reason)
