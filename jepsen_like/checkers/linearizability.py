"""The linearizability checker.

A history is linearizable if some sequential order of its operations produces every result and
respects real time: an operation that completed before another was invoked must come first (Herlihy
and Wing, 1990). Each key can be checked independently. The verdict is "yes" or "no" only if it was
proven. If the time or memory limit is reached, the verdict is "unknown" and the reason names the
limit.

``fast_paths`` decides the keys that it can. The remaining keys are searched round-robin with
growing time slices, so that one hard key cannot hide a violation in another. ``check`` stops at the
first violation that it finds, and ``check_every_key`` continues with the other keys.
"""

from __future__ import annotations

import gc
import json
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from time import perf_counter

from jepsen_like.checkers.containers import AppendList, GrowOnlySet, Queue
from jepsen_like.checkers.counter import Counter
from jepsen_like.checkers.fast_paths import FAST_PATHS, FastPath, build_spans, can_use_fast_path
from jepsen_like.checkers.memory_limit import MemoryMeter
from jepsen_like.checkers.models import Model
from jepsen_like.checkers.mutex import Mutex, TokenlessMutex, has_tokens
from jepsen_like.checkers.operations import Operations, ParsedHistory, history_prefix
from jepsen_like.checkers.registers import CasRegister, KeyValue, TextRegister
from jepsen_like.checkers.search_scheduler import KeySearch, Limits
from jepsen_like.checkers.state_machines import StateMachineModel, describe_crashes, is_broken
from jepsen_like.checkers.transition_cache import TransitionTable
from jepsen_like.history import Entry
from jepsen_like.verdict import Verdict

