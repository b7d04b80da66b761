"""An edge's partial copy of the configuration store, and its outbox of pending writes."""

from statemachines.config_copy.machine import ConfigCopy

__all__ = ["ConfigCopy"]
