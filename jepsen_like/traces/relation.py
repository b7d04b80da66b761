"""The run-time support of the translated specifications: indexed relations, and the refusal.

``make proof`` also loads this file on its own, with Python 3.10.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

Row = tuple[Any, ...]


class Refused(Exception):
    """A specification does not allow a step.

    Attributes:
        action: The name of the action.
        rule: The name of the rule, or the text of a condition that has no name.
    """

    def __init__(self, action: str, rule: str) -> None:
        super().__init__(f"`{action}` violates `{rule}`")
        self.action, self.rule = action, rule


class Relation(set[Row]):
    """A set of rows, with an index for each combination of columns that is looked up."""

    def __init__(self) -> None:
        super().__init__()
        # A dictionary keeps its rows in order, so that a seed repeats in any process.
        self._indexes: dict[tuple[int, ...], dict[Row, dict[Row, None]]] = {(): {(): {}}}

    def select(self, columns: tuple[int, ...], *key: Any) -> Collection[Row]:
        """Return the rows that have ``key`` in these columns."""
        index = self._indexes.get(columns)
        if index is None:
            index = self._indexes[columns] = {}
            for row in self._indexes[()][()]:
                index.setdefault(tuple([row[each] for each in columns]), {})[row] = None
        return index.get(key, ())

    def change(self, removed: Iterable[Row], added: Iterable[Row]) -> None:
        """Remove and add rows. Neither argument may be a generator that reads this relation."""
        for row in removed:
            if row in self:
                self.remove(row)
                for columns, index in self._indexes.items():
                    del index[tuple([row[each] for each in columns])][row]
        for row in added:
            if row not in self:
                self.add(row)
                for columns, index in self._indexes.items():
                    index.setdefault(tuple([row[each] for each in columns]), {})[row] = None
