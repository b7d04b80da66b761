"""The built-in state machines, their clients, and typed state machines."""

from paxos import _compat  # noqa: F401 - makes the import paths of earlier releases work
