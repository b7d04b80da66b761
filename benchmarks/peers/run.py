"""The measurements of the main benchmark. Each turn of a system starts with new servers."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from benchmarks.peers.etcd import Etcd
from benchmarks.peers.figures import (
    CONCURRENT_P99,
    CONNECTIONS,
    CPU,
    DELAYED_WRITES,
    MEMORY,
    PAUSE,
    READS,
    RESTART,
    SECURE_WRITES,
    SEQUENTIAL_P50,
    SHARED_WRITES,
    WRITES,
    Load,
    Record,
)
from benchmarks.peers.floor import Floor
from benchmarks.peers.nats import Nats
from benchmarks.peers.ours import Ours, OursFromPeers
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.peers.servers import NODES, Report, Servers, Store
from benchmarks.peers.zookeeper import ZooKeeper
from benchmarks.support.children import ClusterFailed, children

SYSTEMS = {each.name: each for each in (Ours, Etcd, ZooKeeper, Nats, Floor)}

SECURE_SYSTEMS: dict[str, Callable[[Path], Store]] = {
    Ours.name: partial(OursFromPeers, secure=True),
    Etcd.name: partial(Etcd, secure=True),
}
"""The systems that are also measured with mutual TLS, on servers of their own."""

WARM_UPS_S = {ZooKeeper.name: 10.0}
"""Until the JVM has compiled ZooKeeper's hot code, a write takes three times as long."""

LOADS = (*reversed(READS), *reversed(WRITES), *SHARED_WRITES)
"""The loads without delay. The heaviest come first, because they also warm up a JIT compiler."""

Delayed = Callable[[], AbstractContextManager[None]]
"""Returns a context in which the network delays every packet."""

ENTRIES = 100_000
FILL_TIMEOUT_S = 120.0
SETTLING_S = 0.5
"""How long a load runs before its measurement starts."""

ARRIVALS = 500
"""Writes per second in the open loop that runs during a failover."""

RECOVERY_TIMEOUT_S = 60.0


def fill(servers: Servers) -> Results:
    """Write ``ENTRIES`` times, then measure the memory."""
    done, deadline = 0, time.monotonic() + FILL_TIMEOUT_S
    with servers.load("write", 256) as report:
        while done < ENTRIES:
            if time.monotonic() > deadline:
                raise ClusterFailed(f"only {done:,} writes were done in {FILL_TIMEOUT_S:.0f} s")
            time.sleep(0.02)
            done += report()["done"]
    return {MEMORY: servers.rss_mib()}


def restart(servers: Servers) -> Results:
    """Kill and restart a follower, and measure how long it takes to catch up with the leader."""
    leader = servers.leader()
    through = servers.applied(leader)
    node = (leader + 1) % NODES
    servers.kill(node)
    began = time.perf_counter()
    servers.start(node)
    servers.wait_until_applied(node, through)
    return {RESTART: time.perf_counter() - began}


def put_load(servers: Servers, load: Load, window_s: float) -> Results:
    """Run a load, and measure it for ``window_s`` seconds once it has settled."""
    connections = 1 if load.shared_client else CONNECTIONS
    with servers.load(load.operation, load.in_flight, connections) as report:
        time.sleep(SETTLING_S)
        report()
        used_s = servers.cpu_s()
        time.sleep(window_s)
        window = report()
        used_s = servers.cpu_s() - used_s
    if not window["done"] or window["failed"]:
        raise ClusterFailed(f"{load.row}: {window['failed']} failed, {window['done']} succeeded")
    results = {load.row: window["done"] / window["seconds"]}
    if load == Load("write", 1):
        results[SEQUENTIAL_P50] = window["p50_ms"] or 0.0
    elif load == Load("write", 64):
        results[CONCURRENT_P99] = window["p99_ms"] or 0.0
    elif load == Load("write", 256):
        results[CPU] = used_s * 1e6 / window["done"]
    return results


