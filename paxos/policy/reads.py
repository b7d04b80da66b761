"""Reading the policy through a client, for processes that do not apply the log themselves."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

import trio

from paxos.client.client import Client
from paxos.core.errors import PaxosError
from paxos.core.serving.policy import POLICY_MACHINE, REGISTER_QUERY, Policy, decode_policy
from paxos.core.state_machine import CommandFailed

POLL_INTERVAL_S = 1.0
"""The pause between two reads. A policy that has not changed is not sent again."""


async def read_policy(client: Client, known: Policy) -> Policy:
    """Return the cluster's policy, or ``known`` if it is current.

    Raises:
        RequestRefused: The cluster is unavailable.
        RequestFailed: The leader runs a release without a policy.
    """
    _, data = await client.read(POLICY_MACHINE, b"%d" % known.slot)
    return decode_policy(data) if data else known


async def read_policy_with_register(client: Client) -> Policy:
    """Like ``read_policy``, but include the certificates that the secret has signed."""
    _, data = await client.read(POLICY_MACHINE, REGISTER_QUERY)
    return decode_policy(data)


async def try_read_policy(client: Client, known: Policy, timeout_s: float) -> Policy:
    """Like ``read_policy``, but return ``known`` if there is no answer in time."""
    with trio.move_on_after(timeout_s), suppress(PaxosError, CommandFailed):
        return await read_policy(client, known)
    return known


async def follow_policy(
    client: Client, known: Policy, on_change: Callable[[Policy], None]
) -> NoReturn:
    """Report each policy after ``known``, until cancelled."""
    cluster = client.cluster
    while True:
        if cluster and client.cluster != cluster:
            known = Policy()  # a restored cluster may have another policy of the same slot
        cluster = client.cluster
        # Without a timeout of its own, so that a read is waiting when an outage ends.
        if (policy := await try_read_policy(client, known, float("inf"))) is not known:
            on_change(known := policy)
        await trio.sleep(POLL_INTERVAL_S)
