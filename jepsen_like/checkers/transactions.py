"""A checker for multi-key transactions, based on the revisions that the store assigns.

A per-key check cannot verify atomicity. However, each write has a unique revision and each read
returns the revision that it reflects. The order is therefore known, and the checker only has to
verify that:

- no two writes have the same revision;
- revisions respect real time: an operation that completed before another was invoked does not have
  a higher revision, so reads are never stale;
- replaying the writes in order reproduces every read and every guard result;
- watches deliver the same sequence of writes.

A write with an unknown outcome has no known revision, unless a watch or a read observed it. If a
response can be explained only by such an unplaced write, the verdict is "unknown".

The history has no keys. Its operations are:

- ``transact`` takes ``{"put": {key: value}, "if": {key: value}}``, where null deletes a key or
  expects it to be absent. It returns ``{"revision": R}``, or ``{"revision": R, "done": false}`` if
  a guard failed at R.
- ``read`` takes a list of keys, and returns ``{"revision": R, "values": {key: value}}``.
- ``watch`` takes ``{"from": R, "keys": list}``, with null for all keys. It returns ``{"events":
  [[revision, key, value], ...], "through": R, "compacted": false}``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, NamedTuple

from jepsen_like.checkers.fast_paths import RankedOperation, find_rank_inversion
from jepsen_like.checkers.values import hashable_key
from jepsen_like.checkers.watches import (
    CheckResult,
    WatchResponse,
    Write,
    check_watches,
    delivered_changes,
    find_write,
)
from jepsen_like.history import NEMESIS, Entry, HistoryError

PendingInvocation = tuple[int, str, Any]
"""A pending invocation: history position, operation name and argument."""


class Observation(NamedTuple):
    """An observation of several keys at one revision.

    Attributes:
        invoked: The history position of the invocation.
        completed: The history position of the response.
        revision: The revision observed.
        values: The values by key.
        guard_failed: Whether ``values`` are the guards of a failed transaction. If so, at least one
            of them must differ from the actual state.
    """

    invoked: int
    completed: int
    revision: int
    values: Mapping[str, Any]
    guard_failed: bool


class ParsedHistory:
    """The parsed operations of a history.

    Attributes:
        writes: The successful writes, by revision.
        unknown: The writes with an unknown outcome.
        reads: The reads, and the transactions whose guards failed.
        deliveries: The responses to watches.
        duplicate_position: The position of the first write with a duplicate revision, or None.
    """

    def __init__(self, history: Sequence[Entry]) -> None:
        self.writes: dict[int, Write] = {}
        self.unknown: list[Write] = []
        self.reads: list[Observation] = []
        self.deliveries: list[WatchResponse] = []
        self.duplicate_position: int | None = None
        pending: dict[int | str, PendingInvocation] = {}
        for position, entry in enumerate(history):
            if entry.process == NEMESIS:
                continue
            if entry.type == "invoke":
                if entry.process in pending:
                    raise HistoryError(f"process {entry.process} invokes twice", position)
                pending[entry.process] = (position, entry.f, entry.value)
                continue
            invocation = pending.pop(entry.process, None)
            if invocation is None:
                raise HistoryError(
                    f"{entry.type} of process {entry.process} without invoke", position
                )
            try:
                if entry.type == "ok":
                    self._add_completed_op(invocation, position, entry.value)
                elif entry.type == "info":
                    self._add_indeterminate_op(invocation)
            except (KeyError, TypeError, ValueError, AttributeError) as error:
                text = (
                    f"invalid {entry.f} with value {invocation[2]!r}, result"
                    f" {entry.value!r}: {error!r}"
                )
                raise HistoryError(text, position) from None
        for invocation in pending.values():
            self._add_indeterminate_op(invocation)

    def _add_indeterminate_op(self, invocation: PendingInvocation) -> None:
        invoked, f, argument = invocation
        if f == "transact":
            self.unknown.append(Write(invoked, inf, argument["put"], argument.get("if", {})))

    def _add_completed_op(self, invocation: PendingInvocation, position: int, value: Any) -> None:
        invoked, f, argument = invocation
        if f == "read":
            values = {key: value["values"][key] for key in argument}
            self.reads.append(
                Observation(invoked, position, value["revision"], values, guard_failed=False)
            )
        elif f == "watch":
            keys = argument["keys"]
            through = None if value["compacted"] else value["through"]
            events = [(revision, key, each) for revision, key, each in value["events"]]
            watched_keys = None if keys is None else frozenset(keys)
            self.deliveries.append(
                WatchResponse(position, argument["from"], through, watched_keys, events)
            )
        elif f != "transact":
            raise ValueError(f"unknown operation {f!r}")
        elif value.get("done", True):
            write = Write(invoked, position, argument["put"], argument.get("if", {}))
            if self.writes.setdefault(value["revision"], write) is not write:
                self.duplicate_position = (
                    position if self.duplicate_position is None else self.duplicate_position
                )
        else:
            guards = argument.get("if", {})
            self.reads.append(
                Observation(invoked, position, value["revision"], guards, guard_failed=True)
            )


def check_transactions(history: Sequence[Entry]) -> CheckResult:
    """Check a history of transactions, multi-key reads and watches.

    Args:
        history: The entries in real-time order, in the format described in the module docstring.

    Returns:
        The verdict and its reason. A "no" includes the position of the offending response.

    Raises:
        HistoryError: If the history is malformed.
    """
    parsed = ParsedHistory(history)
    if not (parsed.writes or parsed.reads or parsed.deliveries):
        return CheckResult("unknown", "the history has no successful operation")
    if parsed.duplicate_position is not None:
        return CheckResult("no", "two writes have the same revision", parsed.duplicate_position)
    if parsed.deliveries:
        watch_result = check_watches(parsed.deliveries, parsed.writes, parsed.unknown)
        if watch_result.verdict == "no":
            return watch_result
    ordered_writes, unordered_writes = _order_watched_writes(parsed)
    inversion = find_rank_inversion(_rank_operations(ordered_writes, parsed.reads))
    if inversion is not None:
        reason = "an operation completed before one with a lower revision was invoked"
        return CheckResult("no", reason, int(inversion.completed))
    inferred_writes, unordered_writes = _order_observed_writes(
        parsed, ordered_writes, unordered_writes
    )
    if find_rank_inversion(_rank_operations(inferred_writes, parsed.reads)) is not None:
        inferred_writes, unordered_writes = ordered_writes, parsed.unknown
    return _replay(inferred_writes, unordered_writes, parsed.reads)


def _rank_operations(
    writes: Mapping[int, Write], reads: Sequence[Observation]
) -> list[RankedOperation]:
    """Rank operations by revision, with each write before the reads at its revision."""
    ranked_ops = [
        RankedOperation(2 * at, write.invoked, write.completed) for at, write in writes.items()
    ]
    return ranked_ops + [
        RankedOperation(2 * each.revision + 1, each.invoked, each.completed) for each in reads
    ]


def _order_watched_writes(parsed: ParsedHistory) -> tuple[dict[int, Write], list[Write]]:
    """Assign revisions to the unknown-outcome writes that a watch observed."""
    ordered_writes = dict(parsed.writes)
    unordered_writes = list(parsed.unknown)
    for revision, changes in sorted(delivered_changes(parsed.deliveries).items()):
        write = None if revision in ordered_writes else find_write(changes, unordered_writes)
        if write is not None:
            ordered_writes[revision] = write
            unordered_writes.remove(write)
    return ordered_writes, unordered_writes


def _order_observed_writes(
    parsed: ParsedHistory, ordered_writes: Mapping[int, Write], unordered_writes: Sequence[Write]
) -> tuple[dict[int, Write], list[Write]]:
    """Guess revisions for the remaining unknown-outcome writes that a read observed.

    The guess is the highest unused revision at or below the revision of the first read that
    observed the write. ``_replay`` takes into account that the guess may be wrong.
    """
    inferred_writes = dict(ordered_writes)
    unobserved_writes = []
    watched_revision = max((each.through or 0 for each in parsed.deliveries), default=0)
    for write in unordered_writes:
        revision = min(
            (each.revision for each in parsed.reads if _read_observes_write(each, write)), default=0
        )
        while revision in inferred_writes:
            revision -= 1
        if revision > watched_revision:
            inferred_writes[revision] = write
        else:
            unobserved_writes.append(write)
    return inferred_writes, unobserved_writes


def _read_observes_write(read: Observation, write: Write) -> bool:
    return not read.guard_failed and any(
        value is not None
        and key in read.values
        and hashable_key(read.values[key]) == hashable_key(value)
        for key, value in write.puts.items()
    )


def _replay(
    ordered_writes: Mapping[int, Write],
    unordered_writes: Sequence[Write],
    reads: Sequence[Observation],
) -> CheckResult:
    """Replay the writes in revision order, and compare each observation with the state."""
    state: dict[str, Any] = {}
    indeterminate_writes = [
        *unordered_writes,
        *(write for write in ordered_writes.values() if write.completed == inf),
    ]
    sorted_reads = sorted(reads, key=lambda read: (read.revision, read.completed))
    position = 0
    is_inconclusive = False
    for revision, write in [*sorted(ordered_writes.items()), (None, None)]:
        while position < len(sorted_reads) and (
            revision is None or sorted_reads[position].revision < revision
        ):
            read = sorted_reads[position]
            position += 1
            mismatched_key = _find_mismatch(read, state)
            if mismatched_key is None:
                continue
            if not _may_explain_mismatch(read, mismatched_key, indeterminate_writes):
                return _mismatch_result(read, mismatched_key, state)
            is_inconclusive = True
        if revision is None or write is None:
            break
        for key, value in write.guards.items():
            if hashable_key(state.get(key)) != hashable_key(value):
                if write.completed == inf or _may_write(indeterminate_writes, key, value):
                    is_inconclusive = True
                    continue
                reason = f"revision {revision} was written when {key!r} was {state.get(key)!r}"
                return CheckResult("no", f"{reason}, not {value!r}", int(write.completed))
        state.update(write.puts)
    if is_inconclusive:
        return CheckResult("unknown", "the result depends on writes with an unknown outcome")
    return CheckResult("yes", "all responses are consistent with the revision order")


def _find_mismatch(read: Observation, state: Mapping[str, Any]) -> str | None:
    """Return a key whose observed value contradicts ``state``, or None.

    A transaction whose guards failed contradicts ``state`` if all its guards hold. Any one of its
    keys is then returned.
    """
    mismatched_keys = [
        key
        for key, value in read.values.items()
        if hashable_key(state.get(key)) != hashable_key(value)
    ]
    if read.guard_failed:
        return None if mismatched_keys else next(iter(read.values), "")
    return mismatched_keys[0] if mismatched_keys else None


def _may_explain_mismatch(
    read: Observation, key: str, indeterminate_writes: Sequence[Write]
) -> bool:
    if read.guard_failed:
        return any(name in write.puts for write in indeterminate_writes for name in read.values)
    return _may_write(indeterminate_writes, key, read.values[key])


def _may_write(indeterminate_writes: Sequence[Write], key: str, value: Any) -> bool:
    return any(
        key in each.puts and hashable_key(each.puts[key]) == hashable_key(value)
        for each in indeterminate_writes
    )


def _mismatch_result(read: Observation, key: str, state: Mapping[str, Any]) -> CheckResult:
    if read.guard_failed:
        reason = f"a write was refused at revision {read.revision}, but all its guards held"
    else:
        actual, seen = state.get(key), read.values[key]
        reason = f"at revision {read.revision} {key!r} was {actual!r}, but {seen!r} was read"
    return CheckResult("no", reason, read.completed)
