"""A soak test: at a constant state, memory, snapshot size and disk use must level off.

``python -m benchmarks.soak [--minutes 60] [--json FILE]``. Three nodes start from a peer list, with
mutual TLS, ACLs and default limits. A light load uses the configuration store, watches, recipes, a
typed state machine, tasks, a schedule, a worker, an edge, the etcd gateway and the metrics. Most of
its clients are short-lived, and some of them crash. Afterwards, the idle cluster is measured.

Memory and disk use rise until a snapshot compacts the log, so the run compares peaks. The exit
status is 1 if a peak of the last quarter exceeds that of the third by more than ``GROWTH_MAX``. The
first three quarters fill the larger buffers. A short run needs more ``--rounds-per-s``.
"""

from __future__ import annotations

import argparse
import math
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

import paxos
from benchmarks.peers.ours import PAXOS, run_paxos
from benchmarks.support.children import HOST, Children, ClusterFailed, children, free_ports
from benchmarks.support.cluster import write_results
from benchmarks.support.machine import cpu_s, description, own_s, rss_mib, written_bytes
from benchmarks.support.progress import log_progress
from benchmarks.workers import soak as soak_load
from paxos.cli.output import print_table
from paxos.tasks import Schedule
from statemachines.task_log.client import TaskLogClient

NODES = ("a", "b", "c")
QUARTERS = 4
GROWTH_MAX = 1.03
SEGMENT_MIB = 16
"""The log is allocated in segments, so its peaks may also differ by one of them."""
FINISHED_TASKS_KEPT = 200
"""The default of 100,000 would take a day to reach, and the state would grow until then."""
ROUNDS_PER_PROCESS = 60
"""A command line client and a crashing client start once in this many rounds."""
SETTLING_S = 30.0
"""The time between the load and the idle measurement, in which leases expire."""
MIB = 2**20
IN_THIS_TREE = ("env", f"PYTHONPATH={Path(__file__).parents[1]}")
"""A command prefix with which a child process can import ``benchmarks``."""


@dataclass(frozen=True, slots=True)
class Series:
    """The peak of one quantity on one node in each quarter of the run, in MiB."""

    node: str
    quantity: str
    peaks: list[float]

    @property
    def levels_off(self) -> bool:
        """Whether the last peak is within ``GROWTH_MAX`` of the one before it."""
        slack = SEGMENT_MIB if self.quantity == "disk" else 0
        return 0 < self.peaks[-1] <= GROWTH_MAX * self.peaks[-2] + slack


@dataclass(frozen=True, slots=True)
class IdleCost:
    """What one node uses without clients. Writes are counted in whole page cache folios."""

    node: str
    role: str
    cpu_percent: float
    written_kib_per_minute: float


@dataclass(frozen=True, slots=True)
class Soak:
    """The result of a run. ``cores`` is the CPU use of all processes under load."""

    minutes: float
    rounds: int
    slots: int
    cores: float
    series: list[Series]
    idle_s: float
    idle: list[IdleCost]


