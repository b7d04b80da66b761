"""The settings that must be the same on every node, and their comparison in the handshake.

A difference in a ``MUST_MATCH_KEYS`` setting would make replicas diverge, so the peer is refused.
Other differences only cause a warning: with different snapshot intervals, nodes take snapshots at
different slots and cannot compare them.

The Python version is compared too, because a deeply recursive command can fail on one version and
succeed on another. It only causes a warning, since versions are mixed during a rolling upgrade.
The fingerprint of the state machines' code differs in most deployments, and causes no warning.
"""

from __future__ import annotations

import sys

from paxos.core.limits import Limits

PYTHON_VERSION_KEY = "python"
_CODE_KEY = "code"

DISTANT_PEERS_FLAG = "distant_peers=1"
"""Follows the settings in a ``Welcome`` to a client, if the node has a distant peer."""

MUST_MATCH_KEYS = ("alpha", "sessions_max", "session_requests_max")
"""If these differed, nodes would decide under different rules or return different results."""

SettingMismatch = tuple[str, str, str]
"""A setting's key, the other node's value, and this node's value."""


def encode_settings(alpha: int, limits: Limits, code: str = "") -> str:
    """Return this node's settings and the fingerprint of its code, encoded for the handshake."""
    values = {
        "alpha": alpha,
        "sessions_max": limits.sessions_max,
        "session_requests_max": limits.session_requests_max,
        "snapshot_log_bytes": limits.snapshot_log_bytes,
        "snapshot_entries": limits.snapshot_entries,
        PYTHON_VERSION_KEY: "{}.{}".format(*sys.version_info),
        **({_CODE_KEY: code} if code else {}),
    }
    return " ".join(f"{key}={value}" for key, value in values.items())


def find_mismatches(remote: str, local: str) -> list[SettingMismatch]:
    """Return the settings that differ, ignoring those that only one side sent."""
    remote_settings, local_settings = _parse(remote), _parse(local)
    return [
        (key, remote_settings[key], local_settings[key])
        for key in local_settings
        if key != _CODE_KEY and remote_settings.get(key, local_settings[key]) != local_settings[key]
    ]


def has_same_code(remote: str, local: str) -> bool:
    """Return whether both nodes sent the same fingerprint."""
    return _parse(remote).get(_CODE_KEY) == _parse(local).get(_CODE_KEY, "")


def parse_code(settings: str) -> str:
    """Return the fingerprint of a replica's code, or "" if it has sent none."""
    return _parse(settings).get(_CODE_KEY, "")


def find_fatal_mismatches(remote: str, local: str) -> list[SettingMismatch]:
    """Return the differences for which a member must be refused."""
    return [each for each in find_mismatches(remote, local) if each[0] in MUST_MATCH_KEYS]


def parse_session_requests_max(settings: str) -> int | None:
    """Return the limit in a replica's settings, or None if it is missing or malformed."""
    try:
        return int(_parse(settings).get("session_requests_max", ""))
    except ValueError:
        return None


def _parse(text: str) -> dict[str, str]:
    return {key: value for key, _, value in (item.partition("=") for item in text.split())}
