"""A running system with its three application processes: its load, and checks of its results."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count, islice
from pathlib import Path
from typing import Any

import paxos
from benchmarks.peers.rounds import Results
from benchmarks.support.children import Children, ClusterFailed, children, free_ports
from benchmarks.support.machine import cpu_with_children_s
from benchmarks.tpcc import company, postgres
from benchmarks.tpcc.schema import Tables, find_violations, open_sqlite, tables_of, tables_of_state
from benchmarks.tpcc.statements import REJECTED, Statements
from benchmarks.tpcc.worker import MACHINE, to_json
from benchmarks.tpcc.workload import Workload
from paxos import cluster

NODES = (1, 2, 3)
WARM_UP_S = 1.0
COMPARED_TRANSACTIONS = 200

Worker = subprocess.Popen[str]


class Deployment:
    """Starts the application processes, and counts what they have committed.

    Args:
        owned: The system's processes. All of them count toward its CPU time.
        workload: The input.
        arguments: The last arguments of each application process.

    Attributes:
        workers: The application processes.
        initial_rows: What the system must hold before the first transaction.
    """

    def __init__(
        self, owned: Children, workload: Workload, arguments: Sequence[Sequence[str]]
    ) -> None:
        self._owned, self._workload = owned, workload
        size = str(workload.warehouses), str(workload.shrink)
        command = [sys.executable, "-m", "benchmarks.tpcc.worker", *size]
        self.workers = [owned.talk([*command, *each]) for each in arguments]
        self.initial_rows: Tables = tables_of(workload.rows())
        self._committed = Counter[str]()
        self._seeds = count()

    def ask(self, worker: Worker, *request: object) -> Any:
        """Call a method of ``worker.Application``, and return its result."""
        self._send(worker, *request)
        return self._receive(worker)

    def _send(self, worker: Worker, *request: object) -> None:
        with suppress(BrokenPipeError):  # ``_receive`` reports why it has exited
            print(json.dumps(request), file=worker.stdin, flush=True)

    def _receive(self, worker: Worker) -> Any:
        assert worker.stdout is not None
        if not (line := worker.stdout.readline()):
            raise ClusterFailed(f"an application process exited: {self._owned.last_log_lines()}")
        return json.loads(line)

    def compare_with_sqlite(self, *systems: str) -> None:
        """Run the first transactions in each way, and raise ``ClusterFailed`` at a wrong result."""
        db = open_sqlite(self.initial_rows)
        expect = Statements(db)
        for system, seed in zip(systems, self._seeds, strict=False):
            results = self.ask(self.workers[0], "results", system, seed, COMPARED_TRANSACTIONS)
            requests = islice(self._workload.requests(seed), COMPARED_TRANSACTIONS)
            for request, result in zip(requests, results, strict=True):
                if to_json(result) != (expected := to_json(expect(request))):
                    raise ClusterFailed(f"{system} returned {result} for {request}, not {expected}")
                self._committed[type(request).__name__] += result != REJECTED
        db.close()

    def measure(self, system: str, clients: int, seconds: float) -> Results:
        """Run a closed loop after a warm-up. The first client is in the leader's process."""
        workers = sorted(self.workers, key=lambda each: not self.ask(each, "leads"))
        seeds = list(islice(self._seeds, clients))
        start = time.monotonic() + min(WARM_UP_S, seconds)
        for n, worker in enumerate(workers):
            self._send(worker, "drive", system, seeds[n :: len(workers)], start, start + seconds)
        used_s = -self._cpu_s_at(start) + self._cpu_s_at(start + seconds)
        latencies = []
        for worker in workers:
            for own_latencies, committed in self._receive(worker):
                latencies += own_latencies
                self._committed.update(committed)
        if not latencies:
            raise ClusterFailed(f"no transaction has ended within {seconds:g} s")
        latencies.sort()
        figures = {
            "transactions/s": len(latencies) / seconds,
            "p50 ms": latencies[len(latencies) // 2] * 1e3,
            "p99 ms": latencies[len(latencies) * 99 // 100] * 1e3,
            "CPU ms per transaction": used_s / len(latencies) * 1e3,
        }
        load = "1 client" if clients == 1 else f"{clients} clients"
        return {f"{name}, {load}": value for name, value in figures.items()}

    def _cpu_s_at(self, when: float) -> float:
        """Wait, and return the CPU time so far."""
        time.sleep(max(0.0, when - time.monotonic()))
        return cpu_with_children_s(self._owned.pids)

    def check(self, db: Any) -> None:
        """Raise ``ClusterFailed`` unless the final rows are consistent and complete."""
        if violations := find_violations(db):
            raise ClusterFailed(f"the consistency conditions {violations} do not hold")
        for table, transaction in (("orders", "NewOrder"), ("history", "Payment")):
            (found,) = db.execute(f"select count(*) from {table}").fetchone()
            if found != (expected := len(self.initial_rows[table]) + self._committed[transaction]):
                raise ClusterFailed(f"{table} has {found} rows, but {expected} were acknowledged")


@contextmanager
def deploy_replicas(workload: Workload, parent: Path | None) -> Iterator[Deployment]:
    """Run three embedded replicas with the initial rows, and check their state at the end."""
    with children("tpcc", parent) as owned:
        made = cluster.bootstrap_cluster(
            owned.directory / "cluster",
            replicas=len(NODES),
            machines={MACHINE: "benchmarks.tpcc.company:machine"},
            base_port=free_ports(len(NODES))[0],
        )
        deployment = Deployment(owned, workload, [(str(made.path), str(n)) for n in NODES])
        workers = deployment.workers
        leader = owned.wait_for(
            lambda: next((each for each in workers if deployment.ask(each, "leads")), None),
            "leader",
        )
        deployment.ask(leader, "load")
        yield deployment
        urls = ",".join(each.url for each in made.nodes)
        state = paxos.open_history(urls, machines={MACHINE: company.machine}).state(MACHINE)
        db = open_sqlite(tables_of_state(state))
        deployment.check(db)
        db.close()


@contextmanager
def deploy_postgres(
    workload: Workload, parent: Path | None, programs: Path
) -> Iterator[tuple[Deployment, str]]:
    """Do the same for PostgreSQL. Also yield its version."""
    with (
        children("tpcc-postgres", parent) as owned,
        postgres.run_servers(owned, programs) as dsn,
        postgres.connect(dsn) as db,
    ):
        deployment = Deployment(owned, workload, [()] * len(NODES))
        postgres.load(db, deployment.initial_rows)
        for worker in deployment.workers:
            deployment.ask(worker, "set_dsn", dsn)
        yield deployment, db.info.parameter_status("server_version").split()[0]
        db.execute("analyze")
        deployment.check(db)
