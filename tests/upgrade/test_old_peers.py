"""Which released wheels this release talks to, and what both sides say about the others."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port
from statemachines.edge_config.client import EdgeConfigClient
from tests.golden import release
from tests.golden.make_edges import SITES, open_site
from tests.upgrade.rolling import in_release
from tests.waiting import HANG_GUARD_S, until

pytestmark = pytest.mark.slow

REFUSED = (release.V0_2, release.V0_8, release.V0_10)
TOO_OLD = r"is too old: .* Upgrade it to multipaxos 1\.0\.0 or later"
CLIENT_TOO_OLD = rf"the client, worker, gateway or edge 127\.0\.0\.1 {TOO_OLD}"
SITE = SITES[0]


def for_each(*releases):
    return pytest.mark.parametrize("recorded", releases, ids=lambda each: each.version)


def cli(old, *arguments):
    """Return the command line of ``paxos`` in an unpacked release, or for None in this tree."""
    command = release.command(*map(str, arguments))
    return command if old is None else in_release(old, command)


async def run(command, *, check=True):
    """Return what a command prints, with its lines joined."""
    with trio.fail_after(HANG_GUARD_S):
        ended = await trio.run_process(
            command, capture_stdout=True, stderr=subprocess.STDOUT, check=False
        )
    output = " ".join(ended.stdout.decode().split())
    assert (ended.returncode == 0) == check, output
    return output


@asynccontextmanager
async def background(log, command):
    """Run a process, and yield a function that waits for a pattern in its output."""

    async def says(pattern):
        await until(lambda: re.search(pattern, log.read_text()), log.read_text)

    with log.open("wb") as output:
        process = await trio.lowlevel.open_process(
            command, stdin=subprocess.PIPE, stdout=output, stderr=output
        )
    try:
        yield says
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()
            await process.stdin.aclose()


def serve(old, config, node=1):
    command = cli(old, "serve", "--config", config, "--node", node)
    return background(config.with_name(f"node-{node}.log"), command)


async def init(old, directory, *options, replicas=1):
    options += ("--replicas", replicas, "--base-port", free_base_port(replicas))
    await run(cli(old, "init", directory / "c", *options))
    return directory / "c" / "cluster.toml"


async def value_of(client, key):
    return (await client.config.get(key)).value


def edge(old, config, data, port, site="site"):
    options = ("--scope", f"{site}/", "--data", data, "--listen", f"tcp://127.0.0.1:{port}")
    return background(data.with_suffix(".log"), cli(old, "edge", "--upstream", config, *options))


@for_each(*REFUSED)
@pytest.mark.parametrize("old_node", [1, 2])  # only one node of a pair dials
@trio_test
async def test_old_node_is_refused_whichever_side_dials(tmp_path, unpacked, recorded, old_node):
    old = unpacked(recorded)
    config = await init(old, tmp_path, replicas=2)
    async with serve(old, config, old_node) as old_says, serve(None, config, 3 - old_node) as says:
        await says(rf"release_too_old.*node {old_node} {TOO_OLD}")
        # Release 0.2.0 reads a refusal only in response to its own ``Hello``.
        if (recorded, old_node) != (release.V0_2, 1):
            await old_says(rf"node {old_node} {TOO_OLD}")
        status = await run(cli(None, "status", "--config", config, "--check"), check=False)
        assert re.search(rf"node {old_node} {TOO_OLD}", status)
    log = config.with_name(f"node-{3 - old_node}.log").read_text()
    assert "peer_connected" not in log


@trio_test
async def test_upgrade_command_names_a_running_node_that_is_too_old(tmp_path, unpacked):
    old = unpacked(release.V0_10)
    config = await init(old, tmp_path, replicas=3)
    async with serve(None, config, 1) as says, serve(None, config, 2), serve(old, config, 3):
        await says("release_too_old")
        await says("level_raised")
        refusal = await run(cli(None, "upgrade", "--config", config), check=False)
    assert re.search(f"node 3 {TOO_OLD}", refusal)
    assert "member remove" not in refusal


@trio_test
async def test_status_advises_no_recovery_while_a_quorum_is_too_old(tmp_path, unpacked):
    old = unpacked(release.V0_10)
    config = await init(old, tmp_path, replicas=3)
    async with serve(None, config, 1) as says, serve(old, config, 2), serve(old, config, 3):
        await says(f"node 2 {TOO_OLD}")
        await says(f"node 3 {TOO_OLD}")
        await run(cli(old, "config", "put", "a", 1, "--config", config, "--timeout", 60))
        check = cli(None, "status", "--config", config, "--check", "--timeout", 60)
        status = await run(check, check=False)
    assert "upgrade those voters" in status
    assert "paxos recover" not in status
    assert "writes are blocked" not in status


@trio_test
async def test_queue_command_advises_to_upgrade_an_edge_that_is_too_old(tmp_path, unpacked):
    old, port = unpacked(release.V0_10), free_base_port(1)
    config = await init(old, tmp_path)
    async with serve(old, config), edge(old, config, tmp_path / "edge", port) as edge_says:
        await edge_says('"event":"ready"')
        queue = cli(None, "edge", "queue", "--endpoints", f"tcp://127.0.0.1:{port}")
        refusal = await run(queue, check=False)
    assert re.search(f"{TOO_OLD}.* Upgrade the edge", refusal)
    assert "Start the edge" not in refusal


@for_each(*REFUSED)
@trio_test
async def test_old_client_is_refused_and_changes_nothing(tmp_path, unpacked, recorded):
    config = await init(None, tmp_path)
    async with serve(None, config) as says, paxos.open_client(config, timeout=60) as client:
        await client.config.put("a", 1)
        url = cluster.load(config).nodes[0].url
        put = cli(unpacked(recorded), "config", "put", "a", 2, "--endpoints", url, "--timeout", 3)
        assert re.search(CLIENT_TOO_OLD, await run(put, check=False))
        await says(rf"release_too_old.*{CLIENT_TOO_OLD}")
        assert (await client.config.get("a")).value == 1


@for_each(release.V0_3, release.V0_8, release.V0_10)  # 0.2.0 has no edges
@trio_test
async def test_old_edge_is_refused_and_uploads_its_writes_after_its_upgrade(
    tmp_path, unpacked, recorded
):
    release.extract(release.GOLDEN / f"edges-{recorded.version}.tar.gz", tmp_path)
    directory = tmp_path / "edges"
    file = release.move_to_free_ports(directory / "cluster" / "cluster.toml")
    async with serve(None, file.path) as says, paxos.open_client(file, timeout=60) as client:
        assert (await client.config.get(f"{SITE.name}/door")).value is None
        data, port = directory / SITE.name, free_base_port(1)
        async with edge(unpacked(recorded), file.path, data, port, SITE.name) as edge_says:
            await edge_says(CLIENT_TOO_OLD)
            await says(CLIENT_TOO_OLD)
        assert (await client.config.get(f"{SITE.name}/door")).value is None
        async with open_site(directory, SITE) as upgraded:
            await until(lambda: upgraded.status()["edge"]["pending_writes"] == 0)
        door = (await EdgeConfigClient(client).get(f"{SITE.name}/door")).item
        assert (door.value, door.version) == (SITE.values[-1], len(SITE.values))


@trio_test
async def test_refused_edge_keeps_its_sent_commands(tmp_path, unpacked):
    old, url = unpacked(release.V0_10), f"tcp://127.0.0.1:{free_base_port(1)}"
    site = [sys.executable, "-P", Path(__file__).with_name("sending_site.py"), tmp_path, url]
    await run(in_release(old, [*site, "sell", "sell_offline"]))
    async with background(tmp_path / "cloud.log", [*site, "serve_until_input_ends"]):
        async with paxos.open_client(url, timeout=60) as client:
            await client.read_barrier()
        options = ("--scope", "s/", "--data", tmp_path / "site", "--listen", "tcp://127.0.0.1:0")
        async with background(
            tmp_path / "site.log", cli(old, "edge", "--upstream", url, *options)
        ) as edge_says:
            await edge_says(CLIENT_TOO_OLD)
    ids = json.loads(re.findall(r'\["[^]]*"\]', await run([*site, "sell"]))[-1])
    assert len(set(ids)) == len(ids) == 4


@for_each(*REFUSED)
@trio_test
async def test_client_names_a_node_that_is_too_old(tmp_path, unpacked, recorded):
    config = await init(unpacked(recorded), tmp_path)
    async with serve(unpacked(recorded), config), paxos.open_client(config, timeout=60) as client:
        with pytest.raises(paxos.ConnectionDenied, match=f"node 1 {TOO_OLD}"):
            await client.config.put("a", 1)


@trio_test
async def test_every_kind_of_process_of_release_1_1_is_accepted(tmp_path, unpacked):
    old = unpacked(release.V1_1)
    config, port = await init(old, tmp_path, replicas=3), free_base_port(1)
    worker = cli(old, "worker", "--config", config, "--name", "w", "--exec", "cat")
    # A quorum needs both releases, and the old node dials in one pair and listens in the other.
    async with serve(None, config, 1), serve(old, config, 2) as says, serve(None, config, 3):
        await says(r"peer_connected.*peer\W+1")
        await says(r"peer_connected.*peer\W+3")
        url = cluster.load(config).nodes[0].url
        await run(cli(old, "config", "put", "site/a", 1, "--endpoints", url))
        await run(cli(old, "backup", tmp_path / "backup", "--config", config, "--node", 1))
        assert "up to 13" in await run(cli(old, "upgrade", "--show", "--config", config))
        async with background(tmp_path / "worker.log", worker):
            submit = (
                "task",
                "submit",
                "one",
                "hello",
                "--kind",
                "echo",
                "--wait",
                "--config",
                config,
            )
            assert "hello" in await run(cli(None, *submit))
        async with (
            edge(old, config, tmp_path / "edge", port),
            paxos.open_client(f"tcp://127.0.0.1:{port}", timeout=60) as at_edge,
            paxos.open_client(url, timeout=60) as client,
        ):
            assert await until(lambda: value_of(at_edge, "site/a")) == "1"
            await run(cli(old, "config", "put", "site/b", 2, "--endpoints", at_edge.endpoints[0]))
            assert await until(lambda: value_of(client, "site/b")) == "2"
    for node in (1, 3):
        assert "too old" not in config.with_name(f"node-{node}.log").read_text()


@trio_test
async def test_cluster_that_release_1_1_serves_at_level_7_takes_only_administration(
    tmp_path, unpacked
):
    config, old = await init(unpacked(release.V0_6), tmp_path), unpacked(release.V1_1)
    message = "still at feature level 7, .*: run `paxos upgrade`, or upgrade the nodes"
    async with (
        serve(old, config),
        edge(None, config, tmp_path / "edge", free_base_port(1)) as edge_says,
        paxos.open_client(config, timeout=60) as client,
    ):
        await run(cli(old, "config", "put", "site/a", 1, "--config", config, "--timeout", 60))
        with pytest.raises(paxos.ConnectionDenied, match=message):
            await client.config.put("site/a", 2)
        await edge_says(f"upstream_outdated.*{message}")
        status = await run(cli(None, "status", "--config", config))
        assert "leader" in status
        assert "could not be checked" not in status
        await run(cli(None, "backup", tmp_path / "backup", "--config", config))
        assert "level 7 to 12" in await run(cli(None, "upgrade", "--config", config))
        assert await value_of(client, "site/a") == "1"
        await edge_says("cluster_reconnected")


@trio_test
async def test_commands_give_true_advice_to_a_secure_cluster_below_level_12(tmp_path, unpacked):
    config, old = await init(unpacked(release.V0_10), tmp_path, "--secure"), unpacked(release.V1_1)
    async with serve(old, config):
        await run(cli(old, "config", "put", "a", 1, "--config", config, "--timeout", 60))
        status = await run(cli(None, "status", "--config", config))
        refusal = await run(cli(None, "config", "get", "a", "--config", config), check=False)
    assert "leader" in status
    assert "the grants could not be checked" not in status
    assert "still at feature level 11" in refusal
    assert "--level local" not in refusal


@trio_test
async def test_node_of_release_1_1_at_level_7_is_accepted(tmp_path, unpacked):
    config = await init(unpacked(release.V0_6), tmp_path, replicas=2)
    async with serve(unpacked(release.V1_1), config, 1) as old_says, serve(None, config, 2) as says:
        await says("peer_connected")
        await old_says("peer_connected")
