"""A sorted set of byte strings in packed pages, without an object for each entry.

A *page* is one msgpack array: the prefix that its entries share, and the rest of each. A *group*
has up to ``GROUP_PAGES_MAX`` pages, with the last entry and the length of each. Both are immutable,
so a copy shares them, an iteration survives changes, and the garbage collector ignores them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, islice
from operator import itemgetter

from msgpack import unpackb

from paxos.core.errors import Abort
from statemachines.typed.values import stepwise
from statemachines.typed.values.encoding import to_bytes

PAGE_ENTRIES_MAX = 96
"""A change rewrites one page, and a lookup unpacks one. The length must fit in a byte."""

GROUP_PAGES_MAX = 128
"""A change also copies the references of one group."""

_PIECE_ENTRIES = 200

_CORRUPT = (
    "an index lacks the entry of a record, so this node stops. The records are intact: delete the"
    " *.cache files in its data directory, and restart it. If that recurs, check that reading an"
    " indexed field always gives the same value"
)

Group = tuple[tuple[bytes, ...], tuple[bytes, ...], bytes]
"""The pages, their last entries and their lengths."""

Piece = tuple[bytes, bytes]
"""The first of some sorted entries, and all of them packed. A build keeps its entries so."""

_NO_PAGE: tuple[bytes, list[bytes], int] = b"", [], 0


class PackedIndex:
    """The entries of one index; see ``selection.Entries``.

    Attributes:
        groups: In ascending order. No group and no page is empty.
    """

    def __init__(self, groups: Iterable[Group] = ()) -> None:
        self.groups = list(groups)
        self._last_entries = [each[1][-1] for each in self.groups]
        self._sizes = [sum(each[2]) for each in self.groups]
        self._starts: list[int] | None = None  # the position of each group, once it is needed
        # The page of the latest ``rank``, its parts and its position. Most lookups need one page,
        # but three times: for both ends, and for the entries.
        self._recent = _NO_PAGE

    @classmethod
    def from_pieces(cls, pieces: list[Piece]) -> PackedIndex:
        """Return the set of the results of ``sort_into_pieces``, and empty that list."""
        rest = chain.from_iterable(_merge(pieces))
        size = (PAGE_ENTRIES_MAX // 2 + 1) * (GROUP_PAGES_MAX // 2)
        return cls(map(_make_group, iter(lambda: list(islice(rest, size)), [])))

    def copy(self) -> PackedIndex:
        """Return an independent set, at the cost of three references per group."""
        other = PackedIndex()
        other.groups, other._last_entries = self.groups.copy(), self._last_entries.copy()
        other._sizes = self._sizes.copy()
        return other

    def _find_starts(self) -> list[int]:
        self._starts = starts = list(accumulate(self._sizes, initial=0))
        return starts

    def __len__(self) -> int:
        return (self._starts or self._find_starts())[-1]

    def rank(self, key: bytes) -> int:
        """Return the number of entries that are less than ``key``."""
        group = bisect_left(self._last_entries, key)
        count = (self._starts or self._find_starts())[group]
        if group == len(self.groups):
            return count
        pages, last_entries, sizes = self.groups[group]
        page = bisect_left(last_entries, key)
        if (recent := self._recent)[0] is not pages[page]:
            recent = self._recent = pages[page], unpackb(pages[page]), count + sum(sizes[:page])
        _, parts, count = recent
        if key.startswith(parts[0]):  # otherwise it precedes the whole page
            count += bisect_left(parts, key[len(parts[0]) :], 1) - 1
        return count

    def between(self, first: int, end: int, *, reverse: bool = False) -> Iterator[bytes]:
        """Yield the entries that are now at the positions ``[first, end)``."""
        if first >= end:
            return iter(())
        _, parts, start = self._recent
        if start <= first and end < start + len(parts):
            found = parts[first - start + 1 : end - start + 1]
            return map(parts[0].__add__, reversed(found) if reverse else found)
        starts = self._starts or self._find_starts()
        low, high = bisect_right(starts, first) - 1, bisect_left(starts, end)
        groups = list(zip(self.groups[low:high], starts[low:high], strict=True))
        return chain.from_iterable(_read(groups, first, end, -1 if reverse else 1))

    def replace(self, old: Sequence[bytes], new: Sequence[bytes]) -> None:
        """Remove entries that are in the set, and add others. One may be in both sequences."""
        old_entries, new_entries = dict.fromkeys(old), dict.fromkeys(new)
        for entry in old_entries:
            if entry not in new_entries:
                self._change(entry, -1)
        for entry in new_entries:
            if entry not in old_entries:
                self._change(entry, 1)

    def add_all(self, entries: Iterable[bytes]) -> None:
        """Add entries that are not in the set. Unlike ``replace``, rewrite each page only once."""
        rest = list(stepwise.sort(dict.fromkeys(entries)))
        if rest and not self.groups:
            self._change(rest.pop(), 1)
        self._starts, self._recent = None, _NO_PAGE
        for group, added in _distribute(rest, self._last_entries):
            self._replace_group(group, _add_to_group(self.groups[group], added))

    def _change(self, entry: bytes, change: int) -> None:
        """Add an entry if ``change`` is 1, and remove it if that is -1."""
        self._starts, self._recent = None, _NO_PAGE
        if not self.groups and change < 0:
            raise Abort(_CORRUPT)
        if not self.groups:
            self._replace_group(0, [_make_group([entry])])
            return
        group = bisect_left(self._last_entries, entry, 0, len(self.groups) - 1)
        pages, last_entries, sizes = self.groups[group]
        page = bisect_left(last_entries, entry, 0, len(pages) - 1)
        parts = unpackb(pages[page])
        prefix, size = parts[0], sizes[page] + change
        rest, has_prefix = entry[len(prefix) :], entry.startswith(prefix)
        position = bisect_left(parts, rest, 1)
        if change < 0 and not (has_prefix and parts[position : position + 1] == [rest]):
            raise Abort(_CORRUPT)  # a failed command would be the result on this replica alone
        if 0 < size <= PAGE_ENTRIES_MAX and has_prefix:
            if change > 0:
                parts.insert(position, rest)
            else:
                del parts[position]
            new: Group = (to_bytes(parts),), (prefix + parts[-1],), size.to_bytes()
        else:  # the page is gone or full, or it needs a shorter prefix
            new = _make_group(sorted([*_unpack(pages[page], 0, size), entry]) if size else [])
        if new[1] != (last_entries[page],):
            last_entries = last_entries[:page] + new[1] + last_entries[page + 1 :]
        pages = pages[:page] + new[0] + pages[page + 1 :]
        sizes = sizes[:page] + new[2] + sizes[page + 1 :]
        if 0 < len(pages) <= GROUP_PAGES_MAX:
            self.groups[group] = pages, last_entries, sizes
            self._last_entries[group] = last_entries[-1]
            self._sizes[group] += change
        else:
            halves = (slice(len(pages) // 2), slice(len(pages) // 2, None)) if pages else ()
            self._replace_group(group, [(pages[s], last_entries[s], sizes[s]) for s in halves])

    def _replace_group(self, position: int, groups: list[Group]) -> None:
        self.groups[position : position + 1] = groups
        self._last_entries[position : position + 1] = [each[1][-1] for each in groups]
        self._sizes[position : position + 1] = [sum(each[2]) for each in groups]


def sort_into_pieces(entries: list[bytes]) -> list[Piece]:
    """Return some entries in a form that takes little memory, and empty their list."""
    entries.sort()
    starts = range(0, len(entries), _PIECE_ENTRIES)
    pieces = [(entries[i], to_bytes(entries[i : i + _PIECE_ENTRIES])) for i in starts]
    entries.clear()
    return pieces


def _merge(pieces: list[Piece]) -> Iterator[list[bytes]]:
    """Yield the entries in order, a run at a time, and free the pieces meanwhile."""
    pieces.sort(reverse=True)
    pool: list[bytes] = []
    while pieces:
        for _ in range(min(len(pieces), 1 + stepwise.RUN_ITEMS // _PIECE_ENTRIES)):
            pool += unpackb(pieces.pop()[1])
        pool.sort()
        end = bisect_left(pool, pieces[-1][0]) if pieces else len(pool)
        yield pool[:end]
        del pool[:end]


def _distribute(
    entries: list[bytes], last_entries: Sequence[bytes]
) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the position of each page or group that gets some of the sorted entries, and those.

    The positions fall, so that the caller may split what it has got.
    """
    end, limit = len(entries), len(last_entries) - 1
    while end:
        position = bisect_left(last_entries, entries[end - 1], 0, limit)
        start = bisect_right(entries, last_entries[position - 1], 0, end) if position else 0
        yield position, entries[start:end]
        end, limit = start, position


