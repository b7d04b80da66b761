"""NATS with JetStream, set to sync every write: its default is to sync every two minutes."""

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

SERVER = os.environ.get("NATS_SERVER", "nats-server")
SYNC = "sync_interval: always"


class Nats:
    """Three NATS servers."""

    name = "NATS"

    def __init__(self, directory: Path) -> None:
        ports = free_ports(3 * NODES)
        clients, routes = ports[:NODES], ports[NODES : 2 * NODES]
        self.endpoints = [f"{HOST}:{port}" for port in clients]
        self._monitors = [f"http://{HOST}:{port}" for port in ports[2 * NODES :]]
        others = ", ".join(f"nats://{HOST}:{port}" for port in routes)
        for node in range(NODES):
            (directory / f"n{node}.conf").write_text(
                f"server_name: n{node}\nlisten: {self.endpoints[node]}\n"
                f"http: {self._monitors[node].removeprefix('http://')}\n"
                f'jetstream {{ store_dir: "{directory / f"n{node}.data"}", {SYNC} }}\n'
                f"cluster {{ name: bench, listen: {HOST}:{routes[node]}, routes: [{others}] }}\n"
            )

    @staticmethod
    def missing() -> list[str]:
        """Return the missing Debian packages, and the server if it is missing or too old."""
        server = [] if _syncs() else [f"a nats-server that knows {SYNC}"]
        client = "golang-github-nats-io-go-nats-dev"
        return server + go_load.missing("github.com/nats-io/nats.go", client)

    @staticmethod
    def version() -> str:
        """Return the server's version."""
        response = subprocess.run([SERVER, "--version"], capture_output=True, text=True, check=True)
        return response.stdout.strip().rpartition(" v")[2]

    def serve(self, node: int) -> Sequence[str]:
        """Return the command of a node."""
        return [SERVER, "-c", f"n{node}.conf"]

    def load(self) -> Sequence[str]:
        """Return the program that loads NATS."""
        return [go_load.program("nats")]

    def leads(self, node: int) -> bool | None:
        """Ask a node whether it leads the bucket, or the servers while there is no bucket."""
        response = self._status(node)
        group = _bucket(response).get("cluster") or response.get("meta_cluster", {})
        return group["leader"] == f"n{node}" if group.get("leader") else None

    def applied(self, node: int) -> int | None:
        """Ask a node for the latest message that its copy of the bucket has."""
        bucket = _bucket(self._status(node))
        return bucket["state"]["last_seq"] if bucket else 0

    def _status(self, node: int) -> Any:
        url = f"{self._monitors[node]}/jsz?streams=true"
        with urllib.request.urlopen(url, timeout=CALL_TIMEOUT_S) as answer:
            return json.load(answer)


def _bucket(response: Any) -> Any:
    """Return a server's status of the bucket, which is empty if it has none."""
    accounts = response.get("account_details", [])
    streams = [each for account in accounts for each in account.get("stream_detail", [])]
    return streams[0] if streams else {}


def _syncs() -> bool:
    """Whether there is a server, and it can sync every write: releases before 2.10 cannot."""
    if not shutil.which(SERVER):
        return False
    command = [SERVER, "-t", "-c", "/dev/stdin"]
    settings = f"jetstream {{ {SYNC} }}"
    tried = subprocess.run(command, input=settings, capture_output=True, text=True, check=False)
    return tried.returncode == 0
