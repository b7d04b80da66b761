"""Notes for the operator: when results wait for confirmation, and which code each node runs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from paxos.client.admin.discovery import latest_configuration
from paxos.core.consensus.quorum import has_small_write_quorum
from paxos.core.serving.confirmation.activation import ALWAYS_REASON
from paxos.core.serving.confirmation.power_loss import SHORT_CODE_CHARS
from paxos.operations.preflight import PreflightResult

SMALL_QUORUM_NOTE = (
    "the results of your state machines still wait for a majority, although the write quorum is"
    " smaller. `paxos policy --confirm deployments` ends that wait;"
    " see docs/operate/recovery.md#confirmation"
)


def always_confirms(documents: Sequence[Mapping[str, Any]]) -> bool:
    """Whether the nodes' status documents show that results wait because of the policy."""
    return any((e.get("confirmation") or {}).get("reason") == ALWAYS_REASON for e in documents)


def check_confirmation(documents: Sequence[Mapping[str, Any]]) -> Iterator[PreflightResult]:
    """Show the setting, if users' machines run on several nodes. Neither choice is a problem."""
    if always_confirms(documents):
        latest = latest_configuration(documents)
        is_small = latest is not None and has_small_write_quorum(latest.configuration.quorums)
        yield PreflightResult("confirmation", "always" + f": {SMALL_QUORUM_NOTE}" * is_small)
    elif any(each.get("confirmation") and each["part"] != "witness" for each in documents):
        yield PreflightResult(
            "confirmation",
            "only around deployments, so nondeterministic code can return a result that later"
            " changes. `paxos policy --confirm always` prevents that;"
            " see docs/operate/recovery.md#confirmation",
        )


def describe_code(nodes: Sequence[Mapping[str, Any]]) -> str:
    """Group the nodes that vote on results by their code's fingerprint. Return "" if none does."""
    groups: dict[str, list[str]] = {}
    for node in nodes:
        if node["confirmation"] and node["part"] != "witness":
            code = (node["code"] or "unknown")[:SHORT_CODE_CHARS]
            groups.setdefault(code, []).append(str(node["node"]))
    return "; ".join(
        f"{code} on node{'s' * (len(ids) > 1)} {', '.join(ids)}" for code, ids in groups.items()
    )
