"""The interface of a store, which holds the user's state and runs calls on it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from statemachines.typed.store.layout import StateLayout


class Store(Protocol):
    """An ``ObjectStore`` for a ``State``, a ``PlainStore``, or a store of ``paxos.upgrade``."""

    layout: StateLayout

    def __init__(self, layout: StateLayout, source: Any, /) -> None: ...

    @property
    def state(self) -> Any:
        """The committed state, for reading outside a call."""

    def write[R](self, function: Callable[..., R], *arguments: Any) -> R:
        """Call a function that may change the state."""

    def read[R](self, function: Callable[..., R], *arguments: Any) -> R:
        """Call a function that must not change the state."""

    def dry_run[R](self, function: Callable[[Any], R]) -> R:
        """Call a function that may change the state, and discard its changes."""

    def dictionary_sizes(self) -> dict[str, int]:
        """Return the number of items in each top-level dictionary."""

    def copy(self) -> Store:
        """Return a copy that shares only immutable values with this store."""

    def snapshot(self, in_place: bool = False) -> Iterable[bytes]:
        """Return chunks that are encoded lazily. Unless ``in_place``, capture the state first."""

    @classmethod
    def restore(cls, layout: StateLayout, chunks: Iterable[bytes]) -> Store:
        """Return the store that a snapshot holds."""


class TransactionalStore(Store, Protocol):
    """Any store other than a ``PlainStore``."""

    def with_layout(self, layout: StateLayout) -> Store:
        """Return this state as an instance of a compatible class. Do not change both stores."""
