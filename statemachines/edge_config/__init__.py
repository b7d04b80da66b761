"""The configuration store: a replicated key-value store with MVCC, watches and leases."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from statemachines.edge_config.machine import EdgeConfig

__all__ = ["EdgeConfig"]


def __getattr__(name: str) -> Any:
    """Import the state machine on first use, because clients of this package do not need it."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from statemachines.edge_config import machine

    return getattr(machine, name)
