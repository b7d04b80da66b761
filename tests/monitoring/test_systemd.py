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
from paxos.monitoring.systemd import SOCKET_ENV_VAR, sd_notify
from tests.waiting import HANG_GUARD_S


@pytest.fixture
def manager(short_lived_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """Listen as systemd does."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(str(short_lived_path / "notify"))
        sock.settimeout(HANG_GUARD_S)
        monkeypatch.setenv(SOCKET_ENV_VAR, str(short_lived_path / "notify"))
        yield sock


async def test_node_notifies_systemd_when_ready_and_when_stopping(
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
def test_notification_reaches_an_abstract_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind("")  # Linux assigns an abstract name
        sock.settimeout(HANG_GUARD_S)
        monkeypatch.setenv(SOCKET_ENV_VAR, "@" + sock.getsockname()[1:].decode())
        sd_notify("READY=1")
        assert sock.recv(4096) == b"READY=1"


def test_missing_notify_socket_is_ignored(
    monkeypatch: pytest.MonkeyPatch, short_lived_path: Path
) -> None:
    monkeypatch.setenv(SOCKET_ENV_VAR, str(short_lived_path / "nobody"))
    sd_notify("READY=1")
    monkeypatch.delenv(SOCKET_ENV_VAR)
    sd_notify("READY=1")
