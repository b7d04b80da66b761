"""A removed node learns of its removal, reports it, and shuts down cleanly."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import paxos
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.limits import Timing
from paxos.runtime.network.connections import REMOVAL_GRACE_FACTOR
from paxos.runtime.node import Node
from paxos.runtime.removal import (
    CHECK_INTERVAL_FACTOR,
    Removal,
    RemovalWatcher,
    removal_from_status,
)
from tests.runtime.reconfiguration import ClusterContext

pytestmark = pytest.mark.usefixtures("autojump_clock")

WAIT_S = 100.0
"""Virtual time. A node without a leader starts to check for its removal after about 5 s."""

FORGOTTEN_S = 2 * REMOVAL_GRACE_FACTOR * Timing().election_timeout_s
"""By then the others do not talk to a removed node any more."""


async def wait_released(node: Node) -> Removal:
    with trio.fail_after(WAIT_S):
        return await node.released()


@pytest.mark.slow
@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
async def test_running_node_reports_its_removal_and_that_its_data_can_be_deleted(
    memory_cluster: Any, ledger_name: str, leads: bool
) -> None:
    async with ClusterContext(memory_cluster) as years:
        await years.client.submit(ledger_name, b"before")
        await years.join(Part.VOTER)
        await years.client.transfer_leader(3 if leads else 1)
        removed = years.cluster.nodes[3]
        assert (removed.status()["removed"], removed.status()["removed_by"]) == (False, None)
        await years.remove(3)
        removal = await wait_released(removed)
        version = (await years.configuration()).version
        assert str(removal) == (
            f"removed from the cluster by configuration {version}: this directory may be deleted"
        )
        status = removed.status()
        assert status["role"] == "follower"
        assert (status["removed_by"], status["may_be_deleted"]) == (version, True)


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 3], ids=["dialled by nobody", "refused by all"])
async def test_node_removed_while_down_learns_of_it_after_restart(
    memory_cluster: Any, ledger_name: str, node: int
) -> None:
    async with ClusterContext(memory_cluster) as years:
        await years.client.submit(ledger_name, b"before")
        await years.join(Part.VOTER)
        await years.cluster.kill(node)
        await years.remove(node)
        await years.client.submit(ledger_name, b"after")
        with trio.move_on_after(FORGOTTEN_S):
            await trio.sleep_forever()
        await years.cluster.start(node)
        removed = years.cluster.nodes.pop(node)
        await wait_released(removed)
        # Its own configuration is still the old one: it trusted its peers only about the removal.
        assert removed.status()["configuration"]["version"] < removed.status()["removed_by"]


@pytest.mark.slow
async def test_removed_voter_stays_connected_until_it_has_confirmed_its_last_results(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster) as years, trio.open_nursery() as nursery:
        await years.client.transfer_leader(1)
        await years.client.submit(ledger_name, b"before")
        silent = [years.cluster.nodes[node].replica.confirmation.votes for node in (2, 3)]
        for votes in silent:
            votes._save = lambda _: False
        with pytest.raises(paxos.OutcomeUnknown):
            await years.client.submit(ledger_name, b"unconfirmed", timeout=1)
        nursery.start_soon(years.change, (await years.configuration()).members[0])
        await trio.sleep(FORGOTTEN_S)
        assert years.cluster.nodes[1].status()["settled"] is False
        silent[0]._save = lambda _: True
        await wait_released(years.cluster.nodes[2])
        await years.client.submit(ledger_name, b"after")


@pytest.mark.slow
async def test_removed_node_refuses_stale_reads_and_watches(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster) as years:
        await years.client.submit(ledger_name, b"before")
        await years.join(Part.VOTER)
        removed = years.cluster.nodes[3]
        await years.remove(3)
        await wait_released(removed)
        async with paxos.open_client([removed.url], timeout=5) as client:
            for level in ("local", "session"):
                with pytest.raises(paxos.RequestRefused, match="n3 was removed from the cluster"):
                    await client.read(ledger_name, b"all", level=level)
            with pytest.raises(paxos.RequestRefused, match="n3 was removed from the cluster"):
                await client.watch_once(ledger_name, b"0")
            # It redirects linearizable reads to the members.
            assert (await client.read(ledger_name, b"all")).data == b"before"


@pytest.mark.slow
async def test_node_without_a_quorum_never_assumes_it_was_removed(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with ClusterContext(memory_cluster) as years:
        await years.client.submit(ledger_name, b"before")
        await years.cluster.caught_up()
        await years.cluster.kill(1, 2)
        with trio.move_on_after(WAIT_S):
            await years.cluster.nodes[3].released()
        assert years.cluster.nodes[3].status()["removed"] is False
        answer = await years.client.read(ledger_name, b"all", level="local")
        assert answer.data == b"before"


# --- what another node's status says ----------------------------------------------------------

ME = Voter(3, 1003)


def leader_status(**changes: Any) -> dict[str, Any]:
    """Return the status of a leader that has settled a configuration without node 3."""
    members = tuple(Member(n, 1000 + n, Part.VOTER, f"memory://m{n}") for n in (1, 2))
    quorums = Quorums.majority([member.voter for member in members])
    configuration = Configuration(4, quorums, members, next_node=4)
    fields = configuration_fields(Governing(50, configuration))
    document = {"role": "leader", "settled": True, "decided_through": 80, "configuration": fields}
    return document | changes


def configuration_with(node: int, next_node: int = 4, first: int = 50) -> Governing:
    """Return a configuration of nodes 1, 2 and ``node``."""
    members = tuple(Member(n, 1000 + n) for n in sorted({1, 2, node}))
    quorums = Quorums.majority([member.voter for member in members])
    return Governing(first, Configuration(4, quorums, members, next_node=next_node))


@pytest.mark.parametrize(
    ("known", "status", "removal"),
    [
        (configuration_with(2), leader_status(), Removal(4, True)),
        (configuration_with(2), leader_status(settled=None), Removal(4, False)),
        (configuration_with(2), leader_status(settled=False), Removal(4, False)),
        (configuration_with(2), leader_status(role="follower"), Removal(4, False)),
        (configuration_with(2, first=81), leader_status(), Removal(4, True)),
        (configuration_with(2, first=82), leader_status(), None),
        (configuration_with(3), leader_status(), None),
        (configuration_with(2, next_node=3), leader_status(), None),
    ],
    ids=[
        "settled",
        "of a follower",
        "not settled",
        "of one that leads no more",
        "governs from the next slot on",
        "governs later",
        "a member",
        "one that joins",
    ],
)
def test_peer_status_implies_removal_only_once_the_configuration_is_active(
    known: Governing, status: dict[str, Any], removal: Removal | None
) -> None:
    assert removal_from_status(ME, known, status) == removal


class FakeReplicaStatus:
    """The fields of a replica's status that the watcher reads."""

    leader = 0
    removed = False
    role = "follower"
    governing = ()


