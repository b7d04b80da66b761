"""systemd notifications, received on a socket that the test creates."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

import paxos
from paxos.monitoring.systemd import VARIABLE, tell_service_manager


@pytest.fixture
def manager(short_lived_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Listen as systemd does."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(str(short_lived_path / "notify"))
        sock.settimeout(10)
        monkeypatch.setenv(VARIABLE, str(short_lived_path / "notify"))
        yield sock


async def test_serving_node_says_when_it_is_ready_and_when_it_stops(
    manager: socket.socket,
) -> None:
    cluster = replace(
        paxos.memory_cluster(1), machines={"config": "statemachines.edge_config:EdgeConfig"}
    )
    with trio.CancelScope() as serving:
        await paxos.serve(cluster, 1, lambda _: serving.cancel())
    ready, stopping = manager.recv(4096), manager.recv(4096)
    assert ready.split(b"\n") == [b"READY=1", f"STATUS=listens on {cluster.urls[1]}".encode()]
    assert stopping == b"STOPPING=1"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has such names")
def test_name_in_no_file_system_is_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind("")  # Linux assigns an abstract name
        sock.settimeout(10)
        monkeypatch.setenv(VARIABLE, "@" + sock.getsockname()[1:].decode())
        tell_service_manager("READY=1")
        assert sock.recv(4096) == b"READY=1"


def test_manager_that_is_gone_ends_nothing(
    monkeypatch: pytest.MonkeyPatch, short_lived_path: Path
) -> None:
    monkeypatch.setenv(VARIABLE, str(short_lived_path / "nobody"))
    tell_service_manager("READY=1")
    monkeypatch.delenv(VARIABLE)
    tell_service_manager("READY=1")
