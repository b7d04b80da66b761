"""The format of an index's entries.

An entry is the sort key of each attribute, that of the dictionary's key, and an end from which that
key can be read. A short string or a positive integer is read from its sort key, so the end is only
the length of that. For other keys, the end is the key encoded, the length of that, and a zero byte.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from statemachines.typed.codec.stored import StoredForm
from statemachines.typed.indexes.index_spec import IndexSpec
from statemachines.typed.indexes.packed_index import PackedIndex
from statemachines.typed.values.encoding import from_bytes, to_bytes
from statemachines.typed.values.sort_keys import decode_simple_key, is_simple_key, sort_key

_LENGTH_BYTES = 4
_TRAILER_BYTES = _LENGTH_BYTES + 1  # with the zero byte


class StoredIndex(NamedTuple):
    """An index, and the forms that decode stored items into the classes that it reads."""

    spec: IndexSpec
    key_form: StoredForm
    value_form: StoredForm


class MaintainedEntries(Protocol):
    """The entries that a store keeps current for the indexes of one dictionary."""

    indexes: dict[IndexSpec, StoredIndex]

    def read(self, index: StoredIndex, items: Mapping[Any, Any]) -> PackedIndex:
        """Return the entries of one of ``indexes`` as the running call must see them."""
        ...


def distinct_indexes(indexes: Sequence[StoredIndex], old_lookups: bool) -> list[StoredIndex]:
    """Return the first index with each signature, in today's order or the old one."""
    ordered = [each._replace(spec=each.spec.in_order(old_lookups)) for each in indexes]
    return list({each.spec.signature: each for each in reversed(ordered)}.values())


def order_of(entry: bytes) -> bytes:
    """Return the sort keys at the start of an entry."""
    return entry[: -1 if entry[-1] else -_TRAILER_BYTES - int.from_bytes(entry[-_TRAILER_BYTES:-1])]


def encoded_key_of(entry: bytes) -> bytes:
    """Return what the entries of one record have in common, and no other entry has."""
    if length := entry[-1]:
        return entry[-1 - length : -1]
    return entry[-_TRAILER_BYTES - int.from_bytes(entry[-_TRAILER_BYTES:-1]) : -_TRAILER_BYTES]


def key_of(entry: bytes, form: StoredForm) -> Any:
    """Return the dictionary's key that an entry belongs to."""
    if length := entry[-1]:
        return decode_simple_key(entry[-1 - length : -1])
    plain = from_bytes(encoded_key_of(entry))
    return plain if form.load is None else form.serializer.unpack(plain)


def make_end(encoded_key: bytes) -> bytes:
    """Return the end of an entry, for which ``encoded_key_of`` returns the argument."""
    return encoded_key + len(encoded_key).to_bytes(_LENGTH_BYTES) + b"\0"


def entry_end(key: Any, index: StoredIndex) -> bytes:
    """Return the part of an entry that follows the attributes."""
    form = index.key_form
    # In a union, keys of two classes can have one sort key. Their encodings then order them.
    if (
        form.serializer.schema in ("str", "int")
        and is_simple_key(key)
        and (size := len(order := sort_key(key))) < 256
    ):
        return order + size.to_bytes()
    return index.spec.sort_key(key) + make_end(to_bytes(form.pack_key(key)))
