"""Nodes, edges and clients that reach each other through an HTTP proxy, and in no other way."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest

import paxos
from paxos import cluster as cluster_file
from paxos.cluster import ClusterFileInvalid
from paxos.edge.site import open_edge
from tests.transports.connect_proxy import connect_proxy

MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


@pytest.mark.slow
async def test_nodes_clients_and_edges_connect_through_an_http_proxy(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file = cluster_file.bootstrap_cluster(tmp_path / "c", replicas=3, machines=MACHINES)
    async with connect_proxy({}) as proxy, AsyncExitStack() as stack:
        text = file.path.read_text().replace("127.0.0.1:700", "node.invalid:700")
        file.path.write_text(text.replace('# connect_proxy = ""', f'connect_proxy = "{proxy.url}"'))
        file = cluster_file.load(file.path)
        for node, url in file.urls.items():
            running = await stack.enter_async_context(
                paxos.open_node(file, node, url="tcp://127.0.0.1:0")
            )
            proxy.places[url.partition("://")[2]] = int(running.url.rpartition(":")[2])
        client = await stack.enter_async_context(paxos.open_client(file.path))
        await client.config.put("site-7/fps", "25")
        edge = await stack.enter_async_context(
            open_edge(file.path, tmp_path / "edge", scope=["site-7/"], listen="tcp://127.0.0.1:0")
        )
        async with paxos.open_client([edge.url]) as near:
            assert (await near.config.get("site-7/fps")).value == "25"
        # Node 3 is dialed only if it leads: between two nodes, the one with the higher ID dials.
        assert {"node.invalid:7001", "node.invalid:7002"} <= set(proxy.asked)
        assert "correct" not in repr(file) + repr(running.status())
    told = capfd.readouterr()
    assert "correct" not in told.out + told.err


def test_invalid_proxy_error_omits_the_password(tmp_path: Path) -> None:
    file = cluster_file.bootstrap_cluster(tmp_path / "c", replicas=1, machines=MACHINES)
    text = cluster_file.dump(
        replace(file, serving=replace(file.serving, connect_proxy="https://u:secret@proxy:1"))
    )
    with pytest.raises(ClusterFileInvalid, match="key 'connect_proxy' is invalid") as caught:
        cluster_file.parse(text, file.path)
    assert "secret" not in str(caught.value)


def test_websocket_urls_may_omit_the_port_and_have_a_path(tmp_path: Path) -> None:
    text = cluster_file.dump(
        cluster_file.bootstrap_cluster(tmp_path / "c", replicas=1, machines=MACHINES)
    )
    for url in ("wss://paxos.example.com/1", "ws://10.0.0.1:7001/deep/path"):
        made = cluster_file.parse(text.replace("tcp://127.0.0.1:7001", url), tmp_path / "x")
        assert made.urls == {1: url}
    for url in ("tcp://paxos.example.com", "tls://a:1/path", "wss://a:0/1", "wss://a/1?b", "ws://"):
        with pytest.raises(ClusterFileInvalid, match="url"):
            cluster_file.parse(text.replace("tcp://127.0.0.1:7001", url), tmp_path / "x")
