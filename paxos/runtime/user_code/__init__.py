"""Supervision of the state machines' code, which may be slow, hang, fail or differ by node."""
