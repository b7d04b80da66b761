"""Decisions about snapshots: when to take one, compact the log, or fetch one from a peer."""
