"""The lookups, counts and pages that ``Index`` and ``SortedMap`` share.

Both keep sorted *entries*, one for each place in their order. A call becomes pairs of
*bounds*, which compare with entries, and those become the positions of a ``Selection``. The answers
are defined without entries, in the manual's page on indexes.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from zlib import crc32

from paxos.core.state_machine import CommandFailed
from statemachines.typed.values.access import CURRENT_CALL, sees_old_lookups
from statemachines.typed.values.selection import Entries, Selection
from statemachines.typed.values.sort_keys import level_10_sort_key
from statemachines.typed.values.state import StateError
from statemachines.typed.values.zones import ZoneError, pin_ambiguous

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

Parts = tuple[Any, ...]
"""The values of the first attributes."""

_CHECKSUM_BYTES = 4


@dataclass(frozen=True)
class Page(Generic[T]):
    """One page of records. A query can return it, for example as ``typed.Page[Order]``.

    Attributes:
        items: The records.
        total: The number of records on all pages.
        next: Pass it as ``after`` to get the next page. It is None on the last one.
    """

    items: list[T]
    total: int
    next: str | None = None


class Ranges(ABC, Generic[K, V]):
    """Reads in sorted order. Each takes logarithmic time, plus that of the records it returns.

    The *attributes* are those of an ``Index``, or the parts of a ``SortedMap``'s keys. Positional
    arguments select the records whose first attributes have these values. Three options limit the
    attribute that follows them: ``start`` is included, ``stop`` is excluded, and ``prefix`` is the
    beginning of a text. As a tuple, each of them covers several attributes. As in SQL, a range
    includes neither None nor NaN.

    A record is selected once, even if several items of its collection match. To count or skip
    records then takes linear time, unless a positional argument fixes the item.
    """

    def find(
        self,
        *values: Any,
        start: Any = None,
        stop: Any = None,
        prefix: Any = None,
        reverse: bool = False,
        offset: int = 0,
        limit: int | None = None,
    ) -> list[V]:
        """Return the selected records in order. Skip ``offset``, and return at most ``limit``."""
        keys = self.find_keys(
            *values,
            start=start,
            stop=stop,
            prefix=prefix,
            reverse=reverse,
            offset=offset,
            limit=limit,
        )
        return list(map(self._record_of, keys))

    def find_keys(
        self,
        *values: Any,
        start: Any = None,
        stop: Any = None,
        prefix: Any = None,
        reverse: bool = False,
        offset: int = 0,
        limit: int | None = None,
    ) -> list[K]:
        """Like ``find``, but return the keys of the records, which is faster."""
        selection = self._select(values, start, stop, prefix)
        return list(map(self._key_of, selection.read(reverse, offset, limit)))

    def count(self, *values: Any, start: Any = None, stop: Any = None, prefix: Any = None) -> int:
        """Return the number of selected records."""
        return self._select(values, start, stop, prefix).count_records()

    def counts(self, *values: Any) -> dict[Any, int]:
        """Return the number of selected records for each value of the next attribute, in order.

        A time in a repeated hour gets a fixed UTC offset, or both times 02:30 would be one key.
        """
        entries, ((position, end),), _ = self._select(values, None, None, None)
        identify = self._identifier(len(values) + 1)
        is_exact = not sees_old_lookups()
        counts: dict[Any, int] = {}
        call = CURRENT_CALL.get()
        while position < end:
            if call and call.stop_points:
                call.stop_points.check()
            (entry,) = entries.between(position, position + 1)
            value = self._next_value(entry, values)
            following = entries.rank(self._bound_after((*values, value)))
            count = Selection(entries, [(position, following)], identify).count_records()
            if is_exact:
                with suppress(ZoneError):  # only an instance without a store can have such a zone
                    value = pin_ambiguous(value)  # or both times 02:30 in autumn would be one key
                count += counts.get(value, 0)
            counts[value] = count
            position = following
        return counts

    def page(
        self,
        *values: Any,
        limit: int,
        after: str | None = None,
        offset: int = 0,
        start: Any = None,
        stop: Any = None,
        prefix: Any = None,
        reverse: bool = False,
    ) -> Page[V]:
        """Like ``find``, but with the total and a cursor.

        ``after`` is the ``next`` of the previous page. Unlike an offset, it does not skip or repeat
        a record when others were added or deleted in between. It is safe in a URL, but not secret:
        it contains the attributes and the key of that page's last record.

        A cursor is invalid for another index, ``SortedMap`` field, positional argument or
        ``prefix``. ``start`` and ``stop`` may change between two pages, as ``stop=now`` does.

        Raises:
            CommandFailed: The cursor is invalid, ``offset`` is negative or ``limit`` is below 1.
        """
        if limit < 1:
            raise CommandFailed(f"the limit of a page must be at least 1, not {limit}")
        selection = self._select(values, start, stop, prefix)
        seeds = self._cursor_seeds(values, prefix)
        position = None
        if after:
            before, through = self._locate(selection.entries, _decode_cursor(after, seeds))
            position = before if reverse else through
        found = list(selection.read(reverse, offset, limit + 1, position))
        cursor = None
        if len(found) > limit:
            found.pop()
            cursor = _encode_cursor(self._cursor_data(found[-1]), seeds[0])
        records = [self._record_of(self._key_of(each)) for each in found]
        return Page(records, selection.count_records(), cursor)

    def first(self, *values: Any) -> tuple[K, V] | None:
        """Return the first selected key and its record, or None if there is none."""
        keys = self.find_keys(*values, limit=1)
        return (keys[0], self._record_of(keys[0])) if keys else None

    def last(self, *values: Any) -> tuple[K, V] | None:
        """Return the last selected key and its record, or None if there is none."""
        keys = self.find_keys(*values, reverse=True, limit=1)
        return (keys[0], self._record_of(keys[0])) if keys else None

    def _select(self, values: Parts, start: Any, stop: Any, prefix: Any) -> Selection:
        entries = self._entries()
        spans = []
        for low, high in self._intervals(entries, values, start, stop, prefix):
            first = 0 if low is None else entries.rank(low)
            spans.append((first, len(entries) if high is None else max(first, entries.rank(high))))
        is_several = self._covers_several(values, prefix)
        fixed_count = len(values) + (len(prefix) if is_several else 0)
        return Selection(entries, spans, self._identifier(fixed_count))

    def _covers_several(self, values: Parts, option: Any) -> bool:
        """Whether a ``start``, ``stop`` or ``prefix`` has the values of several attributes."""
        return type(option) is tuple and not self._holds_tuples(len(values))

    def _parts_of(self, values: Parts, option: Any) -> Parts:
        return tuple(option) if self._covers_several(values, option) else (option,)

    def _intervals(
        self, entries: Entries, values: Parts, start: Any, stop: Any, prefix: Any
    ) -> list[tuple[Any, Any]]:
        """Return the pairs of bounds that enclose the selected entries, in ascending order."""
        return [self._bounds(entries, values, start, stop, prefix)]

    def _bounds(
        self, entries: Entries, values: Parts, start: Any, stop: Any, prefix: Any
    ) -> tuple[Any, Any]:
        """Return the least selected bound and the least one above the selection, or None."""

        def extend(option: Any) -> Parts:
            return values + self._parts_of(values, option)

        if prefix is not None and not isinstance(prefix, str | bytes | tuple):
            raise StateError(f"prefix must be a string, bytes or a tuple, not {prefix!r}")
        low = high = None
        if parts := values if prefix is None else extend(prefix):
            low = self._bound(entries, parts)
            is_start = prefix is not None and len(parts) == len(values) + 1 and parts[-1] is prefix
            high = self._bound_after(parts, is_start=is_start)
        if start is not None and (parts := extend(start)):
            bound = self._bound(entries, parts)
            low = bound if low is None else max(low, bound)
        if stop is not None and (parts := extend(stop)):
            bound = self._bound(entries, parts)
            high = bound if high is None or bound < high else high
        return low, high

    def _cursor_seeds(self, values: Parts, prefix: Any) -> list[int]:
        """Return the seeds of the checksums that a lookup accepts. It issues the first.

        They ignore ``start`` and ``stop``, which often move between two pages, as in ``stop=now``.
        """
        level_10_seed = crc32(level_10_sort_key(values), self._cursor_seed())
        if sees_old_lookups():
            return [level_10_seed]
        seed = crc32(level_10_sort_key((prefix, self._cursor_scope())), level_10_seed)
        return [seed, level_10_seed]  # a client may hold a cursor from before the upgrade

    def _identifier(self, fixed_count: int) -> Callable[[Any], Any] | None:
        """Return ``Selection.identify`` for a lookup that fixes so many attributes."""
        return None

    @abstractmethod
    def _entries(self) -> Entries:
        """Return the entries, with all changes so far."""

    @abstractmethod
    def _key_of(self, entry: Any) -> K: ...

    @abstractmethod
    def _record_of(self, key: K) -> V: ...

    @abstractmethod
    def _holds_tuples(self, position: int) -> bool:
        """Whether the values of an attribute are tuples themselves."""

    @abstractmethod
    def _next_value(self, entry: Any, values: Parts) -> Any:
        """Return the value that follows ``values`` in an entry."""

    @abstractmethod
    def _bound(self, entries: Entries, parts: Parts) -> Any:
        """Return a bound just below the entries that begin with ``parts``."""

    @abstractmethod
    def _bound_after(self, parts: Parts, *, is_start: bool = False) -> Any:
        """Return one just above them. With ``is_start``, the last part only begins a value."""

    @abstractmethod
    def _cursor_data(self, entry: Any) -> bytes: ...

    @abstractmethod
    def _locate(self, entries: Entries, cursor_data: bytes) -> tuple[int, int]:
        """Return the number of entries before a cursor's, without and with that one."""

    def _cursor_seed(self) -> int:
        """Return a number that tells this collection's cursors from those of others."""
        return 0

    def _cursor_scope(self) -> int:
        """Return a second such number, which only the cursors from feature level 11 on have."""
        return 0


def invalid_cursor_error() -> CommandFailed:
    """Return the error for a cursor that a user has made up, cut off or taken from another list."""
    return CommandFailed("the cursor is invalid: pass the `next` of the previous page, or None")


def _encode_cursor(data: bytes, seed: int) -> str:
    checksum = crc32(data, seed).to_bytes(_CHECKSUM_BYTES)
    return urlsafe_b64encode(checksum + data).rstrip(b"=").decode()


def _decode_cursor(cursor: str, seeds: list[int]) -> bytes:
    try:
        data = urlsafe_b64decode(cursor + "==")[_CHECKSUM_BYTES:]
    except ValueError:
        data = b""
    if not data or all(_encode_cursor(data, seed) != cursor for seed in seeds):
        raise invalid_cursor_error()
    return data
