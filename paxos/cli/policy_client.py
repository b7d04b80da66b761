"""The connection through which commands read and change the cluster's policy."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import trio

import transports
from paxos import connect
from paxos.cli.admin_common import translate_admin_errors
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target
from paxos.client.client import Client
from paxos.core.ids import Slot
from paxos.core.serving.policy import POLICY_MACHINE, REVOKED, Policy, Rule, policy_command
from paxos.operations.live import LiveCluster
from paxos.policy.reads import read_policy_with_register
from paxos.support.exception_groups import unwrap_groups

POLL_INTERVAL_S = 0.05


class PolicyClient(NamedTuple):
    """An open client, and what the cluster had when it was opened.

    Attributes:
        client: The client.
        statuses: The status of each member that responded.
        policy: The policy, with its register of certificates.
        members: Requests the members' statuses again.
        timeout_s: How long to wait for them to enforce a revocation.
    """

    client: Client
    statuses: Sequence[Mapping[str, Any]]
    policy: Policy
    members: LiveCluster
    timeout_s: float

    async def change(self, add: Collection[Rule], remove: Collection[Rule] = ()) -> Slot:
        """Commit a change, and return its slot."""
        return (
            await self.client.submit(POLICY_MACHINE, policy_command(add=add, remove=remove))
        ).slot

    async def revoke(self, serials: Collection[str]) -> set[str]:
        """Commit the revocations that the policy lacks, and return their serial numbers."""
        if new := set(serials).difference(self.policy.values(REVOKED)):
            slot = await self.change([Rule(REVOKED, serial) for serial in new])
            await wait_for_members(self.members, slot, self.timeout_s)
        return new


@asynccontextmanager
async def open_policy_client(
    target: Target, level: int, transport_for: connect.TransportFor = transports.transport_for
) -> AsyncIterator[PolicyClient]:
    """Connect to a cluster, which must have at least the feature level ``level``."""
    live = LiveCluster(target.endpoints, target.cluster or "", target.timeout_s, transport_for)
    with translate_admin_errors():
        discovery = await live.discover_members()
    statuses = list(discovery.documents.values())
    if any(status.get("is_edge") for status in statuses):
        raise CommandError(Exit.REFUSED, "an edge has no policy", "Give the URLs of the replicas.")
    if (current := discovery.governing.configuration.feature) < level:
        raise CommandError(
            Exit.REFUSED,
            f"this needs feature level {level}, and the cluster is at level {current}",
            "Upgrade every node, then run `paxos upgrade`.",
        )
    with unwrap_groups():
        async with connect.open_client(
            target.source,
            cluster=target.cluster or "",
            timeout=target.timeout_s,
            transport_for=transport_for,
        ) as client:
            policy = await read_policy_with_register(client)
            yield PolicyClient(client, statuses, policy, live, target.timeout_s)


async def wait_for_members(
    members: LiveCluster, slot: Slot, timeout_s: float
) -> list[Mapping[str, Any]]:
    """Wait until the reachable members obey the policy of a slot, and return their statuses."""
    statuses: list[Mapping[str, Any]] = []
    with trio.move_on_after(timeout_s):
        while True:
            results = (await members.ask_members()).values()
            statuses = [each for each in results if not isinstance(each, str) and each["policy"]]
            # A witness follows the policy only if it has settings for which that matters.
            if all(e["policy"]["slot"] >= slot for e in statuses if e["part"] != "witness"):
                break
            await trio.sleep(POLL_INTERVAL_S)
    return statuses
