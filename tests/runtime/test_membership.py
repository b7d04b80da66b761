"""Adding, promoting, removing and replacing members while clients keep working."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

import paxos
from paxos.client.admin.requests import AdminRefused
from paxos.core.config import Member, Part
from paxos.core.ids import Voter
from paxos.core.limits import Limits
from tests.runtime.reconfiguration import ClusterContext, next_configuration
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("autojump_clock")

TINY = Limits(snapshot_entries=10, kept_entries=3)


async def test_node_that_joins_catches_up_and_votes(memory_cluster: Any, ledger_name: str) -> None:
    async with ClusterContext(memory_cluster) as years:
        for number in range(5):
            await years.client.submit(ledger_name, b"c%d" % number)
        joined = await years.join(Part.VOTER)
        assert (await years.configuration()).voters[-1] == joined.voter
        status = years.cluster.nodes[joined.node].status()
        assert (status["part"], status["removed"]) == ("voter", False)
        # Four voters need three: the new one must be among them now.
        await years.cluster.kill(1)
        assert (await years.client.submit(ledger_name, b"last")).data == b"6"
        assert years.cluster.ledgers[joined.node].commands[:5] == [b"c%d" % n for n in range(5)]


@pytest.mark.slow
async def test_node_joining_after_compaction_catches_up_from_a_snapshot(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster, limits=TINY) as years:
        for number in range(60):
            await years.client.submit(ledger_name, b"c%d" % number)
        joined = await years.join(Part.VOTER)
        await years.cluster.kill(joined.node)
        await years.cluster.start(joined.node)
        await years.client.submit(ledger_name, b"more")
        await years.cluster.caught_up()
        assert len(years.cluster.ledgers[joined.node].commands) == 61


@pytest.mark.slow
@pytest.mark.parametrize("leads", [True, False])
async def test_cluster_works_without_a_removed_node_and_rejects_it_on_restart(
    memory_cluster: Any, ledger_name: str, leads: bool
) -> None:
    async with ClusterContext(memory_cluster) as years:
        await years.client.submit(ledger_name, b"before")
        await years.join(Part.VOTER)
        node = 3  # it dials the others after its restart, and so receives their rejection
        await years.client.transfer_leader(node if leads else 1)
        await years.remove(node)
        await years.cluster.kill(node)
        await years.client.submit(ledger_name, b"after")
        assert node not in {m.node for m in (await years.configuration()).members}
        await years.cluster.start(node)
        removed = years.cluster.nodes.pop(node)
        await until(lambda: "was removed" in str(removed.status()["troubles"]))
        await years.cluster.caught_up()


@pytest.mark.slow
async def test_replacing_every_initial_node_keeps_all_acknowledged_commands(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster, limits=TINY) as years:
        told = []
        for node in (1, 2, 3):
            for number in range(15):
                command = b"n%dc%d" % (node, number)
                await years.client.submit(ledger_name, command)
                told.append(command)
            await years.join(Part.VOTER)
            await years.remove(node)
            await years.cluster.kill(node)
        everything = (await years.client.read(ledger_name, b"all")).data.split()
        assert everything == told
        assert [m.node for m in (await years.configuration()).members] == [4, 5, 6]
        # A client that knows only where they are now, and one that must ask its way.
        await years.cluster.kill()
        await years.cluster.start(4, 5, 6)
        await years.client.submit(ledger_name, b"anew")
        await years.cluster.caught_up()


@pytest.mark.slow
async def test_member_that_was_down_while_its_peers_were_replaced_catches_up(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster, limits=TINY) as years:
        await years.client.submit(ledger_name, b"x")
        await years.join(Part.VOTER)
        await years.join(Part.VOTER)
        await years.cluster.caught_up()
        await years.cluster.kill(1)
        await years.remove(2)
        await years.cluster.kill(2)
        await years.join(Part.VOTER)
        await years.remove(3)
        await years.cluster.kill(3)
        # Node 1 has never heard of node 6.
        await years.cluster.start(1)
        await years.client.submit(ledger_name, b"y")
        await years.cluster.caught_up()
        assert years.cluster.nodes[1].status()["configuration"]["next_node"] == 7


async def test_invalid_reconfiguration_is_rejected_with_the_reason(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster) as years:
        await years.client.submit(ledger_name, b"x")
        latest = await years.configuration()
        stale = replace(next_configuration(latest, *latest.members), version=latest.version + 5)
        with pytest.raises(AdminRefused, match="the latest is 1"):
            await years.client.reconfigure(stale)
        unreachable = Member(4, 99, Part.VOTER, "memory://nowhere")
        with pytest.raises(AdminRefused, match="4"):
            await years.client.reconfigure(next_configuration(latest, *latest.members, unreachable))
        # The cluster still works.
        assert (await years.client.submit(ledger_name, b"y")).data == b"2"


async def test_configuration_query_returns_the_latest_version_across_nodes(
    memory_cluster: Any,
) -> None:
    async with ClusterContext(memory_cluster) as years:
        governing = await years.client.latest_configuration()
        assert governing.first == 1
        assert governing.configuration.version == 1
        assert governing.configuration.voters[0] == Voter(1, years.file.node(1).incarnation)
        await years.join()
        assert (await years.client.latest_configuration()).configuration.version == 2
        statuses = await years.client.members_status()
        assert len(statuses) == 4
        assert all(status["reachable"] for status in statuses.values())


async def test_admin_calls_to_an_unreachable_cluster_report_the_reasons(
    memory_cluster: Any,
) -> None:
    async with memory_cluster() as cluster, cluster.client(timeout=2) as client:
        with pytest.raises(paxos.NoReplicaReachable, match="nobody listens"):
            await client.latest_configuration()
        with pytest.raises(paxos.NoReplicaReachable, match="nobody listens"):
            await client.transfer_leader(timeout=2)
