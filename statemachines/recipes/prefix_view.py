"""A live view of the values below a key prefix."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import plain
from statemachines.edge_config.listing import read_listing
from statemachines.recipes.wait_queue import wait_for_change


async def list_values(store: EdgeConfigClient, prefix: str) -> tuple[list[Any], int]:
    """Return the values below ``prefix``, oldest key first, and the revision of the read."""
    items = await read_listing(store, [prefix])
    sorted_items = sorted(items.items, key=lambda item: item.create_revision)
    return [plain(item.value, item.content_type) for item in sorted_items], items.revision


class PrefixView[T]:
    """An async iterator over a value that is derived from the keys below a prefix.

    It yields the current value first, and then each new value that differs from the previous one.
    Changes between two iterations are coalesced. It does not need to be closed.

    Args:
        store: A client of the configuration store.
        prefix: The key prefix.
        transform: Derives the yielded value from the keys' values, oldest key first.
    """

    def __init__(
        self, store: EdgeConfigClient, prefix: str, transform: Callable[[Sequence[Any]], T]
    ) -> None:
        self._store = store
        self._prefix = prefix
        self._transform = transform
        self._last_value: list[T] = []  # the last yielded value, if any
        self._last_revision = 0

    def __aiter__(self) -> PrefixView[T]:
        return self

    async def __anext__(self) -> T:
        while True:
            if self._last_value:
                await wait_for_change(self._store, self._prefix, self._last_revision)
            values, self._last_revision = await list_values(self._store, self._prefix)
            current = self._transform(values)
            if self._last_value != [current]:
                self._last_value = [current]
                return current
