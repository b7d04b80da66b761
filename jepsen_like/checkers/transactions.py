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

from jepsen_like.checkers.fast_paths import Ranked, out_of_rank
from jepsen_like.checkers.values import key_of
from jepsen_like.checkers.watches import (
    Delivery,
    Judgement,
    Write,
    check_watches,
    told_by,
    writer_of,
)
from jepsen_like.history import NEMESIS, Entry, HistoryError

Opened = tuple[int, str, Any]
"""A pending invocation: history position, operation name and argument."""


class Look(NamedTuple):
    """An observation of several keys at one revision.

    Attributes:
        invoked: The history position of the invocation.
        answered: The history position of the response.
        revision: The revision observed.
        values: The values by key.
        refused: Whether ``values`` are the guards of a failed transaction. If so, at least one of
            them must differ from the actual state.
    """

    invoked: int
    answered: int
    revision: int
    values: Mapping[str, Any]
    refused: bool


class Recorded:
    """The parsed operations of a history.

    Attributes:
        writes: The successful writes, by revision.
        unknown: The writes with an unknown outcome.
        looks: The reads, and the transactions whose guards failed.
        deliveries: The responses to watches.
        shared: The position of the first write with a duplicate revision, or None.
    """

    def __init__(self, history: Sequence[Entry]) -> None:
        self.writes: dict[int, Write] = {}
        self.unknown: list[Write] = []
        self.looks: list[Look] = []
        self.deliveries: list[Delivery] = []
        self.shared: int | None = None
        opened: dict[int | str, Opened] = {}
        for position, entry in enumerate(history):
            if entry.process == NEMESIS:
                continue
            if entry.type == "invoke":
                if entry.process in opened:
                    raise HistoryError(f"process {entry.process} invokes twice", position)
                opened[entry.process] = (position, entry.f, entry.value)
                continue
            begin = opened.pop(entry.process, None)
            if begin is None:
                raise HistoryError(
                    f"{entry.type} of process {entry.process} without invoke", position
                )
            try:
                if entry.type == "ok":
                    self._answered(begin, position, entry.value)
                elif entry.type == "info":
                    self._lost(begin)
            except (KeyError, TypeError, ValueError, AttributeError) as error:
                text = (
                    f"invalid {entry.f} with value {begin[2]!r}, result {entry.value!r}: {error!r}"
                )
                raise HistoryError(text, position) from None
        for begin in opened.values():
            self._lost(begin)

    def _lost(self, begin: Opened) -> None:
        invoked, f, argument = begin
        if f == "transact":
            self.unknown.append(Write(invoked, inf, argument["put"], argument.get("if", {})))

    def _answered(self, begin: Opened, position: int, value: Any) -> None:
        invoked, f, argument = begin
        if f == "read":
            values = {key: value["values"][key] for key in argument}
            self.looks.append(Look(invoked, position, value["revision"], values, refused=False))
        elif f == "watch":
            keys = argument["keys"]
            through = None if value["compacted"] else value["through"]
            events = [(revision, key, each) for revision, key, each in value["events"]]
            wanted = None if keys is None else frozenset(keys)
            self.deliveries.append(Delivery(position, argument["from"], through, wanted, events))
        elif f != "transact":
            raise ValueError(f"unknown operation {f!r}")
        elif value.get("done", True):
            write = Write(invoked, position, argument["put"], argument.get("if", {}))
            if self.writes.setdefault(value["revision"], write) is not write:
                self.shared = position if self.shared is None else self.shared
        else:
            guards = argument.get("if", {})
            self.looks.append(Look(invoked, position, value["revision"], guards, refused=True))


def check_transactions(history: Sequence[Entry]) -> Judgement:
    """Check a history of transactions, multi-key reads and watches.

    Args:
        history: The entries in real-time order, in the format described in the module docstring.

    Returns:
        The verdict and its reason. A "no" includes the position of the offending response.

    Raises:
        HistoryError: If the history is malformed.
    """
    recorded = Recorded(history)
    if not (recorded.writes or recorded.looks or recorded.deliveries):
        return Judgement("unknown", "the history has no successful operation")
    if recorded.shared is not None:
        return Judgement("no", "two writes have the same revision", recorded.shared)
    if recorded.deliveries:
        watched = check_watches(recorded.deliveries, recorded.writes, recorded.unknown)
        if watched.verdict == "no":
            return watched
    placed, left = _place_watched(recorded)
    late = out_of_rank(_ranked(placed, recorded.looks))
    if late is not None:
        reason = "an operation completed before one with a lower revision was invoked"
        return Judgement("no", reason, int(late.answered))
    guessed, left = _place_seen(recorded, placed, left)
    if out_of_rank(_ranked(guessed, recorded.looks)) is not None:
        guessed, left = placed, recorded.unknown
    return _replay(guessed, left, recorded.looks)


