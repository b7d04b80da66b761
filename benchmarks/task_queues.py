"""The task queue compared with RQ and Celery: ``python -m benchmarks.task_queues``.

Each system has four workers that run one task at a time, and stores every result. One blocking
producer submits tasks one by one, and then in batches. Redis is a single server with an fsync per
write.

In the multi-tenant load, a tenant's tasks must run one at a time. Eight tenants each submit a
backlog, and a small tenant then submits single tasks. ``--tenants`` runs only this load.
"""

from __future__ import annotations

import argparse
import gc
import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module, util
from itertools import batched
from pathlib import Path
from statistics import median
from tempfile import NamedTemporaryFile
from typing import Any, NamedTuple

from benchmarks.peers import task_app
from benchmarks.support.children import HOST, children, free_ports
from benchmarks.support.cluster import load_average, temporary_cluster
from benchmarks.support.machine import cpu_s
from paxos import blocking
from paxos.cli.watchdog import process_table

WORKERS = 4
LONG_S, SHORT_S = 1.0, 0.05
WAIT_S = 60
TENANTS, TENANT_TASK_S = 8, 0.02

CELERY_PREFETCH = 32  # as many as our workers claim ahead

Call = tuple[str, float, float]
Submit = Callable[[Iterable[Call]], object]
SubmitForTenant = Callable[[str, Iterable[Call]], object]


class System(NamedTuple):
    """How to submit tasks, and the process IDs of the servers, then of the workers."""

    submit: Submit
    submit_batch: Submit
    pids: list[int]
    submit_for_tenant: SubmitForTenant | None = None


def singly(submit: Callable[..., object]) -> Submit:
    def submit_each(calls: Iterable[Call]) -> None:
        for call in calls:
            submit(*call)

    return submit_each


@contextmanager
def multipaxos(replicas: int, options: Sequence[str], parent: Path | None) -> Iterator[System]:
    with temporary_cluster("tasks", replicas, parent) as cluster:
        for node in range(1, replicas + 1):
            cluster.serve(node)
        cluster.wait_for_leader()
        urls = [f"tcp://{HOST}:{port}" for port in cluster.ports[:replicas]]
        worker = [sys.executable, "-m", "paxos.cli", "worker", task_app.__name__, *options]
        for number in range(WORKERS):
            cluster.owned.serve(f"w{number}", [*worker, "--endpoints", ",".join(urls)])
        with blocking.open_client(urls, timeout=WAIT_S) as client:
            work = task_app.replicated_work
            yield System(
                singly(partial(client.tasks.submit, work)),
                lambda calls: client.tasks.submit_many(work.call(*each) for each in calls),
                cluster.owned.pids,
                lambda tenant, calls: client.tasks.submit_many(
                    work.options(group=tenant).call(*each) for each in calls
                ),
            )


@contextmanager
def redis_server(parent: Path | None) -> Iterator[tuple[Any, str, Any]]:
    redis: Any = import_module("redis")
    [port] = free_ports(1)
    with children("redis", parent) as owned:
        durable = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        owned.serve("redis", ["redis-server", "--bind", HOST, "--port", str(port), *durable])
        connection = redis.Redis(HOST, port)

        def ping() -> bool | None:
            try:
                return bool(connection.ping())
            except redis.ConnectionError:
                return None

        owned.wait_for(ping, "response from Redis")
        yield owned, f"redis://{HOST}:{port}", connection


@contextmanager
def rq(parent: Path | None) -> Iterator[System]:
    with redis_server(parent) as (owned, url, connection):
        worker = [sys.executable, "-m", "rq.cli", "worker", "--quiet", "--url", url]
        for number in range(WORKERS):  # RQ's default worker forks for each task, which is slower
            owned.serve(f"w{number}", [*worker, "--worker-class", "rq.SimpleWorker"])
        queue = import_module("rq").Queue(connection=connection)
        yield System(
            singly(partial(queue.enqueue, task_app.work)),
            lambda calls: queue.enqueue_many([queue.prepare_data(task_app.work, c) for c in calls]),
            owned.pids,
        )


@contextmanager
def celery(prefetch: int, parent: Path | None) -> Iterator[System]:
    with redis_server(parent) as (owned, url, _), task_app.celery_app(url) as app:
        worker = [sys.executable, "-m", task_app.__name__, url, str(prefetch), "--pool", "solo"]
        for number in range(WORKERS):
            quiet = ["--without-mingle", "--without-gossip"]
            owned.serve(f"w{number}", [*worker, *quiet, "--hostname", f"w{number}"])
        work, group = app.tasks["work"], import_module("celery").group
        locked = app.tasks["tenant_work"]
        yield System(
            singly(work.delay),
            lambda calls: group(work.s(*c) for c in calls)(),
            owned.pids,
            lambda tenant, calls: group(locked.s(tenant, *c) for c in calls)(),
        )
        gc.collect()  # result objects unsubscribe when they are freed, which needs the server


