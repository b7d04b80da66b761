"""Calls into the blocking client from signal handlers and callbacks: they work or raise."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import paxos
from paxos import cluster
from paxos.client import leases
from paxos.testing.processes import free_base_port
from tests.client.flavors import MACHINES, Counter
from tests.waiting import wait_until


@contextmanager
def on_signal(handle: Callable[[], object]) -> Iterator[None]:
    before = signal.signal(signal.SIGUSR1, lambda *_: handle())
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_lock_release_from_a_signal_handler_does_not_deadlock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def interrupted_clock() -> float:
        if threading.current_thread() is threading.main_thread():
            monkeypatch.undo()
            signal.raise_signal(signal.SIGUSR1)
        return clock()

    clock = leases.read_elapsed_s
    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        lock = client.lock("door")
        lock.acquire()
        with on_signal(lock.release):
            monkeypatch.setattr(leases, "read_elapsed_s", interrupted_clock)
            _ = lock.held  # reads the clock while it holds the lease's mutex
        assert not lock.held
        with client.lock("door", wait=0) as other:
            assert other.held


def test_close_in_a_callback_closes_the_client() -> None:
    client = paxos.blocking.open_local(MACHINES, replicas=1)
    client.submit_nowait("counter", [b"x"], lambda *_: client.close())
    client._client_thread().stopped.result(timeout=30)
    with pytest.raises(paxos.RequestRefused, match="closed"):
        client.submit("counter", b"x")


@pytest.fixture
def file(tmp_path: Path) -> cluster.ClusterFile:
    machines = {"counter": "tests.client.flavors:Counter"}
    return cluster.bootstrap_cluster(
        tmp_path / "c", replicas=1, machines=machines, base_port=free_base_port(1)
    )


def test_close_in_a_callback_stops_an_embedded_node(file: cluster.ClusterFile) -> None:
    with paxos.blocking.open_node(file, 1) as node:
        node.client.submit_nowait("counter", [b"x"], lambda *_: node.close())
        assert list(node.leadership())[-1:] != [True]
    assert (node.is_running, node.failure) == (False, None)


def test_call_in_a_signal_handler_that_interrupts_a_local_read_raises(
    file: cluster.ClusterFile,
) -> None:
    class Interrupted(Counter):
        def query(self, query: bytes) -> bytes:
            if threading.current_thread() is threading.main_thread():
                signal.raise_signal(signal.SIGUSR1)
            return b""

    errors = []

    def handle() -> None:
        for call in (lambda: node.client.submit("counter", b"x"), node.status, node.wait_leader):
            with pytest.raises(RuntimeError, match="set a flag") as caught:
                call()
            errors.append(caught.value)

    def is_read_interrupted() -> bool:
        node.client.read("counter", b"", max_age=600)
        return bool(errors)

    with paxos.blocking.open_node(file, 1, machines={"counter": Interrupted()}) as node:
        with on_signal(handle):
            # The node serves the read itself unless it is idle.
            wait_until(is_read_interrupted)
        assert len(errors) == 3
        assert node.client.submit("counter", b"x").data == b"1"
