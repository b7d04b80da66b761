"""A running cluster without encryption gets certificates, node by node, while clients write."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos.cluster import load
from tests.cli.background_writer import Writer, writing
from tests.cli.replicas import Replicas, paxos, replicas
from tests.waiting import wait_until

ENCRYPTED = {"tcp": "tls", "ws": "wss"}


def restart_each(cluster: Replicas, writer: Writer) -> None:
    for node in cluster.nodes:
        writer.assert_progress()
        assert cluster.end(node) == 0
        cluster.start(node)
        # Wait for this node to catch up before restarting the next.
        wait_until(lambda node=node: cluster.status()[node]["lag"] == 0, f"node {node} is back")


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "ws"])
def test_plaintext_cluster_migrates_to_tls_under_writes(transport: str, tmp_path: Path) -> None:
    with replicas(tmp_path / "c", transport) as cluster:
        cluster.start(*cluster.nodes)
        cluster.leader()
        plain = load(cluster.config)
        with writing(plain) as writer:
            found = cluster("cert", "init")
            assert found.exit_code == 0, found.output
            restart_each(cluster, writer)
            for node in cluster.nodes:
                url = cluster.url(node).replace(transport, ENCRYPTED[transport], 1)
                moved = cluster("member", "update", str(node), "--url", url)
                assert moved.exit_code == 0, moved.output
            writer.assert_progress()
        text = cluster.config.read_text()
        cluster.config.write_text(text.replace("plain = true\n", ""))
        with writing(load(cluster.config)) as writer:
            restart_each(cluster, writer)
            writer.assert_progress()
        rows = cluster.status()
        assert {row["certificate"]["name"] for row in rows.values()} == {
            f"node {node}" for node in cluster.nodes
        }
        # From now on, clients need a certificate.
        urls = ",".join(plain.urls.values())
        refused = paxos("config", "get", "count", "--endpoints", urls, "--timeout", "2s")
        assert refused.exit_code != 0
        assert "requires TLS" in refused.output or "the server may require TLS" in refused.output


def test_creating_a_second_ca_for_a_cluster_exits_2(tmp_path: Path) -> None:
    assert paxos("init", str(tmp_path), "--replicas", "1").exit_code == 0
    config = ("--config", str(tmp_path / "cluster.toml"))
    assert paxos("cert", "init", *config).exit_code == 0
    again = paxos("cert", "init", *config)
    assert again.exit_code == 2
    assert "already has a [tls] table" in again.output
    assert load(tmp_path / "cluster.toml").tls is not None
