"""Edges that lie to those who follow them: copies whose answers are not what they have."""

from __future__ import annotations

from typing import Any

from msgpack import packb, unpackb

from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config import format as form

KEYS = ("site-7/fps", "a/1")
"""What they lie about."""


class Honest(ConfigCopy):
    """It lies about nothing."""

    def query(self, query: bytes) -> bytes:
        return self._told(query, super().query(query))

    def watch(self, query: bytes) -> bytes | None:
        answer = super().watch(query)
        return None if answer is None else self._told(query, answer)

    def _told(self, query: bytes, true: bytes) -> bytes:
        fields, answer = unpackb(query, use_list=False), list(unpackb(true, use_list=False))
        if fields[1] == form.SINCE:
            answer[1:] = self.tell(*answer[1:])
        return packb(answer)

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        """Return what is said of the changes after one revision and through another."""
        return through, items


class Alters(Honest):
    """It tells another value."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        return through, [(k, b"99" if k in KEYS else value, *more) for k, value, *more in items]


class LeavesOut(Honest):
    """It does not tell of a change."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        return through, [item for item in items if item[0] not in KEYS]


class HoldsBack(Honest):
    """It says that nothing happens any more."""

    first = 0

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        self.first = self.first or through
        return self.first, []


class Invents(Honest):
    """It tells of a change that is still to come."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        at = through + 50
        return at, [(item[0], b"99", form.TEXT, at, at, 1, 0) for item in items[:1]]


class InventsWithNews(Invents):
    """It does so only where there is a change to tell."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        return super().tell(through, items) if items else (through, items)
