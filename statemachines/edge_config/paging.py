"""The size limits of one response, and the handling of revisions that exceed them."""

from __future__ import annotations

from collections.abc import Sequence

from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.mvcc import CONTENT_TYPE, KEY, VALUE, Version

ITEM_OVERHEAD_BYTES = 64
"""An upper bound on the encoded size of an item's numbers and framing."""

# An edge applies a SINCE response as one command, and a watch response must fit one frame.
_COMMAND_ITEMS_MAX = 1024
_COMMAND_BYTES_MAX = 2 * 1024**2 - 32 * 1024
_FRAME_BYTES_MAX = 7 * 1024**2


class ResponseBudget:
    """The remaining size, item and scan budget of one response. The first item always fits."""

    __slots__ = ("_bytes_left", "_has_items", "_items_left", "_scan_budget")

    def __init__(self, limits: EdgeConfigLimits, items: int) -> None:
        self._items_left = min(items, limits.answer_items_max)
        self._bytes_left = limits.answer_bytes_max
        self._scan_budget = limits.scan_max
        self._has_items = False

    def reserve(self, size: int | None, items: int = 1) -> bool:
        """Reserve ``items`` items of ``size`` bytes in total, and return whether they fit.

        A size of None means that an entry was scanned but is not returned.
        """
        if self._scan_budget == 0:
            return False
        self._scan_budget -= 1
        if size is None:
            return True
        if self._has_items and (items > self._items_left or size > self._bytes_left):
            return False
        self._has_items = True
        self._items_left -= items
        self._bytes_left -= size
        return True


def version_size(version: Version) -> int:
    """Return the size that a version counts for in a response."""
    return len(version[KEY]) + len(version[VALUE] or b"")


def exceeds_response_limit(changes: Sequence[Version], *, for_edge: bool) -> bool:
    """Return whether the changes of one revision are too large for one WATCH or SINCE response."""
    if for_edge and len(changes) > _COMMAND_ITEMS_MAX:
        return True
    size = sum(
        ITEM_OVERHEAD_BYTES
        + len(each[KEY].encode())
        + len(each[VALUE] or b"")
        + len(each[CONTENT_TYPE])
        for each in changes
    )
    return size > (_COMMAND_BYTES_MAX if for_edge else _FRAME_BYTES_MAX)
