"""The roster: the names of the state machines that a cluster runs, as replicated state.

From feature level 8 on, the log says which state machines exist, so the code may have more. Such a
*pending* machine gets no commands or timers, and is in no snapshot or digest, until every member
has it and the leader adds it. A replay therefore refuses the same commands as the original run.

The roster is the schema of an activation entry under a reserved name, which orders and stores it
like a version. It only grows. Until a log has one, the handshake keeps apart the nodes whose state
machines differ.
"""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.messages import Activate, Support

ROSTER_NAME = ".versions"
"""The name in the roster's entries and reports. No state machine can have it."""

_SEPARATOR = b"\xff"  # never part of UTF-8


def make_entry(epoch: int, names: Iterable[str]) -> Activate:
    """Return the entry that sets the roster."""
    return Activate(ROSTER_NAME, epoch, 1, _encode(names))


def make_report(names: Iterable[str]) -> Support:
    """Return the part of a node's report that lists the state machines in its code."""
    return Support(ROSTER_NAME, 1, 1, _encode(names))


def decode_roster(item: Activate | Support) -> list[str]:
    """Return the sorted names in an entry or a report."""
    return [name.decode(errors="replace") for name in item.schema.split(_SEPARATOR) if name]


def _encode(names: Iterable[str]) -> bytes:
    return _SEPARATOR.join(name.encode() for name in sorted(names))
