"""Short commands do not import what only a node needs."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.cli.replicas import Replicas

NODE_ONLY = {
    "structlog",
    "asyncio",
    "paxos.core.serving.executor",
    "statemachines.edge_config.machine",
}


def imported_by(*arguments: str) -> set[str]:
    command = [sys.executable, "-X", "importtime", "-m", "paxos.cli", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    modules = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "click" in modules
    return modules


def test_version_option_imports_no_client_or_server_modules() -> None:
    assert not imported_by("--version") & {"trio", "paxos.core", *NODE_ONLY}


def test_serve_imports_neither_rich_nor_the_etcd_client() -> None:
    modules = imported_by("serve", "--help")
    assert "structlog.dev" in modules
    assert not modules & {"rich.console", "pygments", "statemachines.edge_config.kv.types"}


@pytest.mark.slow
def test_config_get_imports_no_server_modules(tcp_cluster: Replicas) -> None:
    assert tcp_cluster("config", "put", "startup", "1").exit_code == 0
    modules = imported_by("config", "get", "startup", "--config", str(tcp_cluster.config))
    assert not modules & NODE_ONLY