class Deployment:
    """The nodes, and the processes that serve the load."""

    def __init__(self, owned: Children) -> None:
        self.owned = owned
        *ports, edge_port, self.gateway_port = free_ports(2 * len(NODES) + 2)
        self.urls = [f"tls://{HOST}:{port}" for port in ports[: len(NODES)]]
        self.peers = ",".join(self.urls)
        self.http_ports = ports[len(NODES) :]
        self.edge_url = f"tcp://{HOST}:{edge_port}"
        self.admin = str(owned.directory / "ca/tls/administrator-admin.pem")
        self.shop = str(owned.directory / "ca/tls/client-shop.pem")
        self.pids: dict[str, int] = {}
        self.services: list[subprocess.Popen[str]] = []

    def start_nodes(self) -> None:
        """Create the certificates, form the cluster and enable ACLs."""
        directory = self.owned.directory
        run_paxos(directory, "cert", "init", "--shared", "ca")
        for role, name in (("client", "shop"), ("gateway", "gateway")):
            run_paxos(directory, "cert", "issue", role, name, "ca", "--shared", "ca")
        for name, url, port in zip(NODES, self.urls, self.http_ports, strict=True):
            command = self._command(
                "ca/tls/node-any.pem",
                *("serve", "--data", name, "--url", url, "--http", f"{HOST}:{port}"),
                *("--machine", "shelf=benchmarks.workers.soak:shelf_machine"),
            )
            self.pids[name] = self.owned.serve(name, command).pid
        for grant in (("admin", "administer"), ("gateway", "impersonate", "everyone")):
            self.run(self._command(self.admin, "access", "grant", *grant, "--timeout", "60"))

    def start_services(self) -> None:
        """Start the worker, the edge and the gateway, and wait until they are ready."""
        edge = ("--upstream", self.peers, "--scope", "site/", "--data", "edge")
        commands = {
            "worker": self._command(self.shop, "worker", "benchmarks.workers.soak"),
            "edge": self._command(self.shop, "edge", *edge, "--listen", self.edge_url),
            "gateway": self._command(
                "ca/tls/gateway-gateway.pem", "gateway", "--listen", f"{HOST}:{self.gateway_port}"
            ),
        }
        self.services = [self.owned.serve(name, command) for name, command in commands.items()]
        for name, word in (("worker", "registered"), ("edge", "ready"), ("gateway", "ready")):
            log = self.owned.directory / f"{name}.log"
            self.owned.wait_for(lambda log=log, word=word: word in log.read_text() or None, name)

    def run_round(self, client: paxos.blocking.Client, number: int) -> None:
        """Use every feature, the costly ones only in some rounds."""
        soak_load.use_store(client, number)
        soak_load.use_short_lived_clients(self.urls, self.shop, number)
        soak_load.use_tasks(client, number)
        if number % 4 == 0:
            soak_load.use_recipes(client, number)
        elif number % 4 == 1:
            soak_load.use_edge(self.edge_url, number)
        elif number % 4 == 2:
            soak_load.use_gateway(self.gateway_port, self.shop, number)
        else:
            soak_load.scrape(self.http_ports[number % len(NODES)])
        if number % ROUNDS_PER_PROCESS == 0:
            self.run(self._command(self.shop, "config", "put", "site/cli", str(number)))
            crash = (sys.executable, "-m", "benchmarks.workers.soak", self.peers, self.shop)
            self.run([*IN_THIS_TREE, *crash])

    def sample(self, node: str) -> dict[str, float]:
        """Return a node's peak memory and its current sizes, in MiB."""
        sizes = {}
        for path in (self.owned.directory / node).rglob("*"):
            with suppress(FileNotFoundError):  # compaction has just deleted it
                sizes[path] = path.stat().st_size
        newest = max((path for path in sizes if path.suffix == ".snap"), default=None)
        return {
            "memory": rss_mib(self.pids[node], peak=True),  # a sample would miss most snapshots
            "snapshot": 0 if newest is None else sizes[newest] / MIB,
            "disk": sum(sizes.values()) / MIB,
        }

    def run(self, command: Sequence[str]) -> None:
        """Run a command to its end."""
        ended = subprocess.run(
            command, cwd=self.owned.directory, capture_output=True, text=True, check=False
        )
        if ended.returncode:
            raise ClusterFailed(f"{' '.join(command)} failed: {ended.stderr}")

    def _command(self, bundle: str, *words: str) -> list[str]:
        variables = (f"PAXOS_PEERS={self.peers}", f"PAXOS_TLS_CERT={bundle}")
        return [*IN_THIS_TREE, *variables, *PAXOS, *words]


