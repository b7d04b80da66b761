"""The lookups, counts and pages that ``Index`` and ``SortedMap`` share.

Both keep *entries* in a ``KeyIndex``, one for each place in their order. A call becomes two
*bounds*, which compare with entries, and those become two positions. Only the entries between the
positions are read.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from zlib import crc32

from paxos.core.state_machine import CommandFailed
from statemachines.common.key_index import KeyIndex
from statemachines.typed.access import CURRENT_CALL
from statemachines.typed.sort_keys import sort_key
from statemachines.typed.state import StateError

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
    beginning of a text. As a tuple, each of them covers several attributes. As in SQL, an open
    range includes neither None nor NaN.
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
        entries, first, end = self._select(values, start, stop, prefix)
        first, end = _narrow(first, end, offset, limit, reverse)
        keys: Iterator[K] = map(self._key_of, entries.between(first, end, reverse=reverse))
        if (call := CURRENT_CALL.get()) and call.stop_points:
            keys = call.stop_points.between(keys, end - first)
        return list(keys)

    def count(self, *values: Any, start: Any = None, stop: Any = None, prefix: Any = None) -> int:
        """Return the number of selected records."""
        _, first, end = self._select(values, start, stop, prefix)
        return end - first

    def counts(self, *values: Any) -> dict[Any, int]:
        """Return the number of selected records for each value of the next attribute, in order."""
        entries, position, end = self._select(values, None, None, None)
        counts = {}
        call = CURRENT_CALL.get()
        while position < end:
            if call and call.stop_points:
                call.stop_points.check()
            (entry,) = entries.between(position, position + 1)
            value = self._next_value(entry, values)
            following = entries.rank(self._bound_after((*values, value)))
            counts[value] = following - position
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

        Raises:
            CommandFailed: The cursor is invalid, ``offset`` is negative or ``limit`` is below 1.
        """
        if limit < 1:
            raise CommandFailed(f"the limit of a page must be at least 1, not {limit}")
        entries, first, end = self._select(values, start, stop, prefix)
        total = end - first
        if after:
            before, through = self._locate(entries, self._decode_cursor(after, values))
            first, end = (first, min(end, before)) if reverse else (max(first, through), end)
        low, high = _narrow(first, end, offset, limit, reverse)
        found = list(entries.between(low, high, reverse=reverse))
        has_more = bool(found) and (low > first if reverse else high < end)
        cursor = self._encode_cursor(self._cursor_data(found[-1]), values) if has_more else None
        return Page([self._record_of(self._key_of(each)) for each in found], total, cursor)

    def first(self, *values: Any) -> tuple[K, V] | None:
        """Return the first selected key and its record, or None if there is none."""
        keys = self.find_keys(*values, limit=1)
        return (keys[0], self._record_of(keys[0])) if keys else None

    def last(self, *values: Any) -> tuple[K, V] | None:
        """Return the last selected key and its record, or None if there is none."""
        keys = self.find_keys(*values, reverse=True, limit=1)
        return (keys[0], self._record_of(keys[0])) if keys else None

    def _select(
        self, values: Parts, start: Any, stop: Any, prefix: Any
    ) -> tuple[KeyIndex[Any], int, int]:
        """Return the entries, and the positions of the first selected one and after the last."""
        entries = self._entries()
        low, high = self._bounds(entries, values, start, stop, prefix)
        first = 0 if low is None else entries.rank(low)
        return entries, first, len(entries) if high is None else max(first, entries.rank(high))

    def _bounds(
        self, entries: KeyIndex[Any], values: Parts, start: Any, stop: Any, prefix: Any
    ) -> tuple[Any, Any]:
        """Return the least selected bound and the least one above the selection, or None."""

        def extend(option: Any) -> Parts:
            is_several = type(option) is tuple and not self._holds_tuples(len(values))
            return (*values, *option) if is_several else (*values, option)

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

    def _encode_cursor(self, data: bytes, values: Parts) -> str:
        checksum = crc32(sort_key(values) + data, self._cursor_seed()).to_bytes(_CHECKSUM_BYTES)
        return urlsafe_b64encode(checksum + data).rstrip(b"=").decode()

    def _decode_cursor(self, cursor: str, values: Parts) -> bytes:
        try:
            data = urlsafe_b64decode(cursor + "==")[_CHECKSUM_BYTES:]
        except ValueError:
            data = b""
        if not data or self._encode_cursor(data, values) != cursor:
            raise invalid_cursor_error()
        return data

    @abstractmethod
    def _entries(self) -> KeyIndex[Any]:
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
    def _bound(self, entries: KeyIndex[Any], parts: Parts) -> Any:
        """Return a bound just below the entries that begin with ``parts``."""

    @abstractmethod
    def _bound_after(self, parts: Parts, *, is_start: bool = False) -> Any:
        """Return one just above them. With ``is_start``, the last part only begins a value."""

    @abstractmethod
    def _cursor_data(self, entry: Any) -> bytes: ...

    @abstractmethod
    def _locate(self, entries: KeyIndex[Any], cursor_data: bytes) -> tuple[int, int]:
        """Return the number of entries before a cursor's, without and with that one."""

    def _cursor_seed(self) -> int:
        """Return a number that tells this collection's cursors from those of others."""
        return 0


def invalid_cursor_error() -> CommandFailed:
    """Return the error for a cursor that a user has made up, cut off or taken from another list."""
    return CommandFailed("the cursor is invalid: pass the `next` of the previous page, or None")


def _narrow(first: int, end: int, offset: int, limit: int | None, reverse: bool) -> tuple[int, int]:
    """Apply an offset and a limit to a range of positions."""
    if offset < 0 or (limit is not None and limit < 0):
        raise CommandFailed("the offset and the limit must not be negative")
    size = max(end - first - offset, 0)
    size = size if limit is None else min(size, limit)
    return (
        (end - offset - size, end - offset) if reverse else (first + offset, first + offset + size)
    )
