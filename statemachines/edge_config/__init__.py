"""The configuration store: a replicated key-value store with MVCC, watches and leases."""

from statemachines.edge_config.machine import EdgeConfig, holds, summary_fields

__all__ = ["EdgeConfig", "holds", "summary_fields"]
