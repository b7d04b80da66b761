"""The encoding of what a command has changed in one field, for the checksum of its effect.

Replicas compare that checksum, and a replay compares it with the recorded one. It is stored in
digests, so these encodings must never change.

An encoding depends on the values before and after the command, and not on how its code got there.
For example, assigning a value that a key already has is no change, and neither is the order in
which a command updates existing keys. A refactored command therefore keeps its checksum. Each
function takes stored forms, and returns ``b""`` if nothing has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import compress, count, takewhile
from operator import is_not
from typing import Any

from statemachines.typed.encoding import to_bytes

_EXACT_TYPES = (str, bytes, int)
"""Two values of one of these types have the same encoding exactly if they are equal."""

_REMOVED, _UPDATED, _ADDED = range(3)


def is_unchanged(old: Any, new: Any) -> bool:
    """Whether two stored forms have the same encoding. ``1 == True``, but they differ."""
    if type(old) in _EXACT_TYPES:
        return bool(old == new) and type(old) is type(new)
    return old is new or to_bytes(old) == to_bytes(new)


def encode_list_change(old: Sequence[Any], new: Sequence[Any]) -> bytes:
    """Encode the items between the unchanged start and the unchanged end of a list."""
    start = _count_unchanged(old, new)
    if start == len(old) == len(new):
        return b""
    end = len(new) - _count_unchanged(old[start:][::-1], new[start:][::-1])
    return to_bytes((start, len(new), new[start:end]))


def _count_unchanged(old: Sequence[Any], new: Sequence[Any]) -> int:
    """Return the length of the common start. Most items are the same objects, which is fast."""
    for position in compress(count(), map(is_not, old, new)):
        if not is_unchanged(old[position], new[position]):
            return position
    return min(len(old), len(new))


def encode_dict_change(
    old: Mapping[Any, Any],
    changes: Mapping[Any, Any],
    removed: Collection[Any],
    pack_key: Callable[[Any], Any],
) -> bytes:
    """Encode the removed, updated and added items of a mapping.

    The order of the added items counts even in a ``SortedMap``, whose snapshot has that order.

    Args:
        old: The items before the command.
        changes: The assigned items. New keys are in their order in the mapping.
        removed: The keys of ``old`` that were deleted. They may have been added again.
        pack_key: Returns the plain data of a key.
    """
    unordered = [to_bytes((_REMOVED, pack_key(key))) for key in removed] if removed else []
    added = []
    for key, value in changes.items():
        if key not in old or key in removed:
            added.append(to_bytes((_ADDED, pack_key(key), value)))
        elif not is_unchanged(old[key], value):
            unordered.append(to_bytes((_UPDATED, pack_key(key), value)))
    unordered.sort()
    return b"".join(unordered + added)


def find_removed_keys(old: Iterable[Any], new: Iterable[Any]) -> dict[Any, None]:
    """Return the fewest keys that must be deleted to turn ``old`` into ``new`` by assignments."""
    # A key stays in its place only if it follows the previous one in ``old`` too.
    rest = iter(old)
    kept = dict.fromkeys(takewhile(lambda key: key in rest, new))
    return {key: None for key in old if key not in kept}