def _ranked(writes: Mapping[int, Write], looks: Sequence[Look]) -> list[Ranked]:
    """Rank operations by revision, with each write before the reads at its revision."""
    ranked = [Ranked(2 * at, write.invoked, write.answered) for at, write in writes.items()]
    return ranked + [Ranked(2 * each.revision + 1, each.invoked, each.answered) for each in looks]


def _place_watched(recorded: Recorded) -> tuple[dict[int, Write], list[Write]]:
    """Assign revisions to the unknown-outcome writes that a watch observed."""
    placed = dict(recorded.writes)
    left = list(recorded.unknown)
    for revision, changes in sorted(told_by(recorded.deliveries).items()):
        write = None if revision in placed else writer_of(changes, left)
        if write is not None:
            placed[revision] = write
            left.remove(write)
    return placed, left


def _place_seen(
    recorded: Recorded, placed: Mapping[int, Write], left: Sequence[Write]
) -> tuple[dict[int, Write], list[Write]]:
    """Guess revisions for the remaining unknown-outcome writes that a read observed.

    The guess is the highest unused revision at or below the revision of the first read that
    observed the write. ``_replay`` takes into account that the guess may be wrong.
    """
    guessed = dict(placed)
    unseen = []
    watched = max((each.through or 0 for each in recorded.deliveries), default=0)
    for write in left:
        revision = min((each.revision for each in recorded.looks if _shows(each, write)), default=0)
        while revision in guessed:
            revision -= 1
        if revision > watched:
            guessed[revision] = write
        else:
            unseen.append(write)
    return guessed, unseen


def _shows(look: Look, write: Write) -> bool:
    return not look.refused and any(
        value is not None and key in look.values and key_of(look.values[key]) == key_of(value)
        for key, value in write.puts.items()
    )


def _replay(placed: Mapping[int, Write], left: Sequence[Write], looks: Sequence[Look]) -> Judgement:
    """Replay the writes in revision order, and compare each observation with the state."""
    state: dict[str, Any] = {}
    doubts = [*left, *(write for write in placed.values() if write.answered == inf)]
    upcoming = sorted(looks, key=lambda look: (look.revision, look.answered))
    position = 0
    unclear = False
    for revision, write in [*sorted(placed.items()), (None, None)]:
        while position < len(upcoming) and (
            revision is None or upcoming[position].revision < revision
        ):
            look = upcoming[position]
            position += 1
            wrong = _differs(look, state)
            if wrong is None:
                continue
            if not _could_differ(look, wrong, doubts):
                return _contradicted(look, wrong, state)
            unclear = True
        if revision is None or write is None:
            break
        for key, value in write.guards.items():
            if key_of(state.get(key)) != key_of(value):
                if write.answered == inf or _may_write(doubts, key, value):
                    unclear = True
                    continue
                reason = f"revision {revision} was written when {key!r} was {state.get(key)!r}"
                return Judgement("no", f"{reason}, not {value!r}", int(write.answered))
        state.update(write.puts)
    if unclear:
        return Judgement("unknown", "the result depends on writes with an unknown outcome")
    return Judgement("yes", "all responses are consistent with the revision order")


def _differs(look: Look, state: Mapping[str, Any]) -> str | None:
    """Return a key whose observed value contradicts ``state``, or None.

    A transaction whose guards failed contradicts ``state`` if all its guards hold. Any one of its
    keys is then returned.
    """
    wrong = [key for key, value in look.values.items() if key_of(state.get(key)) != key_of(value)]
    if look.refused:
        return None if wrong else next(iter(look.values), "")
    return wrong[0] if wrong else None


def _could_differ(look: Look, key: str, doubts: Sequence[Write]) -> bool:
    if look.refused:
        return any(name in write.puts for write in doubts for name in look.values)
    return _may_write(doubts, key, look.values[key])


def _may_write(doubts: Sequence[Write], key: str, value: Any) -> bool:
    return any(key in each.puts and key_of(each.puts[key]) == key_of(value) for each in doubts)


def _contradicted(look: Look, key: str, state: Mapping[str, Any]) -> Judgement:
    if look.refused:
        reason = f"a write was refused at revision {look.revision}, but all its guards held"
    else:
        there, seen = state.get(key), look.values[key]
        reason = f"at revision {look.revision} {key!r} was {there!r}, but {seen!r} was read"
    return Judgement("no", reason, look.answered)
