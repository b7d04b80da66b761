"""etcd with its defaults: an fsync per write, and linearizable reads."""

from __future__ import annotations

import json
import os
import shutil
import ssl
import subprocess
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.peers import go_load
from benchmarks.peers.servers import CALL_TIMEOUT_S, NODES
from benchmarks.support.children import HOST, free_ports

SERVER = os.environ.get("ETCD", "etcd")

_PEM_FILE, _KEY_FILE = "certificate.pem", "key.pem"
_TLS_OPTIONS = (
    f"cert-file={_PEM_FILE}",
    f"key-file={_KEY_FILE}",
    f"trusted-ca-file={_PEM_FILE}",
    "client-cert-auth",
)


class Etcd:
    """Three etcd servers.

    Args:
        directory: Where the servers and the load run.
        hosts: The address of each server.
        secure: Whether all connections use mutual TLS, with one self-signed certificate.
    """

    name = "etcd"

    def __init__(
        self, directory: Path, hosts: Sequence[str] = (HOST,) * NODES, *, secure: bool = False
    ) -> None:
        ports = free_ports(2 * NODES)
        addresses = [f"{host}:{port}" for host, port in zip([*hosts, *hosts], ports, strict=True)]
        self.endpoints = addresses[:NODES]
        self._tls = _make_certificate(directory, hosts) if secure else None
        self._scheme = "https" if secure else "http"
        self._peers = [f"{self._scheme}://{address}" for address in addresses[NODES:]]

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
        client, peer = f"{self._scheme}://{self.endpoints[node]}", self._peers[node]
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
            *(f"--{side}{each}" for side in ("", "peer-") for each in _TLS_OPTIONS if self._tls),
        ]

    def load(self) -> Sequence[str]:
        """Return the program that loads etcd."""
        variables = ["env", f"TLS_CERTIFICATE={_PEM_FILE}", f"TLS_KEY={_KEY_FILE}"]
        return [*(variables if self._tls else ()), go_load.program("etcd")]

    def leads(self, node: int) -> bool | None:
        """Ask a node whether it leads; None if it knows no leader."""
        status = self.status(node)
        return status["leader"] == status["header"]["member_id"] if "leader" in status else None

    def applied(self, node: int) -> int | None:
        """Ask a node for the entry through which it has applied the log."""
        return int(self.status(node)["raftAppliedIndex"])

    def status(self, node: int) -> Any:
        """Ask a node for its status."""
        url = f"{self._scheme}://{self.endpoints[node]}/v3/maintenance/status"
        with urllib.request.urlopen(
            url, b"{}", timeout=CALL_TIMEOUT_S, context=self._tls
        ) as answer:
            return json.load(answer)


def _make_certificate(directory: Path, hosts: Sequence[str]) -> ssl.SSLContext:
    """Write ``_PEM_FILE``, and return a client's context for it."""
    path = directory / _PEM_FILE
    names = ",".join(f"IP:{host}" for host in dict.fromkeys(hosts))
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /O=benchmark"
        f" -addext subjectAltName={names} -keyout {_KEY_FILE} -out {_PEM_FILE}"
    )
    subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(path)
    context.load_cert_chain(path, directory / _KEY_FILE)
    return context
