"""Pairing of history entries into operations, grouped by key, for the linearizability search.

An ``ok`` operation took effect between its invocation and its response. A ``fail`` operation had no
effect and is dropped; examples are a read that timed out, a failed compare-and-set and a refused
request. An ``info`` operation, or one that never completed, stays open until the end of the
history, because it may take effect at any time after its invocation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from jepsen_like.checkers.models import BadOperation, Kind, Model
from jepsen_like.checkers.transition_cache import TransitionTable
from jepsen_like.history import NEMESIS, Entry, HistoryError

PendingInvocation = tuple[int, str, str | None, Any]
"""A pending invocation: history position, operation name, key and argument."""


class Operations(NamedTuple):
    """The operations of one key. The first three lists are parallel, in completion order.

    Attributes:
        invoked: The history position of each completed operation's invocation.
        completed: The history position of each completed operation's response.
        classes: The class of each completed operation; see ``TransitionTable.classify``.
        unknown: (invocation position, class) for each operation with an unknown outcome, in
            invocation order.
    """

    invoked: list[int]
    completed: list[int]
    classes: list[int]
    unknown: list[tuple[int, int]]


class ParsedHistory:
    """The operations of a history, grouped by key.

    Attributes:
        history: The entries.
        keys: The operations of each key, including keys on which every operation failed. If the
            model has a single object, the only key is None.
        operations: The number of operations that clients invoked.
        completed: The number of operations that ended with ``ok``.
        unknown_outcome: The number of operations that ended with ``info`` or never completed.
    """

    def __init__(self, history: Sequence[Entry], model: Model, table: TransitionTable) -> None:
        self.keys: dict[str | None, Operations] = {}
        self.operations = 0
        self.completed = 0
        self.unknown_outcome = 0
        self._model = model
        self._table = table
        self.history = history
        self._pair_entries()

    def _pair_entries(self) -> None:
        """Match each completion with its invocation. This is a hot loop, so it is kept flat."""
        pending: dict[int | str, PendingInvocation] = {}
        unknown: list[PendingInvocation] = []
        functions, classify, keys = self._model.functions, self._table.classify, self.keys
        split_by_key = self._model.split_by_key
        invocations = completed = position = -1
        try:
            for position, (process, type_, f, key, value, _, _) in enumerate(self.history):
                if type_ == "invoke":
                    if process == NEMESIS:
                        continue
                    invocations += 1
                    if process in pending:
                        raise HistoryError(f"process {process} invokes twice", position)
                    if f not in functions:
                        raise BadOperation(self._unknown_function_message(f))
                    pending[process] = (position, f, key if split_by_key else None, value)
                elif process == NEMESIS:
                    continue
                else:
                    invocation = pending.pop(process, None)
                    if invocation is None:
                        raise HistoryError(f"{type_} of process {process} without invoke", position)
                    if type_ == "ok":
                        completed += 1
                        invoked, function, group_key, argument = invocation
                        found = keys.get(group_key)
                        if found is None:
                            found = keys[group_key] = Operations([], [], [], [])
                        found[0].append(invoked)
                        found[1].append(position)
                        found[2].append(classify(function, argument, value, True))
                    elif type_ == "info":
                        unknown.append(invocation)
                    else:
                        keys.setdefault(invocation[2], Operations([], [], [], []))
        except BadOperation as error:
            raise HistoryError(str(error), position) from None
        self.operations, self.completed = invocations + 1, completed + 1
        self._add_indeterminate_ops(
            sorted([*unknown, *pending.values()], key=lambda invocation: invocation[0])
        )

    def _add_indeterminate_ops(self, unknown: list[PendingInvocation]) -> None:
        self.unknown_outcome = len(unknown)
        for position, f, key, argument in unknown:
            try:
                class_ = self._table.classify(f, argument, None, False)
            except BadOperation as error:
                raise HistoryError(str(error), position) from None
            operations = self.keys.setdefault(key, Operations([], [], [], []))
            if class_ >= 0:
                operations.unknown.append((position, class_))

    def _unknown_function_message(self, f: str) -> str:
        supported = ", ".join(sorted(self._model.functions))
        return f"{self._model.name} has no operation {f!r}, only {supported}"


def history_prefix(operations: Operations, responses: int, table: TransitionTable) -> Operations:
    """Return the prefix of a key's history that contains the first ``responses`` responses.

    Operations that are still pending at the end of the prefix get an unknown outcome.
    """
    end = operations.completed[responses - 1] if responses else -1
    unknown = [each for each in operations.unknown if each[0] < end]
    for number in range(responses, len(operations.completed)):
        if operations.invoked[number] < end:
            f, argument, _ = table.signatures[operations.classes[number]]
            class_ = table.classify(f, argument, None, False)
            if class_ >= 0:
                unknown.append((operations.invoked[number], class_))
    return Operations(
        operations.invoked[:responses],
        operations.completed[:responses],
        operations.classes[:responses],
        sorted(unknown),
    )


def stops_at_first_violation(operations: Operations, table: TransitionTable) -> bool:
    """Return whether a failed search stops exactly at the first invalid response.

    The search can stop earlier if it looks ahead, either by pruning on later reads or by using the
    result of a state-changing operation that is still open.
    """
    return not any(
        table.is_constraining_read(class_)
        or (table.kinds[class_] is not Kind.READ and table.signatures[class_].result is not None)
        for class_ in set(operations.classes)
    )
