"""A running cluster without encryption gets certificates, node by node, while clients write."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

import paxos as library
from paxos.cluster import ClusterFile, load
from paxos.cluster.credentials import transports_of
from paxos.exception_groups import unwrap_groups
from tests.cli.replicas import Replicas, paxos, replicas, wait_until

pytest.importorskip("cryptography", reason="cryptography is in `secure`, not installed")
pytestmark = pytest.mark.processes

ENCRYPTED = {"tcp": "tls", "ws": "wss"}


class Writer:
    """Writes continuously. The first failed write stops it and fails the test."""

    def __init__(self, file: ClusterFile) -> None:
        self._file = file
        self.written = 0
        self.trouble = ""
        self.is_told_to_stop = False

    def run(self) -> None:
        try:
            trio.run(self._write)
        except Exception as error:  # noqa: BLE001 - whatever ends it fails the test
            self.trouble = f"{type(error).__name__}: {error}"

    async def _write(self) -> None:
        way = {} if self._file.tls is None else {"transport_for": transports_of(self._file)}
        with unwrap_groups():
            async with library.open_client(self._file, timeout=60, **way) as client:
                while not self.is_told_to_stop:
                    await client.config.put("count", self.written + 1)
                    self.written += 1

    def goes_on(self) -> None:
        """Wait until it has written more."""
        before = self.written
        wait_until(lambda: bool(self.trouble) or self.written > before + 5, "it writes on")
        assert not self.trouble


@contextmanager
def writing(file: ClusterFile) -> Iterator[Writer]:
    writer = Writer(file)
    thread = threading.Thread(target=writer.run)
    thread.start()
    try:
        yield writer
    finally:
        writer.is_told_to_stop = True
        thread.join()
    assert not writer.trouble


def restart_each(cluster: Replicas, writer: Writer) -> None:
    for node in cluster.nodes:
        writer.goes_on()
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
            found = cluster("cert", "found")
            assert found.exit_code == 0, found.output
            restart_each(cluster, writer)
            for node in cluster.nodes:
                url = cluster.url(node).replace(transport, ENCRYPTED[transport], 1)
                moved = cluster("member", "update", str(node), "--url", url)
                assert moved.exit_code == 0, moved.output
            writer.goes_on()
        text = cluster.config.read_text()
        cluster.config.write_text(text.replace("plain = true\n", ""))
        with writing(load(cluster.config)) as writer:
            restart_each(cluster, writer)
            writer.goes_on()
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
    assert paxos("cert", "found", *config).exit_code == 0
    again = paxos("cert", "found", *config)
    assert again.exit_code == 2
    assert "already has a [tls] table" in again.output
    assert load(tmp_path / "cluster.toml").tls is not None