def run_load(
    deployment: Deployment, duration_s: float, rounds_per_s: float
) -> tuple[int, list[Series]]:
    """Run the load, and sample the nodes after each round. Return the rounds and the peaks."""
    peaks: dict[tuple[str, str], list[float]] = {}
    rounds, start, reported_minute = 0, time.monotonic(), 0
    with paxos.blocking.open_client(
        deployment.urls, tls_cert=deployment.shop, timeout=soak_load.TIMEOUT_S
    ) as client:
        client.tasks.schedule(Schedule("often", every=5), soak_load.double, 1)
        while (elapsed_s := time.monotonic() - start) < duration_s:
            deployment.run_round(client, rounds)
            rounds += 1
            quarter = int(QUARTERS * elapsed_s / duration_s)
            samples = {node: deployment.sample(node) for node in NODES}
            for node, sample in samples.items():
                for quantity, size in sample.items():
                    found = peaks.setdefault((node, quantity), [0.0] * QUARTERS)
                    found[quarter] = max(found[quarter], round(size, 2))
            if (minute := int(elapsed_s // 60)) > reported_minute:
                reported_minute = minute
                sizes = (" ".join(f"{size:.1f}" for size in s.values()) for s in samples.values())
                log_progress(f"minute {minute}: memory, snapshot, disk: {' | '.join(sizes)}")
            time.sleep(max(0.0, start + rounds / rounds_per_s - time.monotonic()))
        client.tasks.unschedule("often")
    return rounds, [Series(node, quantity, found) for (node, quantity), found in peaks.items()]


def measure(minutes: float, rounds_per_s: float, idle_s: float, parent: Path | None) -> Soak:
    """Run the load, and then measure the idle cluster."""
    with children("soak", parent) as owned:
        deployment = Deployment(owned)
        deployment.start_nodes()
        deployment.start_services()

        async def limit_finished_tasks() -> None:
            async with paxos.open_client(deployment.urls, tls_cert=deployment.admin) as client:
                await TaskLogClient(client).retain(FINISHED_TASKS_KEPT)

        def total_cpu_s() -> float:
            return own_s() + sum(map(cpu_s, owned.pids))

        trio.run(limit_finished_tasks)
        before_s = total_cpu_s()
        rounds, series = run_load(deployment, 60 * minutes, rounds_per_s)
        cores = (total_cpu_s() - before_s) / (60 * minutes)

        for service in deployment.services:
            owned.end(service)
        time.sleep(SETTLING_S)
        before = {node: (cpu_s(pid), written_bytes(pid)) for node, pid in deployment.pids.items()}
        time.sleep(idle_s)
        after = {node: (cpu_s(pid), written_bytes(pid)) for node, pid in deployment.pids.items()}
        with paxos.blocking.open_client(deployment.urls, tls_cert=deployment.admin) as client:
            statuses, slots = client.status(), client.read_barrier()
    idle = [
        IdleCost(
            node,
            statuses[url]["role"],
            round(100 * (after[node][0] - before[node][0]) / idle_s, 2),
            round((after[node][1] - before[node][1]) / 1024 * 60 / idle_s, 1),
        )
        for node, url in zip(NODES, deployment.urls, strict=True)
    ]
    return Soak(minutes, rounds, slots, round(cores, 2), series, idle_s, idle)


def report(result: Soak) -> None:
    """Print the result as two tables."""
    print_table(
        ["node", "peak MiB", *(f"quarter {n + 1}" for n in range(QUARTERS)), "levels off"],
        [
            [s.node, s.quantity, *(f"{p:.1f}" for p in s.peaks), "yes" if s.levels_off else "NO"]
            for s in result.series
        ],
    )
    print(f"{result.rounds:,} rounds and {result.slots:,} slots, on {result.cores} cores\n")
    print_table(
        ["idle node", "role", "% of a core", "KiB written per minute"],
        [[c.node, c.role, str(c.cpu_percent), str(c.written_kib_per_minute)] for c in result.idle],
    )


def _positive(text: str) -> float:
    if not 0 < (number := float(text)) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return number


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.soak", description=__doc__)
    parser.add_argument("--minutes", type=_positive, default=60, help="duration of the load")
    parser.add_argument("--rounds-per-s", type=_positive, default=1.5, help="rate of the load")
    parser.add_argument("--idle-s", type=_positive, default=180, help="duration of the idle part")
    parser.add_argument("--directory", type=Path, help="where to put the data, on a real disk")
    parser.add_argument("--json", type=Path, help="also write the result to this file")
    options = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the children are ended
    result = measure(options.minutes, options.rounds_per_s, options.idle_s, options.directory)
    report(result)
    if options.json:
        where = options.directory or Path(tempfile.gettempdir())
        write_results(options.json, description(where), result)
    return 0 if all(each.levels_off for each in result.series) else 1


if __name__ == "__main__":
    sys.exit(main())
