"""The roster: the names of the state machines that a cluster runs, as replicated state.

From feature level 8 on, the log says which state machines exist, so the code may have more. Such a
*pending* machine gets no commands or timers, and is in no snapshot or digest, until every member
has it and the leader adds it. A replay therefore refuses the same commands as the original run.

The roster is the schema of an activation entry under a reserved name, which orders and stores it
like a version. It only grows. Until a log has one, the handshake keeps apart the nodes whose state
machines differ.

From feature level 10 on, the name of a built-in state machine is followed by its limits; see
``paxos.core.serving.versions.HasLimits``.

The log records when a state machine was added, because a marker in the user's code would have to
stay forever, and a file beside the log would be missing on a new member.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from paxos.core.messages import Activate, Support

ROSTER_NAME = ".versions"
"""The name in the roster's entries and reports. No state machine can have it."""

_SEPARATOR = b"\xff"  # never part of UTF-8
_LIMITS_SEPARATOR = b"\xfe"  # likewise


def make_entry(
    epoch: int, names: Iterable[str], limits: Mapping[str, bytes] | None = None
) -> Activate:
    """Return the entry that sets the roster."""
    return Activate(ROSTER_NAME, epoch, 1, _encode(names, limits or {}))


def make_report(names: Iterable[str], limits: Mapping[str, bytes]) -> Support:
    """Return the part of a node's report that lists the state machines in its code."""
    return Support(ROSTER_NAME, 1, 1, _encode(names, limits))


def decode_roster(item: Activate | Support) -> list[str]:
    """Return the sorted names in an entry or a report."""
    return list(_decode(item))


def decode_roster_limits(item: Activate | Support) -> dict[str, bytes]:
    """Return the limits in an entry or a report, for the state machines that have them."""
    return {name: limits for name, limits in _decode(item).items() if limits}


def _decode(item: Activate | Support) -> dict[str, bytes]:
    parts = (each.partition(_LIMITS_SEPARATOR) for each in item.schema.split(_SEPARATOR) if each)
    return {name.decode(errors="replace"): limits for name, _, limits in parts}


def _encode(names: Iterable[str], limits: Mapping[str, bytes]) -> bytes:
    return _SEPARATOR.join(
        name.encode() + (_LIMITS_SEPARATOR + limits[name] if name in limits else b"")
        for name in sorted(names)
    )
