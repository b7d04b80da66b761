"""Time limits of a failover, in virtual time so that a busy machine cannot miss them."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
import trio

import paxos

pytestmark = pytest.mark.usefixtures("autojump_clock")

LEADER_WITHIN_S = 2.0
CALL_TIMEOUT_S = 5.0


async def test_restart_of_all_nodes_elects_a_leader_within_2_seconds(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster:
        await cluster.start()
        async with cluster.client() as client:
            await client.submit(ledger_name, b"one")
        await cluster.kill()
        await cluster.start()
        with trio.fail_after(LEADER_WITHIN_S):
            await cluster.leader()


@pytest.mark.parametrize("followers_killed", [0, 1], ids=["failover", "no quorum"])
async def test_calls_end_by_their_deadline_when_the_leader_is_killed(
    memory_cluster: Any, ledger_name: str, followers_killed: int
) -> None:
    async def call(client: paxos.Client) -> None:
        for _ in range(3):
            with (
                trio.fail_after(CALL_TIMEOUT_S + 0.1),
                suppress(paxos.OutcomeUnknown, paxos.RequestRefused),
            ):
                await client.submit(ledger_name, b"x")

    async with memory_cluster() as cluster:
        await cluster.start()
        leader = await cluster.leader()
        followers = [node for node in cluster.nodes if node != leader]
        async with cluster.client(timeout=CALL_TIMEOUT_S) as client, trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(call, client)
            await client.submit(ledger_name, b"x")  # the other calls are now in flight
            await cluster.kill(leader, *followers[:followers_killed])
