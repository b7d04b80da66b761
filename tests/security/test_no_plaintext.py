"""A secure cluster neither listens nor dials in plaintext, whatever scheme a URL has."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

import paxos
import transports
from paxos import cluster as cluster_file
from paxos.cluster import ClusterFile
from paxos.cluster.credentials import credentials_of
from paxos.core.errors import ConfigurationInvalid
from paxos.operations.live import LiveCluster
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S
from transports import address

MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


def bootstrap(directory: Path, replicas: int = 1) -> ClusterFile:
    port = free_base_port(replicas)
    return cluster_file.bootstrap_cluster(
        directory / "c", replicas=replicas, machines=MACHINES, base_port=port, secure=True
    )


def with_plain_urls(file: ClusterFile) -> ClusterFile:
    """Return the file of a cluster that got its certificates after it was bootstrapped."""
    nodes = tuple(replace(each, url=each.url.replace("tls:", "tcp:")) for each in file.nodes)
    return replace(file, nodes=nodes)


@pytest.mark.parametrize(("given", "bound"), [("tcp", "tls"), ("ws", "wss")])
async def test_url_option_keeps_tls_on(given: str, bound: str, tmp_path: Path) -> None:
    async with paxos.open_node(bootstrap(tmp_path), 1, url=f"{given}://127.0.0.1:0") as node:
        assert node.url.startswith(f"{bound}://")
        await node.client.config.put("key", 1)
        with pytest.raises(paxos.NoReplicaReachable, match="TLS"):
            await paxos.service.node_status(node.url.replace(bound, given, 1))


async def test_unix_socket_is_refused_because_it_checks_no_certificate(short_path: Path) -> None:
    with pytest.raises(ConfigurationInvalid, match=r"Unix socket.*tls://"):
        async with paxos.open_node(bootstrap(short_path), 1, url=f"unix://{short_path}/socket"):
            pass


async def test_url_option_does_not_fall_back_to_plaintext_if_tls_settings_are_missing(
    tmp_path: Path,
) -> None:
    with pytest.raises(paxos.PaxosError, match=r"\[tls\]"):
        async with paxos.open_node(
            replace(bootstrap(tmp_path), tls=None), 1, url="tcp://127.0.0.1:0"
        ):
            pass


async def test_node_dials_a_member_with_a_tcp_url_over_tls(tmp_path: Path) -> None:
    file = with_plain_urls(bootstrap(tmp_path, 2))
    where = address.parse(file.node(1).url, "tcp")
    with trio.socket.from_stdlib_socket(socket.create_server(where)) as impostor:
        async with paxos.service.run_from_file(file, 2):
            connection, _ = await impostor.accept()
            with connection:
                assert await connection.recv(2) == b"\x16\x03"


@asynccontextmanager
async def upgraded_cluster(directory: Path) -> AsyncIterator[tuple[ClusterFile, str]]:
    """Run two nodes whose member URLs are still tcp://; yield the file and the follower's URL."""
    file = with_plain_urls(bootstrap(directory, 2))
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(paxos.service.run_from_file(file, n)) for n in (1, 2)
        ]
        with trio.fail_after(HANG_GUARD_S):
            leader = await nodes[0].wait_leader()
        yield file, file.urls[3 - leader]


async def test_client_that_was_given_tls_follows_member_urls_over_tls(tmp_path: Path) -> None:
    async with upgraded_cluster(tmp_path) as (file, follower):
        transports.set_default_credentials(credentials_of(file))
        async with paxos.open_client([follower]) as client:
            await client.config.put("key", 1)
        told = await LiveCluster([follower], "", 10).ask_members()
        assert {each["node"] for each in told.values()} == {1, 2}
