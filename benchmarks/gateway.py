"""etcd's Go client against the gateway and against etcd: ``python -m benchmarks.gateway``.

The two systems run in turns, each time with new servers. Both get the closed loop of
``benchmarks.peers``, without TLS. CPU per call is the user and system time of the servers,
including their background work. Ours is the gateway's time plus that of the three replicas.
"""

from __future__ import annotations

import argparse
import os
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from benchmarks.peers import go_load
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.ours import PAXOS, Ours
from benchmarks.peers.run import SETTLING_S
from benchmarks.peers.servers import NODES, Servers, cores, running_on
from benchmarks.support.children import HOST, ClusterFailed, children
from benchmarks.support.machine import busy_s, cpu_s, description, own_s
from benchmarks.support.progress import log_progress
from paxos.testing.processes import free_base_port

LOADS = (("write", 64), ("write", 1), ("read", 64), ("read", 1))
"""Operations and requests in flight. The first load creates the keys that the reads find."""

CALLS = {"write": "put", "read": "get"}

RATE = "calls/s"
MEDIAN = "median, ms"
TAIL = "p99, ms"
CPU = "CPU per call, µs"
GATEWAY_CPU = "CPU of the gateway"
SERVER_CPU = "CPU of the three servers"

Figures = dict[str, float]
Samples = dict[tuple[str, int], list[Figures]]
"""The figures of each round, by load."""

System = tuple[Servers, Callable[[], float]]
"""Running servers, and a function that returns the CPU seconds of their gateway."""


class BehindGateway:
    """Three replicas that the load reaches through one gateway."""

    def __init__(self, directory: Path) -> None:
        replicas = Ours(directory)
        self.serve, self.leads, self.applied = replicas.serve, replicas.leads, replicas.applied
        self.port = 0
        """The gateway's port, which is chosen once the replicas have bound theirs."""

    @property
    def endpoints(self) -> Sequence[str]:
        """The gateway's address, whichever node leads."""
        return [f"{HOST}:{self.port}"] * NODES

    def load(self) -> Sequence[str]:
        """Return the program that also loads etcd."""
        return [go_load.program("etcd")]


@contextmanager
def run_gateway(parent: Path | None) -> Iterator[System]:
    """Run three replicas and a gateway."""
    with children("gateway", parent) as owned:
        store = BehindGateway(owned.directory)
        servers = Servers(store, owned)
        store.port = free_base_port(1)
        options = ("--config", "cluster/cluster.toml", "--listen", store.endpoints[0])
        with running_on(cores()[0]):
            gateway = owned.serve("gateway", [*PAXOS, "gateway", *options])
        owned.wait_for(lambda: socket.create_connection((HOST, store.port)), "gateway").close()
        yield servers, lambda: cpu_s(gateway.pid)


@contextmanager
def run_etcd(parent: Path | None) -> Iterator[System]:
    """Run three etcd servers."""
    with children("etcd", parent) as owned:
        yield Servers(Etcd(owned.directory), owned), lambda: 0.0


def measure(system: System, operation: str, in_flight: int, window_s: float) -> Figures:
    """Run one load for ``window_s`` seconds after its warm-up."""
    servers, gateway_cpu_s = system
    with servers.load(operation, in_flight) as report:
        time.sleep(SETTLING_S)
        report()
        servers_s, gateway_s = servers.cpu_s(), gateway_cpu_s()
        time.sleep(window_s)
        result = report()
        servers_s, gateway_s = servers.cpu_s() - servers_s, gateway_cpu_s() - gateway_s
    done = result["done"]
    if result["failed"] or not done:
        raise ClusterFailed(f"{result['failed']} calls failed, and {done} succeeded")
    return {
        RATE: done / result["seconds"],
        MEDIAN: result["p50_ms"] or 0.0,
        TAIL: result["p99_ms"] or 0.0,
        CPU: (servers_s + gateway_s) * 1e6 / done,
        GATEWAY_CPU: gateway_s * 1e6 / done,
        SERVER_CPU: servers_s * 1e6 / done,
    }


def compare(rounds: int, window_s: float, parent: Path | None) -> tuple[Samples, Samples]:
    """Return the samples of the gateway and of etcd. The first turn alternates between them."""
    ours: Samples = {}
    theirs: Samples = {}
    turns = [("gateway", run_gateway, ours), ("etcd", run_etcd, theirs)]
    for number in range(rounds):
        for name, run, samples in turns:
            os.sync()  # the previous turn's unwritten data must not slow this one down
            with run(parent) as system:
                for load in LOADS:
                    figures = measure(system, *load, window_s)
                    samples.setdefault(load, []).append(figures)
                    log_progress(
                        f"round {number + 1}, {name}, {_title(load)}: {figures[RATE]:,.0f}/s"
                    )
        turns.reverse()
    return ours, theirs


def table(ours: Samples, theirs: Samples) -> str:
    """Return a Markdown table of the medians over all rounds."""
    rows = ["| load | figure | gateway | etcd | ratio |", "|---|---|--:|--:|--:|"]
    for load in sorted(ours, key=lambda load: (load[0] == "read", load[1])):
        gateway, etcd = _medians(ours[load]), _medians(theirs[load])
        for name in (RATE, MEDIAN, TAIL, CPU):
            digits = 2 if name in (MEDIAN, TAIL) else 0
            cells = [f"{each[name]:,.{digits}f}" for each in (gateway, etcd)]
            if name == CPU:
                cells[0] = f"{gateway[GATEWAY_CPU]:,.0f} + {gateway[SERVER_CPU]:,.0f}"
            ratio = f"{gateway[name] / etcd[name]:.2f}" if etcd[name] else "not measured"
            title = _title(load) if name == RATE else ""
            rows.append(f"| {' | '.join((title, name, *cells, ratio))} |")
    return "\n".join(rows)


def _medians(rounds: Sequence[Mapping[str, float]]) -> Figures:
    return {name: median(each[name] for each in rounds) for name in rounds[0]}


def _title(load: tuple[str, int]) -> str:
    return f"{CALLS[load[0]]}, {load[1]} in flight"


def main() -> None:
    """Run the comparison and print its table."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gateway",
        description="Compare a gateway and three replicas with three etcd servers, on loopback.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=5, help="figures are medians of the rounds")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each load")
    parser.add_argument("--directory", type=Path, help="where the servers keep their data")
    options = parser.parse_args()
    if options.rounds < 1 or not options.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    if missing := Etcd.missing():
        parser.error(f"not installed: {' '.join(missing)}; see benchmarks/README.md")
    go_load.program("etcd")
    began, busy, own = time.monotonic(), busy_s(), own_s()
    try:
        ours, theirs = compare(options.rounds, options.seconds, options.directory)
    except ClusterFailed as failure:
        sys.exit(f"the benchmark failed: {failure}")
    other_cores = max(0.0, busy_s() - busy - (own_s() - own)) / (time.monotonic() - began)
    machine = description(options.directory or Path(tempfile.gettempdir()))
    print(table(ours, theirs))
    print(
        f"\nMedians of {options.rounds} rounds of {options.seconds:g} s, with etcd {Etcd.version()}"
        f" and Python {machine['python']}, on {machine['cores']} cores ({machine['processor']})"
        f" and {machine['file_system']}. Other processes used {other_cores:.2f} cores."
    )


if __name__ == "__main__":
    # An exit unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    main()