def run(submit: Submit, durations: Sequence[float]) -> tuple[float, float]:
    """Run tasks. Return the total time, and the longest time from submission to start."""
    with NamedTemporaryFile() as file:
        began, lines = time.monotonic(), b""
        submit((file.name, time.monotonic(), seconds) for seconds in durations)
        while lines.count(b"\n") < len(durations):
            if time.monotonic() > began + WAIT_S:
                raise TimeoutError(f"the tasks did not finish within {WAIT_S} s")
            time.sleep(0.03)
            lines += file.read()
    rows = [tuple(map(float, line.split())) for line in lines.splitlines()]
    return max(row[2] for row in rows) - began, max(row[1] - row[0] for row in rows)


def cpu_times(pids: list[int]) -> tuple[float, ...]:
    """Return the CPU seconds of the servers, the workers and the producer."""
    table = process_table()

    def with_descendants(pid: int) -> float:
        children = (each for each, (parent, _, _) in table.items() if parent == pid)
        return cpu_s(pid) + sum(map(with_descendants, children))

    used = [*map(cpu_s, pids[:-WORKERS]), *map(with_descendants, pids[-WORKERS:])]
    return sum(used[:-WORKERS]), sum(used[-WORKERS:]), time.process_time()


def wait_for_workers(submit: Submit) -> None:
    """Return once as many tasks run side by side as there are workers."""
    if not any(run(submit, [0.5] * WORKERS)[1] < 0.4 for _ in range(30)):
        raise TimeoutError("not all workers started")


def measure_tenants(submit: SubmitForTenant, scale: float) -> str:
    """Return the rate of the large tenants' tasks, and the small tenant's waits meanwhile."""
    backlog, waits = round(250 * scale), []

    def submit_all(calls: Iterable[Call]) -> None:
        for number, batch in enumerate(batched(calls, backlog, strict=True)):
            submit(f"large-{number}", batch)
        probe_until = time.monotonic() + TENANTS * backlog * TENANT_TASK_S / WORKERS / 2
        while not waits or time.monotonic() < probe_until:  # half of the shortest possible run
            waits.append(1000 * run(partial(submit, "small"), [TENANT_TASK_S])[1])

    rate = TENANTS * backlog / run(submit_all, [TENANT_TASK_S] * (TENANTS * backlog))[0]
    return f"{rate:,.0f} | {median(waits):,.0f} | {max(waits):,.0f}"


def measure(system: System, scale: float) -> str:
    """Return one system's cells of the table."""
    submit, submit_batch, pids, _ = system
    count = round(2000 * scale)
    before = cpu_times(pids)
    rate = count / run(submit, [0.0] * count)[0]
    used = zip(before, cpu_times(pids), strict=True)
    cpu = " + ".join(f"{1000 * (end - start) / count:.1f}" for start, end in used)
    batch_rate = count / run(submit_batch, [0.0] * count)[0]
    starts = sorted(1000 * run(submit, [0.0])[1] for _ in range(round(200 * scale)))
    mix = [LONG_S, *[SHORT_S] * 19] * round(20 * scale)
    total, ideal = run(submit, mix)[0], sum(mix) / WORKERS
    p95 = starts[len(starts) * 95 // 100]
    latency = f"{median(starts):.1f} | {p95:.1f}"
    return f"{rate:,.0f} | {batch_rate:,.0f} | {cpu} | {latency} | {total / ideal:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run a fifth of the tasks")
    parser.add_argument("--tenants", action="store_true", help="run only the multi-tenant load")
    parser.add_argument("--directory", type=Path, help="parent directory for data")
    options = parser.parse_args()
    if not (shutil.which("redis-server") and util.find_spec("rq") and util.find_spec("celery")):
        parser.error("install the other systems: apt install redis-server; pip install rq celery")
    systems = {
        "multipaxos, 3 replicas": partial(multipaxos, 3, []),
        "multipaxos, 3 replicas, `--processes`": partial(multipaxos, 3, ["--processes", "1"]),
        "multipaxos, 1 replica": partial(multipaxos, 1, []),
        "RQ, 1 Redis": partial(rq),
        "Celery, 1 Redis": partial(celery, 1),
        f"Celery, 1 Redis, prefetch {CELERY_PREFETCH}": partial(celery, CELERY_PREFETCH),
    }
    scale, tenant_rows = 0.2 if options.quick else 1, []
    if not options.tenants:
        print(
            "| system | tasks/s | batched | CPU per task, ms | start, ms | p95 ms | mix / ideal |"
        )
        print("|---|---|---|---|---|---|---|")
    for name, start in systems.items():
        with start(options.directory) as system:
            wait_for_workers(system.submit)
            if not options.tenants:
                print(f"| {name} | {measure(system, scale)} |", flush=True)
            if system.submit_for_tenant is not None:
                cells = measure_tenants(system.submit_for_tenant, scale)
                tenant_rows.append(f"| {name} | {cells} |")
    print("\n| system | tasks/s with tenants | small tenant's wait, ms | longest, ms |")
    print("|---|---|---|---|", *tenant_rows, sep="\n")
    print(f"\nload average at the end: {load_average()}")


if __name__ == "__main__":
    main()
