"""Send queues in the directories of earlier releases, and what those releases make of them."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import trio

import paxos
from paxos import typed
from paxos.core.config import FEATURE_MIN
from paxos.edge.send_gate import SendGate
from paxos.testing.processes import free_base_port
from statemachines.common.send_format import EDGE_MACHINE, Kind, Mark, encode_request
from tests.earlier_release import earlier_release
from tests.edge.shop import Sell, held, queue_status, shop_at
from tests.golden import release
from tests.golden.make_edges import SITES, open_site
from tests.waiting import HANG_GUARD_S, until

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


async def level_after(edge, kind, *fields):
    await edge.client.submit(EDGE_MACHINE, encode_request(kind, "shop", *fields))
    return (await edge.client.latest_configuration()).configuration.feature


def test_directory_of_release_0_9_evicts_no_command_that_the_cluster_has_lost(
    tmp_path, monkeypatch
):
    directory, _ = unpack_edges(tmp_path, release.V0_9)

    async def scenario():
        with earlier_release():
            async with open_site(directory, SITE) as edge:
                await shop_at(edge).send(Sell("a" * 70_000))
                await level_after(edge, Kind.SETTLE, 1, [(0, b"")])
                assert await level_after(edge, Kind.HOLD, ("restored", "", "0 0")) == 10
        monkeypatch.setattr(SendGate, "_limit_for", lambda *_: 1000)
        async with open_site(directory, SITE) as edge:
            with pytest.raises(typed.QueueFull, match="has lost"):
                await shop_at(edge).send(Sell("b"))

    trio.run(scenario)


def test_resend_that_began_at_level_10_continues_after_the_raise(tmp_path):
    """Level 10 would report a discarded command as rejected, although a copy may have sent it."""
    directory, _ = unpack_edges(tmp_path, release.V0_9)

    async def scenario():
        with earlier_release():
            async with open_site(directory, SITE) as edge:
                await shop_at(edge).send(Sell("lamp"))
                await level_after(edge, Kind.SETTLE, 1, [(0, b"")])
                await level_after(edge, Kind.HOLD, ("restored", "", "0 0"))
                await level_after(edge, Kind.DECIDE, "resend")
                assert await level_after(edge, Kind.RESUME, Mark(), b"n" * 12) == 10
                assert (await queue_status(edge)).pending == 1
        async with open_site(directory, SITE) as edge:
            assert await level_after(edge, Kind.SETTLE, 1, [(0, b"")]) == FEATURE_MIN

    trio.run(scenario)


def site_command(directory, url, *steps):
    program = Path(__file__).with_name("sending_site.py")
    return [sys.executable, "-P", program, directory, url, *steps]


def run_steps(directory, url, *steps, env=None):
    command = site_command(directory, url, *steps)
    ended = subprocess.run(
        command, env=env, capture_output=True, text=True, timeout=HANG_GUARD_S, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return list(map(json.loads, ended.stdout.splitlines()))


@pytest.mark.gate
def test_queue_of_release_0_9_continues_and_its_logged_commands_keep_their_ids(tmp_path, unpacked):
    old, url = release.environment(unpacked(release.V0_9)), f"tcp://127.0.0.1:{free_base_port(1)}"
    data, control = tmp_path / "data", tmp_path / "control"
    old_ids, _ = run_steps(data, url, "sell", "sell_offline", env=old)
    assert not list((data / "cloud").rglob("snapshot-*")), "the sale must be replayed from the log"
    shutil.copytree(data, control)
    (old_tasks,) = run_steps(control, url, "serve_and_work", env=old)
    _, ids, tasks = run_steps(data, url, "upgrade", "sell", "serve_and_work")
    assert (ids[:1], tasks[:1]) == (old_ids, old_tasks)
    assert len(ids) == len(set(ids)) == len(set(tasks)) == 4
