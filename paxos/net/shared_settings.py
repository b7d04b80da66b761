"""What must be the same on every node, as handshakes say it, and how two nodes differ.

Owns the list of such settings, and which of them would make states differ if they did. It must
never know a connection: who is refused, and who only told, is decided there.

The Python release is among them. A command that recurses very deep fails on one and not on another;
while a cluster goes from one to the next they are mixed, so that is told and not refused.
"""

from __future__ import annotations

import sys

from paxos.core.limits import Limits

PYTHON = "python"

REFUSED = ("alpha", "sessions_max", "session_requests_max")
"""With these different, nodes would decide under different rules, or give different results."""

TOLD = (PYTHON, "snapshot_log_bytes", "snapshot_entries")
"""These may differ for a while: snapshots at different slots only cannot be compared."""

Difference = tuple[str, str, str]
"""A key, what the other node has, and what this one has."""


def settings_text(alpha: int, limits: Limits) -> str:
    """Return this node's settings as a handshake says them."""
    values = {
        "alpha": alpha,
        "sessions_max": limits.sessions_max,
        "session_requests_max": limits.session_requests_max,
        "snapshot_log_bytes": limits.snapshot_log_bytes,
        "snapshot_entries": limits.snapshot_entries,
        PYTHON: "{}.{}".format(*sys.version_info),
    }
    return " ".join(f"{key}={value}" for key, value in values.items())


def differences(theirs: str, mine: str) -> list[Difference]:
    """Return which settings differ. Of what only one of them names, nothing is known."""
    other, own = _read(theirs), _read(mine)
    return [(key, other[key], own[key]) for key in own if other.get(key, own[key]) != own[key]]


def refused_differences(theirs: str, mine: str) -> list[Difference]:
    """Return those for which a member must be refused."""
    return [each for each in differences(theirs, mine) if each[0] in REFUSED]


def _read(text: str) -> dict[str, str]:
    return {key: value for key, _, value in (item.partition("=") for item in text.split())}
