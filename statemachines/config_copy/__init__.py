"""An edge's partial copy of the configuration store, and its queue of pending writes (outbox)."""

from statemachines.config_copy.machine import ConfigCopy

__all__ = ["ConfigCopy"]
