"""Building blocks of the built-in state machines: field parsing, indexes, quotas, snapshots."""
