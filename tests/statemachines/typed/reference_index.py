"""The manual's definition of a lookup in an ``Index`` or ``SortedMap``: a filter and a sort.

It shares no code with them, and keeps nothing between two calls.
"""

import itertools
from dataclasses import is_dataclass
from datetime import UTC, datetime
from types import SimpleNamespace

from paxos import typed

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
NONE, NUMBER, NAN, TEXT, NAIVE, AWARE, TUPLE, RECORD = range(8)


def rank(value):
    """Return a sort key. Two values have the same one exactly if an index treats them as equal."""
    if value is None:
        return (NONE,)
    if isinstance(value, datetime):
        return (NAIVE, value) if value.tzinfo is None else (AWARE, value - EPOCH)
    if isinstance(value, tuple):
        return (TUPLE, ranks(value))
    if isinstance(value, str):
        return (TEXT, value)
    if is_dataclass(value):
        return (RECORD, value)  # it has ``order=True``
    return (NUMBER, value) if value == value else (NAN,)


def ranks(values):
    return tuple(map(rank, values))


def compare(value, bound):
    """Return "<", "=" or ">", or None if a range cannot decide on the value."""
    if rank(value) == rank(bound):
        return "="
    if isinstance(value, tuple) and isinstance(bound, tuple):
        signs = (sign for sign in map(compare, value, bound) if sign != "=")
        return next(signs, "<" if len(value) < len(bound) else ">")
    kinds = rank(value)[0], rank(bound)[0]
    if bound is None or kinds[0] == kinds[1] or kinds == (NUMBER, NAN):
        return "<" if rank(value) < rank(bound) else ">"
    return None


def is_pair(value):
    """Whether a tuple has a fixed length, and so is one value. Here, those begin with a text."""
    return isinstance(value, tuple) and bool(value) and isinstance(value[0], str)


def values_at(value, path):
    """Return the values that a list of attribute names leads to."""
    if isinstance(value, list | set | tuple | dict) and not is_pair(value):
        return [found for item in value for found in values_at(item, path)]
    return values_at(getattr(value, path[0]), path[1:]) if path and value is not None else [value]


def check_comparable(rows, values):
    """Refuse to look for a naive time among only aware ones, and the reverse."""
    for position, value in enumerate(values):
        if isinstance(value, datetime):
            leading = ranks(values[:position])
            times = [row[position] for row in rows if ranks(row[:position]) == leading]
            if {each.tzinfo is None for each in times if each} == {value.tzinfo is not None}:
                raise typed.StateError("cannot compare")


class ReferenceIndex:
    """An index of a field. With ``attributes=None``, it is the key order of a ``SortedMap``.

    ``pair_positions`` names the attributes whose values are tuples.
    """

    def __init__(self, get_mapping, attributes, pair_positions=()):
        self._get_mapping, self._attributes = get_mapping, attributes
        self._pair_positions = pair_positions

    def _rows(self):
        """Return the rows of each record, by its key."""
        if self._attributes is None:
            return {key: [key if isinstance(key, tuple) else (key,)] for key in self._get_mapping()}
        paths = [each.split(".") for each in self._attributes] or [[]]
        return {
            key: [*itertools.product(*[values_at(record, path) for path in paths], [key])]
            for key, record in self._get_mapping().items()
        }

    def _extend(self, values, option):
        is_several = isinstance(option, tuple) and len(values) not in self._pair_positions
        return values + (option if is_several else (option,))

    def _matches(self, row, values, start, stop, prefix):
        if ranks(row[: len(values)]) != ranks(values):
            return False
        for bound, signs in ((start, (">", "=")), (stop, ("<",))):
            parts = self._extend(values, bound)
            if bound is not None and compare(row[: len(parts)], parts) not in signs:
                return False
        if isinstance(prefix, str):
            return isinstance(row[len(values)], str) and row[len(values)].startswith(prefix)
        if prefix is not None:
            rest = row[len(values)] if len(values) in self._pair_positions else row[len(values) :]
            return rest is not None and ranks(rest[: len(prefix)]) == ranks(prefix)
        return True

    def _select(self, values, start=None, stop=None, prefix=None, reverse=False, after=None):
        """Return the place and key of each selected record, in order."""
        rows = self._rows()
        for bound in (prefix, start, stop):
            check_comparable([*itertools.chain(*rows.values())], self._extend(values, bound))
        found = []
        for key, own in rows.items():
            places = [ranks(row) for row in own if self._matches(row, values, start, stop, prefix)]
            if places:
                found.append(SimpleNamespace(order=(max if reverse else min)(places), key=key))
        if after is not None:
            found = [e for e in found if (e.order < after if reverse else e.order > after)]
        return sorted(found, key=lambda each: each.order, reverse=reverse)

    def __len__(self):
        return self.count()

    def find_keys(self, *values, offset=0, limit=None, **options):
        return [each.key for each in self._select(values, **options)[offset:][:limit]]

    def find(self, *values, **options):
        return [self._get_mapping()[key] for key in self.find_keys(*values, **options)]

    def count(self, *values, **bounds):
        return len(self._select(values, **bounds))

    def counts(self, *values):
        self._select(values)  # it may refuse them
        rows = itertools.chain(*self._rows().values())
        following = [row[len(values)] for row in rows if ranks(row[: len(values)]) == ranks(values)]
        distinct = sorted({rank(each): each for each in following}.items())
        # Not a dictionary, for which the two times 02:30 of an autumn night are one key.
        pairs = [(value, self.count(*values, value)) for _, value in distinct]
        return SimpleNamespace(items=lambda: pairs)

    def page(self, *values, limit, after=None, offset=0, reverse=False, **bounds):
        rest = self._select(values, reverse=reverse, after=after, **bounds)[offset:]
        return typed.Page(
            items=[self._get_mapping()[each.key] for each in rest[:limit]],
            total=self.count(*values, **bounds),
            next=rest[limit - 1].order if len(rest) > limit else None,
        )

    def scan(self, start=None, stop=None, *, prefix=None, reverse=False):
        mapping, options = self._get_mapping(), (start, stop, prefix, reverse)
        if self._attributes is None:
            keys = self._follow_keys(options)
        else:
            keys = [each.key for each in self._select((), *options)]
        return ((key, mapping[key]) for key in keys if key in mapping)

    def _follow_keys(self, options):
        """Yield the key that now follows the last one. An index has the order of the call."""
        after = None
        while found := self._select((), *options, after):
            after = found[0].order
            yield found[0].key

    def first(self, *values):
        return next(((key, self._get_mapping()[key]) for key in self.find_keys(*values)), None)

    def last(self, *values):
        keys = self.find_keys(*values, reverse=True)
        return next(((key, self._get_mapping()[key]) for key in keys), None)
