"""A client that is closed leaves no session in the replicated state."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import paxos
from paxos.testing.processes import free_base_port
from tests.cli.replicas import Replicas, replicas
from tests.client.flavors import FLAVORS
from tests.waiting import wait_until


@pytest.fixture(scope="module", params=["tcp", "ws", "tls with ACLs"])
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Replicas]:
    is_secure = request.param.startswith("tls")
    transport, options = ("tcp", ["--secure"]) if is_secure else (request.param, [])
    with replicas(tmp_path_factory.mktemp("closing"), transport, 1, "segments", *options) as made:
        made.start(1)
        if is_secure:
            assert made("access", "grant", "admin", "administer").exit_code == 0
        yield made


def wait_for_no_sessions(cluster: Replicas) -> None:
    wait_until(lambda: cluster.status()[1]["sessions"] == 0, "the sessions are closed")


@pytest.mark.parametrize("flavor", FLAVORS)
def test_closed_client_leaves_no_session(cluster: Replicas, flavor: str) -> None:
    async def write_and_check(client: Any) -> None:
        async with client.lock("door"):  # closing also revokes its lease
            await client.config.put("key", flavor)
        (status,) = (await client.status()).values()
        assert status["sessions"] > 0

    FLAVORS[flavor](write_and_check, lambda module: module.open_client(cluster.config))
    wait_for_no_sessions(cluster)


def test_command_line_leaves_no_session(cluster: Replicas) -> None:
    assert cluster("config", "put", "key", "1").exit_code == 0
    wait_for_no_sessions(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("flavor", FLAVORS)
def test_embedded_node_that_stops_leaves_no_session(flavor: str, tmp_path: Path) -> None:
    arguments = {"data": tmp_path, "url": f"tcp://127.0.0.1:{free_base_port(1)}"}

    async def write(node: Any) -> None:
        client = node.client
        result = client.config.put("key", 1)
        if flavor != "blocking":
            await result

    FLAVORS[flavor](write, lambda module: module.open_node(**arguments))
    with paxos.blocking.open_node(**arguments) as node:
        assert node.client.config.get("key").value == 1
        (status,) = node.client.status().values()
        assert status["sessions"] == 0
