"""One run: in every round each system has its turn, with fresh servers, another one first."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from tempfile import gettempdir

from benchmarks.peers.children import ClusterFailed, children
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.figures import (
    ALONE,
    CPU,
    CROWDED,
    LOADS,
    MEMORY,
    PAUSE,
    RESTART,
    Record,
    rate,
)
from benchmarks.peers.floor import Floor
from benchmarks.peers.machine import busy_s, description, own_s
from benchmarks.peers.nats import Nats
from benchmarks.peers.ours import Ours
from benchmarks.peers.progress import say
from benchmarks.peers.servers import NODES, Servers, Tell
from benchmarks.peers.zookeeper import ZooKeeper

SYSTEMS = {each.name: each for each in (Ours, Etcd, ZooKeeper, Nats, Floor)}

WARM_UPS_S = {ZooKeeper.name: 10.0}
"""Java compiles a program as it runs: until then, a write takes it three times as long."""

ENTRIES = 100_000
FILL_TIMEOUT_S = 120.0
SETTLING_S = 0.5
"""A load runs for so long before it is measured."""

ARRIVALS = 500
"""Writes per second while a leader is killed: they arrive whether or not earlier ones are done."""

RECOVERY_TIMEOUT_S = 60.0


def fill(servers: Servers) -> Mapping[str, float]:
    """Write so often, and look at the memory."""
    done, deadline = 0, time.monotonic() + FILL_TIMEOUT_S
    with servers.load("write", 256) as tell:
        while done < ENTRIES:
            if time.monotonic() > deadline:
                raise ClusterFailed(f"only {done:,} writes were done in {FILL_TIMEOUT_S:.0f} s")
            time.sleep(0.02)
            done += tell()["done"]
    return {MEMORY: servers.rss_mib()}


def restart(servers: Servers) -> Mapping[str, float]:
    """Kill a follower and start it; return how long it then takes to be level with the leader."""
    leader = servers.leader()
    through = servers.applied(leader)
    node = (leader + 1) % NODES
    servers.kill(node)
    began = time.perf_counter()
    servers.start(node)
    servers.wait_until_applied(node, through)
    return {RESTART: time.perf_counter() - began}


def put_load(servers: Servers, operation: str, number: int, window_s: float) -> Mapping[str, float]:
    """Keep so many operations under way, and measure for a while."""
    with servers.load(operation, number) as tell:
        time.sleep(SETTLING_S)
        tell()
        used_s = servers.cpu_s()
        time.sleep(window_s)
        told = tell()
        used_s = servers.cpu_s() - used_s
    if not told["done"] or told["failed"]:
        raise ClusterFailed(f"{told['failed']} operations failed, {told['done']} were done")
    found = {rate(operation, number): told["done"] / told["seconds"]}
    if (operation, number) == ("write", 1):
        found[ALONE] = told["p50_ms"] or 0.0
    elif (operation, number) == ("write", 64):
        found[CROWDED] = told["p99_ms"] or 0.0
    elif (operation, number) == ("write", 256):
        found[CPU] = used_s * 1e6 / told["done"]
    return found


def kill_leader(servers: Servers) -> Mapping[str, float]:
    """Kill the leader under load; return the longest time without a write that was done."""
    with servers.load("arrive", ARRIVALS) as tell:
        _longest_pause_until_calm(tell)
        leader = servers.leader()
        tell()
        servers.kill(leader)
        return {PAUSE: _longest_pause_until_calm(tell)}


def _longest_pause_until_calm(tell: Tell) -> float:
    """Wait for a second in which writes were done as they arrived, without a pause."""
    longest_s = 0.0
    deadline = time.monotonic() + RECOVERY_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(1.0)
        told = tell()
        longest_s = max(longest_s, told["pause_s"])
        if told["pause_s"] < 0.1 and told["done"] > 0.9 * ARRIVALS * told["seconds"]:
            return longest_s
    raise ClusterFailed(f"writes did not go on within {RECOVERY_TIMEOUT_S:.0f} s")


def turn(servers: Servers, window_s: float, warm_up_s: float) -> Iterator[Mapping[str, float]]:
    """Measure fresh servers; yield what is found, by row, as soon as it is.

    Args:
        servers: Of one system.
        window_s: How long each load is measured.
        warm_up_s: How long they are loaded before the first that counts.
    """
    yield fill(servers)
    yield restart(servers)
    if warm_up_s:
        put_load(servers, "write", 256, warm_up_s)
    for operation, outstanding in LOADS:
        yield put_load(servers, operation, outstanding, window_s)
    yield kill_leader(servers)


def turn_of_floor(servers: Servers, window_s: float) -> Iterator[Mapping[str, float]]:
    """Do as ``turn`` does, with what survives no fault."""
    fill(servers)
    for operation, outstanding in LOADS:
        yield put_load(servers, operation, outstanding, window_s)


def measure(names: Sequence[str], rounds: int, window_s: float, parent: Path | None) -> Record:
    """Measure systems, and return all that was found.

    One that is not installed has no turn. One that fails loses the rest of its turn only.

    Args:
        names: Of ``SYSTEMS``.
        rounds: How many turns each has.
        window_s: How long each load is measured.
        parent: Where servers keep their data; None for the system's place.
    """
    missing = {name: what for name in names if (what := SYSTEMS[name].missing())}
    installed = [name for name in names if name not in missing]
    record: Record = {
        "date": datetime.now(UTC).date().isoformat(),
        "rounds": rounds,
        "window_s": window_s,
        "machine": description(parent or Path(gettempdir())),
        "versions": {name: SYSTEMS[name].version() for name in installed if name != Floor.name},
        "other_cores": 0.0,
        "failures": {name: [f"not installed: {', '.join(what)}"] for name, what in missing.items()},
        "samples": {name: {} for name in installed},
    }
    began, busy, own = time.monotonic(), busy_s(), own_s()
    for number in range(rounds):
        first = number % max(len(installed), 1)
        for name in installed[first:] + installed[:first]:
            say(f"round {number + 1} of {rounds}, {name}")
            with noted(record, name), children(name, parent) as owned:
                os.sync()  # what the one before has not written yet is no burden of this one
                servers = Servers(SYSTEMS[name](owned.directory), owned)
                if name == Floor.name:
                    findings = turn_of_floor(servers, window_s)
                else:
                    findings = turn(servers, window_s, WARM_UPS_S.get(name, 0.0))
                for found in findings:
                    for row, value in found.items():
                        record["samples"][name].setdefault(row, []).append(round(value, 4))
                        say(f"  {row}: {value:,.4g}")
    others_s = busy_s() - busy - (own_s() - own)
    record["other_cores"] = round(max(0.0, others_s) / (time.monotonic() - began), 2)
    return record


@contextmanager
def noted(record: Record, name: str) -> Iterator[None]:
    """Note in the record what goes wrong with a system, and go on behind it."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - one system's fault must not cost the others' run
        known = isinstance(error, ClusterFailed)
        text = str(error) if known else f"{type(error).__name__}: {error}"
        record["failures"].setdefault(name, []).append(text)
        say(f"  failed: {text}")
