"""Observations of a running node's protection, as a client and an operator make them."""

from __future__ import annotations

from dataclasses import replace

import paxos
from paxos.operations.diagnostics import check_node
from tests.waiting import until

DAY_S = 86_400


def with_short_timeouts(file):
    return replace(
        file, timing=replace(file.timing, election_timeout_s=0.2, heartbeat_interval_s=0.02)
    )


def urgent(node) -> list[str]:
    """Return this node's reasons for which ``paxos status --check`` fails."""
    return [each.text for each in check_node(node.status()) if each.is_urgent]


def archive_of(node) -> tuple[str, int] | None:
    """Return the location and the days of retention with which the uploader runs."""
    archive = node.status()["archive"]
    return archive and (archive["location"], archive["retention_s"] // DAY_S)


async def replicated(nodes) -> None:
    """Wait until the nodes obey one policy, which has all their settings."""

    def agree() -> bool:
        policies = [node.status()["policy"] for node in nodes]
        return {(each["slot"], each["unreplicated"]) for each in policies} == {
            (policies[0]["slot"] or None, 0)
        }

    await until(agree, lambda: [node.status()["policy"] for node in nodes])


async def refusal(url: str, **tls) -> str:
    """Return why the node at a URL refuses a client, or "" if it responds."""
    async with paxos.open_client([url], timeout=60, **tls) as client:
        return (await client.status())[url].get("reason", "")