def kill_leader(servers: Servers) -> Results:
    """Kill the leader under load, and measure the longest gap between completed writes."""
    with servers.load("arrive", ARRIVALS) as report:
        _longest_pause_until_steady(report)
        leader = servers.leader()
        report()
        servers.kill(leader)
        return {PAUSE: _longest_pause_until_steady(report)}


def _longest_pause_until_steady(report: Callable[[], Report]) -> float:
    """Wait for a second in which writes complete at their arrival rate, without a pause."""
    longest_s = 0.0
    deadline = time.monotonic() + RECOVERY_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(1.0)
        second = report()
        longest_s = max(longest_s, second["pause_s"])
        if second["pause_s"] < 0.1 and second["done"] > 0.9 * ARRIVALS * second["seconds"]:
            return longest_s
    raise ClusterFailed(
        f"writes were not steady at {ARRIVALS} per second within {RECOVERY_TIMEOUT_S:.0f} s;"
        f" the longest pause was {longest_s:.1f} s"
    )


def delayed_loads(servers: Servers, window_s: float, delayed: Delayed | None) -> list[Results]:
    """Measure the loads with network delay, if the network can be delayed."""
    if delayed is None:
        return []
    with delayed():
        return [put_load(servers, load, window_s) for load in DELAYED_WRITES]


def turn(
    servers: Servers, window_s: float, warm_up_s: float, delayed: Delayed | None
) -> Iterator[Results]:
    """Measure new servers, and yield each result as soon as it is known."""
    yield fill(servers)
    yield restart(servers)
    if warm_up_s:
        put_load(servers, Load("write", 256), warm_up_s)
    for load in LOADS:
        yield put_load(servers, load, window_s)
    try:
        yield from delayed_loads(servers, window_s, delayed)
    except ClusterFailed:
        yield kill_leader(servers)  # the failover does not depend on the delay
        raise
    yield kill_leader(servers)


def turn_of_floor(servers: Servers, window_s: float, delayed: Delayed | None) -> Iterator[Results]:
    """Like ``turn``, but without faults, which the floor does not tolerate."""
    fill(servers)
    for load in LOADS:
        yield put_load(servers, load, window_s)
    yield from delayed_loads(servers, window_s, delayed)


def secure_turn(name: str, window_s: float, parent: Path | None) -> Iterator[Results]:
    """Measure the writes of new servers with mutual TLS, if the system is set up for that."""
    if name in SECURE_SYSTEMS:
        with children(name, parent) as owned:
            servers = Servers(SECURE_SYSTEMS[name](owned.directory), owned)
            fill(servers)
            for load in reversed(SECURE_WRITES):
                yield put_load(servers, load, window_s)


def measure(
    names: Sequence[str], rounds: int, window_s: float, parent: Path | None, delayed: Delayed | None
) -> Record:
    """Measure those of the named systems that are installed.

    Args:
        names: Keys of ``SYSTEMS``.
        rounds: The number of turns per system.
        window_s: The duration of each measurement.
        parent: The directory for the servers' data, or None for the temporary directory.
        delayed: None skips the loads with network delay.
    """

    def start_and_measure(name: str) -> Iterator[Results]:
        with children(name, parent) as owned:
            servers = Servers(SYSTEMS[name](owned.directory), owned)
            if name == Floor.name:
                yield from turn_of_floor(servers, window_s, delayed)
            else:
                yield from turn(servers, window_s, WARM_UPS_S.get(name, 0.0), delayed)
        yield from secure_turn(name, window_s, parent)

    missing = {name: what for name in names if (what := SYSTEMS[name].missing())}
    installed = [name for name in names if name not in missing]
    versions = {name: SYSTEMS[name].version() for name in installed if name != Floor.name}
    record = run_rounds(installed, start_and_measure, rounds, window_s, parent)
    record["versions"] = versions
    for name, what in missing.items():
        record["failures"][name] = [f"not installed: {', '.join(what)}"]
    return record
