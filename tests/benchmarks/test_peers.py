"""The comparison with peers: load generators, turns, network delay and failover."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from pathlib import Path

import pytest

from benchmarks.peers import network, run
from benchmarks.peers.figures import PAUSE, RESTART, Load
from benchmarks.peers.floor import Floor
from benchmarks.peers.our_load import Tally
from benchmarks.peers.ours import Ours
from benchmarks.peers.servers import Servers, cores
from benchmarks.support.children import ClusterFailed, children


@pytest.mark.parametrize(
    ("available", "servers", "load"),
    [({3}, {3}, {3}), ({0, 1}, {0, 1}, {0, 1}), ({0, 2, 5, 7}, {0, 2, 5}, {7})],
)
def test_load_generator_gets_a_dedicated_core_with_more_than_two_cores(
    monkeypatch: pytest.MonkeyPatch, available: set[int], servers: set[int], load: set[int]
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: available, raising=False)
    assert cores() == (servers, load)


def test_report_covers_the_operations_since_the_previous_report(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = iter([10.0, 10.0, 11.0, 11.5, 14.0, 15.0, 15.0, 16.0, 16.0])
    monkeypatch.setattr("benchmarks.peers.our_load.time.perf_counter", lambda: next(clock))
    tally = Tally()
    tally.note(started=10.5)
    tally.note(started=10.5)
    tally.note(started=11.0)
    report = tally.report()
    assert (report["done"], report["failed"], report["seconds"], report["pause_s"]) == (
        3,
        0,
        5.0,
        2.5,
    )
    assert (report["p50_ms"], report["p99_ms"]) == (1000.0, 3000.0)
    assert tally.report()["done"] == 0


def test_benchmark_alternates_the_run_order_and_records_failures(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    order: list[str] = []

    def turn(servers: str, window_s: float, *_: object) -> Iterator[Mapping[str, float]]:
        order.append(servers)
        yield {PAUSE: window_s}
        if servers == "a":
            raise ClusterFailed("no leader")

    class Absent:
        @staticmethod
        def missing() -> list[str]:
            return ["absent-server"]

    class Fresh(Ours):
        def __init__(self, _directory: Path) -> None:
            pass

    monkeypatch.setattr(run, "SYSTEMS", {"a": Fresh, "b": Fresh, "c": Absent})
    monkeypatch.setattr(run, "Servers", lambda _, owned: owned.directory.name[0])
    monkeypatch.setattr(run, "turn", turn)
    record = run.measure(["a", "b", "c"], 2, 0.5, tmp_path, None)
    assert order == ["a", "b", "b", "a"]
    assert record["samples"] == {"a": {PAUSE: [0.5, 0.5]}, "b": {PAUSE: [0.5, 0.5]}}
    assert record["failures"] == {
        "a": ["no leader", "no leader"],
        "c": ["not installed: absent-server"],
    }


def test_failover_is_measured_even_if_a_workload_with_added_latency_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def put_load(_servers: None, load: Load, _window_s: float) -> Mapping[str, float]:
        if load.delayed:
            raise ClusterFailed("timed out")
        return {load.row: 1.0}

    monkeypatch.setattr(run, "put_load", put_load)
    monkeypatch.setattr(run, "fill", lambda _: {})
    monkeypatch.setattr(run, "restart", lambda _: {})
    monkeypatch.setattr(run, "kill_leader", lambda _: {PAUSE: 1.0})
    rows: list[str] = []
    with pytest.raises(ClusterFailed, match="timed out"):
        for results in run.turn(None, 0.1, 0.0, nullcontext):
            rows += results
    assert rows == [*(load.row for load in run.LOADS), PAUSE]


ROUND_TRIP = """
import socket, time
from benchmarks.peers.network import HOST, Network

network = Network()
listener = socket.create_server((HOST, 0))
client = socket.create_connection(listener.getsockname())
server = listener.accept()[0]

def round_trip_ms():
    began = time.monotonic()
    client.sendall(b"x")
    server.sendall(server.recv(1))
    assert client.recv(1) == b"x"
    return (time.monotonic() - began) * 1000

with network.delayed():
    print(min(round_trip_ms() for _ in range(20)))
round_trip_ms()  # the connection also works once the relay is gone
"""


@pytest.mark.slow
def test_delay_applies_to_both_directions_of_an_open_connection() -> None:
    if reason := network.unavailable():
        pytest.skip(reason)
    printed = subprocess.check_output([sys.executable, "-c", ROUND_TRIP], timeout=60)
    assert float(printed) >= 2 * network.DELAY_MS


@pytest.mark.slow
def test_multipaxos_cluster_completes_load_restart_and_failover_measurements(
    tmp_path: Path,
) -> None:
    with children("ours", tmp_path) as owned:
        servers = Servers(Ours(owned.directory), owned)
        for load in (Load("write", 16, shared_client=True), Load("read", 16)):
            assert run.put_load(servers, load, 0.2)[load.row] > 0
        assert run.restart(servers)[RESTART] > 0
        assert run.kill_leader(servers)[PAUSE] > 0
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fdatasync"), reason="the comparison runs on Linux only")
def test_baseline_server_handles_write_and_read_loads(tmp_path: Path) -> None:
    with children("floor", tmp_path) as owned:
        servers = Servers(Floor(owned.directory), owned)
        for load in (Load("write", 16, shared_client=True), Load("read", 16)):
            assert run.put_load(servers, load, 0.2)[load.row] > 0
        logs = [path.read_bytes() for path in owned.directory.glob("floor-*.data")]
        assert [b"v" * 64 in log for log in logs] == [True] * 3
