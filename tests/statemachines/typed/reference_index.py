"""A specification of the methods of ``Index`` and ``SortedMap``, with ``sorted`` and filters.

It shares no code with them, and keeps nothing between two calls.
"""

import itertools
from datetime import UTC, datetime
from typing import Any, NamedTuple

from paxos import typed

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def rank(value):
    """Return a sort key. Two values have the same one exactly if an index treats them as equal."""
    if value is None:
        return (0,)
    if isinstance(value, datetime):
        return (1, 0, value) if value.tzinfo is None else (1, 1, value - EPOCH)
    return (1, value) if value == value else (2,)


def parts(value):
    return value if isinstance(value, tuple) else (value,)


def ranks(value):
    return tuple(map(rank, parts(value)))


def values_at(value, path):
    """Return the values that a list of attribute names leads to."""
    if isinstance(value, list | set | tuple | dict):
        return [found for item in value for found in values_at(item, path)]
    return values_at(getattr(value, path[0]), path[1:]) if path and value is not None else [value]


def is_in_open_range(value, end):
    """Whether a value that is on the right side of the range's only end belongs to it."""
    if end is None:
        return True
    if isinstance(value, datetime):
        return (value.tzinfo is None) == (end.tzinfo is None)
    return value is not None and (value == value or end != end)


class Entry(NamedTuple):
    order: tuple
    values: tuple
    key: Any


def check_comparable(entries, values):
    """Refuse to look for a naive time among only aware ones, and the reverse."""
    for position, value in enumerate(values):
        if isinstance(value, datetime):
            leading = ranks(values[:position])
            times = [each.values[position] for each in entries if each.order[:position] == leading]
            if {each.tzinfo is None for each in times if each} == {value.tzinfo is not None}:
                raise typed.StateError("cannot compare")


class ReferenceIndex:
    """An index of a field. With ``attributes=None``, it is the key order of a ``SortedMap``."""

    def __init__(self, get_mapping, attributes):
        self._get_mapping, self._attributes = get_mapping, attributes

    def _entries(self):
        if self._attributes is None:
            return [Entry(ranks(key), parts(key), key) for key in self._get_mapping()]
        paths = [each.split(".") for each in self._attributes] or [[]]
        entries = {
            (order := ranks(values) + ranks(key)): Entry(order, (*values, key), key)
            for key, record in self._get_mapping().items()
            for values in itertools.product(*[values_at(record, path) for path in paths])
        }
        return list(entries.values())

    def _select(self, values, start=None, stop=None, prefix=None, reverse=False, after=None):
        fixed = len(values)

        def following(entry, bound):
            return entry.order[fixed : fixed + len(parts(bound))]

        entries = self._entries()
        for bound in (prefix, start, stop):
            check_comparable(entries, values if bound is None else values + parts(bound))
        found = [each for each in entries if each.order[:fixed] == ranks(values)]
        if start is not None:
            found = [each for each in found if following(each, start) >= ranks(start)]
        if stop is not None:
            found = [each for each in found if following(each, stop) < ranks(stop)]
        if (start is None) != (stop is None):
            end = parts(stop if start is None else start)[0]
            found = [each for each in found if is_in_open_range(each.values[fixed], end)]
        if isinstance(prefix, tuple):
            found = [each for each in found if following(each, prefix) == ranks(prefix)]
        elif prefix is not None:
            texts = [each for each in found if isinstance(each.values[fixed], str)]
            found = [each for each in texts if each.values[fixed].startswith(prefix)]
        if after is not None:
            found = [e for e in found if (e.order < after if reverse else e.order > after)]
        return sorted(found, key=lambda each: each.order, reverse=reverse)

    def find_keys(self, *values, offset=0, limit=None, **options):
        return [each.key for each in self._select(values, **options)[offset:][:limit]]

    def find(self, *values, **options):
        return [self._get_mapping()[key] for key in self.find_keys(*values, **options)]

    def count(self, *values, **bounds):
        return len(self._select(values, **bounds))

    def counts(self, *values):
        groups = itertools.groupby(self._select(values), lambda each: each.order[len(values)])
        return {group[0].values[len(values)]: len(group) for group in [[*g] for _, g in groups]}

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

    def first(self):
        return next(self.scan(), None)

    def last(self):
        return next(self.scan(reverse=True), None)
