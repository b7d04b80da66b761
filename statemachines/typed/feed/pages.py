"""The pages of a consumer's first copy, which any replica can continue.

A copy reads a dictionary from its last item to its first. A deletion moves the unread items only
towards the start, and an addition goes to the end and is reported as a change. So the number of
unread items is all the state that a copy needs, and it outlasts crashes and failovers.

A dictionary finds a position only by iterating to it, which would make a copy quadratic. A replica
therefore caches the keys before that position, for many pages at once.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Any, Final, NamedTuple

from statemachines.typed.feed.protocol import Progress
from statemachines.typed.store.cells import Cell, DictCell
from statemachines.typed.store.recorder import plain_key
from statemachines.typed.values.encoding import join_into_array, packer, to_bytes

WINDOWS_MAX: Final = 8
"""How many copies can run at once without evicting each other's keys. Each takes up to 2 MiB."""

_DELETED: Final = object()


class _Window(NamedTuple):
    """The keys that a field had at ``slot``, from the position ``start`` on."""

    name: str
    slot: int
    start: int
    keys: list[Any]

    def continues(self, progress: Progress) -> bool:
        """Whether it has the next key. Older positions will not do: a key may have moved down."""
        return (
            self.name == progress.name
            and self.slot >= progress.slot
            and 0 < (progress.unread or 0) - self.start <= len(self.keys)
        )


class PageReader:
    """Reads pages of about ``page_bytes``. A larger item is a page of its own."""

    def __init__(self, page_bytes: int) -> None:
        self._page_bytes = page_bytes
        self._windows: deque[_Window] = deque(maxlen=WINDOWS_MAX)

    def read(self, cell: Cell | None, progress: Progress, slot: int) -> tuple[Progress, bytes]:
        """Return the progress after a field's next page, and its keys and values in one array.

        Args:
            cell: The field, or None if the version in force lacks it.
            progress: The progress so far.
            slot: The latest slot that may have changed the field.
        """
        name, unread, _ = progress
        if not isinstance(cell, DictCell):
            return Progress(name, 0), to_bytes(() if cell is None else ((None, cell.stored),))
        window = next((each for each in self._windows if each.continues(progress)), None)
        if window is None or unread is None:
            unread = len(cell.stored) if unread is None else min(unread, len(cell.stored))
            window = self._open_window(name, slot, cell.stored, unread)
        rows, room, pack = [], self._page_bytes, packer()
        position = unread - window.start
        while position and room > 0:
            position -= 1
            key = window.keys[position]
            if (value := cell.stored.get(key, _DELETED)) is not _DELETED:
                rows.append(row := pack((plain_key(cell, key), value)))
                room -= len(row)
        if not position:
            self._windows.remove(window)
        return Progress(name, window.start + position, window.slot), join_into_array(rows)

    def _open_window(self, name: str, slot: int, items: dict[Any, Any], end: int) -> _Window:
        start = max(0, end - self._page_bytes)  # one key for each byte, so it lasts many pages
        if start <= len(items) - end:
            keys = list(islice(items, start, end))
        else:
            keys = list(islice(reversed(items), len(items) - end, len(items) - start))[::-1]
        self._windows.append(window := _Window(name, slot, start, keys))
        return window

    def clear(self) -> None:
        """Drop the cached keys."""
        self._windows.clear()
