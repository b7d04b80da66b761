"""The limits on all items of a request together, which a client checks before it encodes one.

A size in bytes says little about the work. An empty list takes one byte, but every replica must
create it. And ``[[0] * 10_000] * 10_000`` takes little memory, but minutes to encode.

Replicas do not check these limits, so they are not replicated rules, and any log replays.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

from statemachines.common.requests import RequestInvalid
from statemachines.typed.codec.stored import structure_of
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.encoding import ITEMS_MAX, SCALARS
from statemachines.typed.values.names import is_record
from statemachines.typed.values.nesting import REQUEST_DEPTH_MAX

CONTAINERS_MAX = 250_000
"""The collections and records in a request. So many of 8 bytes each fill a command of 2 MiB."""

TOTAL_ITEMS_MAX = 2_500_000
"""The items of all its collections. Each takes a byte, so a command of 2 MiB has fewer."""

_SEQUENCES = (list, tuple, set, frozenset, deque)

_GetParts = Callable[[Any], Collection[Any]]


def check_total_size(request: Any) -> None:
    """Raise ``RequestInvalid`` if a request exceeds a limit. The time is bounded by the limits.

    The request is not validated yet, so this leaves every other mistake to its serializer.
    """
    level, containers, items = [request], 0, 0
    for _ in range(REQUEST_DEPTH_MAX):  # the serializer refuses a deeper one
        inner: list[Any] = []
        for value in level:
            if (get_parts := _parts_getter_of(type(value))) is None:
                continue  # such as a member of an enum
            parts = get_parts(value)
            containers += 1
            items += len(parts)
            if containers > CONTAINERS_MAX or items > TOTAL_ITEMS_MAX:
                raise _too_large_error(request, containers)
            for part in parts:
                if type(part) not in SCALARS:
                    inner.append(part)
        if not (level := inner):
            return


def _find_parts_getter(cls: type) -> _GetParts | None:
    """Return the function that lists what a collection or record holds, or None for other types.

    It omits the fields of a record that are annotated as scalars.
    """
    if issubclass(cls, Mapping):
        return _keys_and_values
    if issubclass(cls, _SEQUENCES):
        return _itself
    with suppress(TypeError):  # the serializer reports a class that cannot be replicated
        if is_record(cls):
            return structure_of(cls)[1]
    return None


_parts_getter_of: Callable[[type], _GetParts | None] = cache_by_class(_find_parts_getter)


def _itself(value: Collection[Any]) -> Collection[Any]:
    return value


def _keys_and_values(value: Mapping[Any, Any]) -> list[Any]:
    return [*value, *value.values()]


def _too_large_error(request: Any, containers: int) -> RequestInvalid:
    excess = f"{TOTAL_ITEMS_MAX:,} items"
    if containers > CONTAINERS_MAX:
        excess = f"{CONTAINERS_MAX:,} collections and records"
    return RequestInvalid(
        f"{type(request).__name__} has more than {excess} in all, or contains itself: split it into"
        f" smaller requests, with at most {ITEMS_MAX:,} items in each collection"
    )