MODELS: Mapping[str, Callable[[], Model]] = {
    "cas-register": CasRegister,
    "kv": KeyValue,
    "kv-append": TextRegister,
    "append": AppendList,
    "set": GrowOnlySet,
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
        entry: If the verdict is "no", the history position of that key's first response that cannot
            be linearized.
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
class _CheckOutcome:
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
    return _check(history, model, budget, is_exhaustive=False)[0]


def check_every_key(
    history: Sequence[Entry], model: Model | str, budget: Budget | None = None
) -> tuple[Result, dict[str | None, int | None]]:
    """Like ``check``, but continue after a violation, and report the earliest one of all keys.

    Returns:
        The result, and for each key that was decided within the budget, the history position of its
        first response that cannot be linearized, or None if the key is valid.
    """
    return _check(history, model, budget, is_exhaustive=True)


def _check(
    history: Sequence[Entry], model: Model | str, budget: Budget | None, *, is_exhaustive: bool
) -> tuple[Result, dict[str | None, int | None]]:
    started_at = perf_counter()
    if isinstance(model, str):
        model = MODELS[model]()
    if type(model) is Mutex and not has_tokens(history):
        model = TokenlessMutex()
    budget = budget or Budget()
    outcome = _CheckOutcome("yes", "a valid order of all operations exists")
    decided: dict[str | None, int | None] = {}
    with _gc_disabled():
        meter = MemoryMeter(budget.memory_bytes)
        table = TransitionTable(model, meter)
        parsed = ParsedHistory(history, model, table)
        for each in _check_keys(parsed, table, meter, Limits(started_at + budget.seconds, meter)):
            if each.verdict != "unknown":
                decided[each.key] = each.entry
            outcome = min(outcome, each, key=_rank)
            if each.verdict == "no" and not is_exhaustive:
                break
    outcome = _qualify(outcome, model)
    result = Result(
        verdict=outcome.verdict,
        model=model.name,
        operations=parsed.operations,
        unknown_outcome=parsed.unknown_outcome,
        keys=len(parsed.keys),
        seconds=perf_counter() - started_at,
        reason=outcome.reason,
        key=outcome.key,
        entry=outcome.entry,
    )
    return result, decided


def _rank(outcome: _CheckOutcome) -> tuple[int, int]:
    """Order outcomes from the earliest violation to success."""
    return ("no", "unknown", "yes").index(outcome.verdict), outcome.entry or 0


def _qualify(outcome: _CheckOutcome, model: Model) -> _CheckOutcome:
    """Add what the reader must know about the model to judge an outcome."""
    if isinstance(model, TokenlessMutex) and outcome.verdict == "yes":
        note = "the history has no fencing tokens, so only mutual exclusion was checked"
        return replace(outcome, reason=f"{outcome.reason}; {note}")
    if not isinstance(model, StateMachineModel) or outcome.verdict == "yes":
        return outcome
    crashes = describe_crashes(model)
    if is_broken(model):
        return _CheckOutcome("unknown", f"the model has a bug: it raised {crashes}")
    if crashes:
        note = f"the model raised {crashes}, which counts as a rejection but may be a bug in it"
        return replace(outcome, reason=f"{outcome.reason}; {note}")
    return outcome


@contextmanager
def _gc_disabled() -> Iterator[None]:
    """Disable the cyclic garbage collector: a check creates many objects and no cycles."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _check_keys(
    parsed: ParsedHistory, table: TransitionTable, meter: MemoryMeter, limits: Limits
) -> Iterator[_CheckOutcome]:
    """Yield the outcome of each key, and finally one "unknown" if any cannot be decided."""
    if not parsed.completed:
        problem = "has no successful operation" if parsed.operations else "is empty"
        yield _CheckOutcome("unknown", f"the history {problem}")
        return
    fast_path = FAST_PATHS.get(type(table.model))
    searches = []
    for key, operations in parsed.keys.items():
        is_valid = None
        if fast_path is not None and can_use_fast_path(operations, table):
            is_valid = fast_path(build_spans(operations, table))
        if is_valid is False and fast_path is not None:
            response = _first_invalid_response(operations, table, fast_path, limits)
            yield _violation_outcome(parsed.history, key, operations.completed[response])
        elif is_valid:
            yield _CheckOutcome("yes", "", key)
        else:
            searches.append(KeySearch(key, operations, table, meter))
    yield from _search_round_robin(parsed.history, searches, limits)


def _violation_outcome(history: Sequence[Entry], key: str | None, entry: int) -> _CheckOutcome:
    process, _, f, _, value, _, _ = history[entry]
    key_label = "" if key is None else f"key {key!r}: "
    text = json.dumps(value, ensure_ascii=False)
    text = text if len(text) <= 80 else f"{text[:79]}…"
    text = "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in text)
    response = f"the {f} of process {process} returned {text}"
    reason = f"{key_label}{response} (entry {entry + 1}), which cannot be linearized"
    return _CheckOutcome("no", reason, key, entry)


def _first_invalid_response(
    operations: Operations, table: TransitionTable, fast_path: FastPath, limits: Limits
) -> int:
    """Return the index of the first response that makes the history non-linearizable.

    Every prefix of a linearizable history is linearizable, if operations still pending are given an
    unknown outcome, so bisection works. The fast path may be unable to decide a prefix, in which
    case a limited search is used.
    """
    valid_length, invalid_length = 0, len(operations.completed)
    while invalid_length - valid_length > 1:
        middle = (valid_length + invalid_length) // 2
        prefix = history_prefix(operations, middle, table)
        is_valid = fast_path(build_spans(prefix, table))
        if is_valid is None:
            result = KeySearch(None, prefix, table, MemoryMeter(LOCATE_BYTES)).run(
                LOCATE_QUANTA, limits
            )
            is_valid = None if result is None else result.linearizable
        if is_valid is False:
            invalid_length = middle
        else:
            valid_length = middle
    return invalid_length - 1


def _search_round_robin(
    history: Sequence[Entry], searches: list[KeySearch], limits: Limits
) -> Iterator[_CheckOutcome]:
    """Search the keys round-robin until all are decided, or a limit is reached."""
    waiting = deque(searches)
    while waiting:
        search = waiting.popleft()
        result = search.run_slice(limits)
        if result is None:
            waiting.append(search)
        elif not result.linearizable:
            response = search.locate_violation(result.response, limits)
            entry = search.operations.completed[response]
            yield _violation_outcome(history, search.key, entry)
        else:
            yield _CheckOutcome("yes", "", search.key)
        if waiting and limits.is_exceeded:
            yield _inconclusive_outcome("memory" if limits.is_memory_exceeded else "time", waiting)
            return


def _inconclusive_outcome(exhausted_resource: str, waiting: Collection[KeySearch]) -> _CheckOutcome:
    largest_search = max(waiting, key=lambda search: len(search.operations.completed))
    keys = (
        "the history"
        if largest_search.key is None
        else f"{len(waiting)} keys, including {largest_search.key!r},"
    )
    reason = f"the {exhausted_resource} limit was reached before {keys} could be checked"
    return _CheckOutcome("unknown", reason)
