"""The checksum of what a command has changed in one field, which is a part of its effect.

Replicas compare effects, and a replay compares them with the recorded ones. Digests in snapshots
and archives cover them, so these computations must never change.

A checksum depends on the values before and after the command, and not on how its code got there.
For example, assigning a value that a key already has is no change, and neither is the order in
which a command updates existing keys. A refactored command therefore keeps its checksum.

Each function takes stored forms and a ``seed`` that identifies the field, and returns 0 if nothing
has changed. The checksums of independent changes are added, so that their order does not matter.
Each is the square of a CRC-32, because a CRC is linear: two swapped values could cancel out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import compress, count, takewhile
from operator import is_not
from typing import Any
from zlib import crc32

from statemachines.typed.codec.stored_keys import pack_stored_key
from statemachines.typed.values.encoding import to_bytes

EFFECT_MODULUS = 2**32 - 5
"""A prime that reduces the sum of a command's checksums to four bytes."""

EXACT_TYPES = (str, int, bytes)
"""Two values of one of these types have the same encoding exactly if they are equal."""


def checksum_of(data: bytes, seed: int = 0) -> int:
    """Return the checksum of one encoded change."""
    return crc32(data, seed) ** 2


def is_unchanged(old: Any, new: Any) -> bool:
    """Whether two stored forms have the same encoding. ``1 == True``, but they differ."""
    if type(old) in EXACT_TYPES:
        return bool(old == new) and type(old) is type(new)
    return old is new or to_bytes(old) == to_bytes(new)


def list_checksum(old: Sequence[Any], new: Sequence[Any], seed: int) -> int:
    """Cover the items between the unchanged start and the unchanged end of a list."""
    start = _count_unchanged(old, new)
    if start == len(old) == len(new):
        return 0
    end = len(new) - _count_unchanged(old[start:][::-1], new[start:][::-1])
    return checksum_of(to_bytes((start, len(new), new[start:end])), seed)


def _count_unchanged(old: Sequence[Any], new: Sequence[Any]) -> int:
    """Return the length of the common start. Most items are the same objects, which is fast."""
    for position in compress(count(), map(is_not, old, new)):
        if not is_unchanged(old[position], new[position]):
            return position
    return min(len(old), len(new))


def dict_checksum(
    old: Mapping[Any, Any], new: Mapping[Any, Any], pack_key: Callable[[Any], Any], seed: int
) -> int:
    """Cover the removed, updated and added items of a mapping that was assigned as a whole.

    ``item_code`` computes the same for one that was changed in place. The order of the added items
    counts even in a ``SortedMap``, whose snapshot has that order.
    """

    def plain(key: Any) -> Any:
        return key if type(key) in EXACT_TYPES else pack_stored_key(pack_key, old, key)

    removed = find_removed_keys(old, new)
    total = sum(checksum_of(to_bytes((plain(key),)), seed) for key in removed)
    added_count = 0
    for key, value in new.items():
        if key not in old or key in removed:
            added_count += 1
            total += checksum_of(to_bytes((plain(key), value, added_count)), seed)
        elif not is_unchanged(old[key], value):
            total += checksum_of(to_bytes((plain(key), value, 0)), seed)
    return total


def find_removed_keys(old: Iterable[Any], new: Iterable[Any]) -> dict[Any, None]:
    """Return the fewest keys that must be deleted to turn ``old`` into ``new`` by assignments."""
    # A key stays in its place only if it follows the previous one in ``old`` too.
    rest = iter(old)
    kept = dict.fromkeys(takewhile(lambda key: key in rest, new))
    return {key: None for key in old if key not in kept}