async def test_removal_watcher_follows_member_urls_and_skips_invalid_statuses() -> None:
    moved = leader_status(settled=None)
    answers = {
        "memory://gone": None,
        "memory://older": {"role": "leader", "settled": True},
        "memory://later": leader_status(configuration={"version": "of a release to come"}),
        "memory://wrong": leader_status(decided_through="many"),
        "memory://first": moved,
        "memory://m1": None,
        "memory://m2": leader_status(),
    }
    asked = []

    async def ask(url: str) -> Any:
        asked.append(url)
        return answers[url]

    urls = list(answers)[:5]
    departure = RemovalWatcher(ME, 0.5, FakeReplicaStatus, lambda: urls, ask)  # type: ignore[arg-type]
    with trio.fail_after(WAIT_S):
        await departure.run()
    assert asked == list(answers)
    assert departure.removal == Removal(4, True)


async def test_removal_watcher_is_idle_while_there_is_a_leader() -> None:
    async def ask(url: str) -> Any:
        raise AssertionError(f"asked {url}")

    class Heard(FakeReplicaStatus):
        leader = 2

    class Leading(Heard):
        removed = True
        role = "leader"

    for standing in (Heard, Leading):
        departure = RemovalWatcher(ME, 0.5, standing, lambda: ["memory://m1"], ask)  # type: ignore[arg-type]
        with trio.move_on_after(100 * CHECK_INTERVAL_FACTOR * 0.5):
            await departure.run()
        assert departure.removal is None
