"""What stands below a prefix now, and again whenever it changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Generic, TypeVar

from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.json_client import plain
from statemachines.recipes.wait_queue import changed

T = TypeVar("T")


async def values_below(store: EdgeConfigClient, prefix: str) -> tuple[list[Any], int]:
    """Return the values below a prefix, the oldest key first, and the revision they are of."""
    items = store.items(prefix)
    found = sorted([item async for item in items], key=lambda item: item.create_revision)
    return [plain(item.value, item.content_type) for item in found], items.revision


class PrefixView(Generic[T]):
    """Tells what is made of the values below a prefix: at once, and whenever that has changed.

    What changes while nobody asks is told as it is then. Leave the loop whenever you like.

    Args:
        store: Where they are.
        prefix: That of their keys.
        made: Makes what is told of the values, the oldest key first.
    """

    def __init__(
        self, store: EdgeConfigClient, prefix: str, made: Callable[[Sequence[Any]], T]
    ) -> None:
        self._store = store
        self._prefix = prefix
        self._made = made
        self._told: list[T] = []  # what was told last, if anything was
        self._after = 0

    def __aiter__(self) -> PrefixView[T]:
        return self

    async def __anext__(self) -> T:
        while True:
            if self._told:
                await changed(self._store, self._prefix, self._after)
            values, self._after = await values_below(self._store, self._prefix)
            present = self._made(values)
            if self._told != [present]:
                self._told = [present]
                return present
