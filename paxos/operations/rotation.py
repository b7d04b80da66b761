"""The progress of a secret's rotation, from the nodes' status documents."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from paxos.net.status import format_nodes
from paxos.security.secret import renewal_command


def secrets_of(status: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the fingerprints of a node's secrets. The first one signs."""
    return tuple((status.get("certificate") or {}).get("secrets", ()))


def describe_secrets(statuses: Sequence[Mapping[str, Any]]) -> str:
    """Return which nodes hold which secrets, or "" if none has any."""
    groups: dict[tuple[str, ...], list[int]] = {}
    for status in statuses:
        groups.setdefault(secrets_of(status), []).append(status["node"])
    if not any(groups):
        return ""
    return "; ".join(
        f"{','.join(secrets) or 'none'} on {format_nodes(sorted(nodes))}"
        for secrets, nodes in groups.items()
    )


def check_rotation(statuses: Sequence[Mapping[str, Any]]) -> Iterator[tuple[str, str, bool]]:
    """Yield the fields of a ``Diagnostic`` for each certificate that a rotation will cut off.

    It is urgent only once every node holds the new secret. Until then no certificate can be
    renewed, and a failing check would stop the restarts that make it possible.
    """
    is_urgent = all(len(secrets_of(each)) > 1 for each in statuses)
    when = "run" if is_urgent else "once every node holds both secrets, run"
    policies = (each.get("policy") or {} for each in statuses)
    for identity in sorted({i for each in policies for i in each.get("outdated_certificates", ())}):
        yield (
            f"the certificate of {identity} stops working when the nodes sign with the new secret",
            f"{when} `{renewal_command(identity)}`, and give its holder the new bundle",
            is_urgent,
        )
