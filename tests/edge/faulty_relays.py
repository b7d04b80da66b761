"""Faulty relays: copies whose responses to downstream edges differ from their state."""

from __future__ import annotations

from typing import Any

from msgpack import packb, unpackb

from statemachines.common import send_format
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config import format as fmt

KEYS = ("site-7/fps", "a/1")
"""The keys whose changes are falsified."""


class Honest(ConfigCopy):
    """Responds correctly."""

    def query(self, query: bytes) -> bytes:
        return self._told(query, super().query(query))

    def watch(self, query: bytes) -> bytes | None:
        answer = super().watch(query)
        return None if answer is None else self._told(query, answer)

    def _told(self, query: bytes, true: bytes) -> bytes:
        if query.startswith(send_format.PREFIX):
            return true  # the edge's own queues, which no other edge can read
        fields, answer = unpackb(query, use_list=False), list(unpackb(true, use_list=False))
        if fields[1] == fmt.CHANGES_SINCE:
            answer[1:] = self.tell(*answer[1:])
        return packb(answer)

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        """Return the end revision and the changes to report for a range of revisions."""
        return through, items


class Alters(Honest):
    """Reports a wrong value."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        return through, [(k, b"99" if k in KEYS else value, *more) for k, value, *more in items]


class LeavesOut(Honest):
    """Omits changes."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        return through, [item for item in items if item[0] not in KEYS]


class HoldsBack(Honest):
    """Never advances past its first revision."""

    first = 0

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        self.first = self.first or through
        return self.first, []


class Invents(Honest):
    """Reports a change at a future revision."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        at = through + 50
        return at, [(item[0], b"99", fmt.TEXT, at, at, 1, 0) for item in items[:1]]


class InventsWithNews(Invents):
    """Reports a future revision only when there is a real change."""

    def tell(self, through: int, items: Any) -> tuple[int, Any]:
        return super().tell(through, items) if items else (through, items)