def _add_to_group(group: Group, entries: list[bytes]) -> list[Group]:
    """Return the groups that have the entries of one group, and some more, which are sorted."""
    pages, last_entries, sizes = list(group[0]), list(group[1]), bytearray(group[2])
    for page, added in _distribute(entries, group[1]):
        parts = unpackb(pages[page])
        prefix, size = parts[0], sizes[page] + len(added)
        has_prefix = added[0].startswith(prefix) and added[-1].startswith(prefix)
        if has_prefix and size <= PAGE_ENTRIES_MAX:
            for entry in added:
                insort(parts, entry[len(prefix) :], 1)
            pages[page], last_entries[page], sizes[page] = to_bytes(parts), prefix + parts[-1], size
        else:
            span = slice(page, page + 1)
            merged = sorted([prefix + each for each in parts[1:]] + added)
            pages[span], last_entries[span], sizes[span] = _make_group(merged)
    count = -(-len(pages) // GROUP_PAGES_MAX)  # rounds up
    spans = [slice(len(pages) * i // count, len(pages) * (i + 1) // count) for i in range(count)]
    return [(tuple(pages[s]), tuple(last_entries[s]), bytes(sizes[s])) for s in spans]


def _make_group(entries: Sequence[bytes]) -> Group:
    size = PAGE_ENTRIES_MAX // 2 + 1
    pages = [entries[i : i + size] for i in range(0, len(entries), size)]
    return tuple(map(_pack, pages)), tuple([each[-1] for each in pages]), bytes(map(len, pages))


def _pack(entries: Sequence[bytes]) -> bytes:
    first, last = entries[0], entries[-1]
    size = min(len(first), len(last))
    differing_bits = (int.from_bytes(first[:size]) ^ int.from_bytes(last[:size])).bit_length()
    size -= (differing_bits + 7) // 8
    return to_bytes([first[:size], *map(itemgetter(slice(size, None)), entries)])


def _unpack(page: bytes, first: int, end: int) -> list[bytes]:
    parts = unpackb(page)
    prefix = parts[0]
    return [prefix + each for each in parts[first + 1 : end + 1]]


def _read(
    groups: list[tuple[Group, int]], first: int, end: int, step: int
) -> Iterator[list[bytes]]:
    """Yield the entries of a span, a page at a time. Each group comes with its position."""
    for (pages, _, sizes), start in groups[::step]:
        starts = list(accumulate(sizes[:-1], initial=start))
        for page in range(bisect_right(starts, first, 1) - 1, bisect_left(starts, end))[::step]:
            yield _unpack(pages[page], max(first - starts[page], 0), end - starts[page])[::step]
