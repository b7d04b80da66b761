"""The first ``send`` in the directory of an earlier release, which must then refuse it."""

from __future__ import annotations

import pytest
import trio

import paxos
from tests.edge.shop import Sell, held, queue_status, shop_at
from tests.golden import release
from tests.golden.make_edges import SITES, open_site
from tests.waiting import until

pytestmark = pytest.mark.slow

SITE = SITES[0]


def unpack_edges(tmp_path, recorded):
    release.extract(release.GOLDEN / f"edges-{recorded.version}.tar.gz", tmp_path)
    directory = tmp_path / "edges"
    return directory, release.move_to_free_ports(directory / "cluster" / "cluster.toml")


async def send_offline(directory, *, take_snapshot=False):
    async with open_site(directory, SITE) as edge:
        await shop_at(edge).send(Sell("lamp"))
        if take_snapshot:
            await edge.client.take_snapshot(edge.url)


@pytest.mark.parametrize("recorded", release.SINCE_0_3, ids=lambda each: each.version)
def test_old_directory_takes_commands_offline_and_still_uploads_its_writes(recorded, tmp_path):
    directory, cluster = unpack_edges(tmp_path, recorded)

    async def scenario():
        await send_offline(directory)
        async with paxos.open_node(cluster, 1) as node, open_site(directory, SITE) as edge:
            assert (await held(edge)).cause == "unsupported"
            await until(lambda: edge.status()["edge"]["pending_writes"] == 0)
            assert (await node.client.config.get(f"{SITE.name}/door")).value == SITE.values[-1]
            assert (await queue_status(edge)).pending == 1

    trio.run(scenario)


@pytest.mark.gate
@pytest.mark.parametrize("take_snapshot", [False, True], ids=["in the log", "in a snapshot"])
def test_release_0_8_refuses_a_directory_with_a_queue_and_leaves_it_whole(
    tmp_path, unpacked, take_snapshot
):
    directory, _ = unpack_edges(tmp_path, release.V0_8)
    trio.run(lambda: send_offline(directory, take_snapshot=take_snapshot))
    ended = release.run(
        unpacked(release.V0_8),
        [
            *("edge", "--upstream", str(directory / "cluster" / "cluster.toml")),
            *("--scope", f"{SITE.name}/", "--data", str(directory / SITE.name)),
            *("--listen", "tcp://127.0.0.1:0"),
        ],
    )
    assert ended.returncode != 0
    assert b"the version that wrote it" in ended.stderr

    async def reopen():
        async with open_site(directory, SITE) as edge:
            assert (await queue_status(edge)).pending == 1
            assert edge.status()["edge"]["pending_writes"] == len(SITE.values)

    trio.run(reopen)
