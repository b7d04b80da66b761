"""etcd with its defaults: an fsync per write, and linearizable reads."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.peers import go_load
from benchmarks.peers.servers import CALL_TIMEOUT_S, NODES
from benchmarks.support.children import HOST, free_ports

SERVER = os.environ.get("ETCD", "etcd")


class Etcd:
    """Three etcd servers."""

    name = "etcd"

    def __init__(self, _directory: Path, hosts: Sequence[str] = (HOST,) * NODES) -> None:
        ports = free_ports(2 * NODES)
        addresses = [f"{host}:{port}" for host, port in zip([*hosts, *hosts], ports, strict=True)]
        self.endpoints = addresses[:NODES]
        self._peers = [f"http://{address}" for address in addresses[NODES:]]

    @staticmethod
    def missing() -> list[str]:
        """Return the missing Debian packages."""
        server = [] if shutil.which(SERVER) else ["etcd-server"]
        client = "golang-etcd-server-dev golang-google-grpc-dev"
        return server + go_load.missing("go.etcd.io/etcd/clientv3", client)

    @staticmethod
    def version() -> str:
        """Return the server's version."""
        response = subprocess.run([SERVER, "--version"], capture_output=True, text=True, check=True)
        return response.stdout.splitlines()[0].rpartition(" ")[2]

    def serve(self, node: int) -> Sequence[str]:
        """Return the command that starts or restarts a node."""
        client, peer = f"http://{self.endpoints[node]}", self._peers[node]
        members = ",".join(f"n{number}={url}" for number, url in enumerate(self._peers))
        return [
            SERVER,
            f"--name=n{node}",
            f"--data-dir=n{node}.data",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={members}",
            "--logger=zap",
            "--log-level=warn",
        ]

    def load(self) -> Sequence[str]:
        """Return the program that loads etcd."""
        return [go_load.program("etcd")]

    def leads(self, node: int) -> bool | None:
        """Ask a node whether it leads; None if it knows no leader."""
        status = self.status(node)
        return status["leader"] == status["header"]["member_id"] if "leader" in status else None

    def applied(self, node: int) -> int | None:
        """Ask a node for the entry through which it has applied the log."""
        return int(self.status(node)["raftAppliedIndex"])

    def status(self, node: int) -> Any:
        """Ask a node for its status."""
        url = f"http://{self.endpoints[node]}/v3/maintenance/status"
        with urllib.request.urlopen(url, b"{}", timeout=CALL_TIMEOUT_S) as answer:
            return json.load(answer)
