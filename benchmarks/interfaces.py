"""Each kind of call through each interface: ``python -m benchmarks.interfaces``.

One caller makes one call after another to three replicas on loopback. A *watch* is a put and the
arrival of its event, a *lock* is taken and released, and a *task* is submitted and its result
awaited. The gateway is called through its JSON API. The command line starts a process for each
call, except for a watch. Its task is run by ``wc``, and it has no typed commands.

CPU time is that of the caller, and of the command or the gateway. It leaves out the replicas and
workers. To measure a release, put it on ``PYTHONPATH`` and run ``python -P``.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import resource
import signal
import socket
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from itertools import count
from pathlib import Path
from statistics import median
from typing import NamedTuple

import trio

import paxos
from benchmarks.peers.ours import PAXOS
from benchmarks.peers.page import number, table
from benchmarks.support.children import HOST, ClusterFailed
from benchmarks.support.cluster import Cluster, load_average, temporary_cluster
from benchmarks.support.machine import cpu_s
from benchmarks.workers import interfaces as application
from benchmarks.workers.interfaces import Write, length
from paxos import typed

SIZES = {"64 B": 64, "60 kB": 60_000}
"""The sizes of values and arguments. A task's arguments are limited to 64 KiB."""

CALLS = ("put", "get", "watch", "lock", "task", "typed command")
INTERFACES = ("trio", "asyncio", "blocking", "command line", "gateway")

TIMEOUT_S = 30.0
CALLS_MIN, CALLS_MAX = 3, 400
"""The calls in one cell. The maximum keeps the store's history small."""


class Cost(NamedTuple):
    """The median duration of a call and its mean CPU time, in milliseconds."""

    wall_ms: float
    cpu_ms: float


class Stopwatch:
    """The costs that have been measured, by call, size and interface.

    Args:
        seconds: How long to measure each cell.
    """

    def __init__(self, seconds: float) -> None:
        self.costs: dict[tuple[str, str, str], Cost] = {}
        self._seconds = seconds

    def repeat(self, call: str, size: str, interface: str, pid: int = 0) -> Iterator[None]:
        """Time the body of a loop, after one round of warm-up. Include the CPU time of ``pid``."""
        if call == "lock" and size != next(iter(SIZES)):
            return  # a lock has no input
        yield
        durations: list[float] = []
        began, used_s = time.perf_counter(), _cpu_s(pid)
        started = began
        while len(durations) < CALLS_MIN or (
            started - began < self._seconds and len(durations) < CALLS_MAX
        ):
            yield
            durations.append((now := time.perf_counter()) - started)
            started = now
        mean_cpu_s = (_cpu_s(pid) - used_s) / len(durations)
        self.costs[call, size, interface] = Cost(median(durations) * 1e3, mean_cpu_s * 1e3)

    def table(self) -> str:
        """Return a Markdown table of all cells."""
        rows = []
        for call, size in ((call, size) for call in CALLS for size in SIZES):
            costs = [self.costs.get((call, size, each)) for each in INTERFACES]
            if any(costs):
                cells = [" / ".join(map(number, each or ())) for each in costs]
                rows.append([call if call == "lock" else f"{call}, {size}", *cells])
        return table(["median ms / CPU ms", *INTERFACES], rows)


def _cpu_s(pid: int) -> float:
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + ended.ru_utime + ended.ru_stime + (cpu_s(pid) if pid else 0.0)


async def time_async_client(cluster: Cluster, stopwatch: Stopwatch, interface: str) -> None:
    """Measure the client of the running event loop."""
    async with paxos.open_client(cluster.config) as client:
        notes = typed.Client(client, "notes")

        async def watch(text: str) -> None:
            await client.config.put(f"{interface}/watched", text)
            await anext(changes)

        async def lock(_: str) -> None:
            async with client.lock(interface):
                pass

        async def run_task(text: str) -> None:
            await (await client.tasks.submit(length, text)).result(timeout=TIMEOUT_S)

        changes = await client.config.watch(f"{interface}/")
        calls: dict[str, Callable[[str], Awaitable[object]]] = {
            "put": lambda text: client.config.put("key", text),
            "get": lambda _: client.config.get("key"),
            "watch": watch,
            "lock": lock,
            "task": run_task,
            "typed command": lambda text: notes.submit(Write(text)),
        }
        for size, text in _texts():
            for call, function in calls.items():
                for _ in stopwatch.repeat(call, size, interface):
                    await function(text)


def time_blocking_client(cluster: Cluster, stopwatch: Stopwatch) -> None:
    """Measure the blocking client."""
    with paxos.blocking.open_client(cluster.config) as client:
        notes, changes = typed.BlockingClient(client, "notes"), client.config.watch("blocking/")

        def lock(_: str) -> None:
            with client.lock("blocking"):
                pass

        calls: dict[str, Callable[[str], object]] = {
            "put": lambda text: client.config.put("key", text),
            "get": lambda _: client.config.get("key"),
            "watch": lambda text: (client.config.put("blocking/watched", text), next(changes)),
            "lock": lock,
            "task": lambda text: client.tasks.submit(length, text).result(timeout=TIMEOUT_S),
            "typed command": lambda text: notes.submit(Write(text)),
        }
        _time_calls(stopwatch, "blocking", calls)


def time_command_line(cluster: Cluster, stopwatch: Stopwatch) -> None:
    """Measure ``paxos`` commands."""
    task_ids = (f"task-{each}" for each in count())

    def run(*argv: str) -> None:
        subprocess.run([*PAXOS, *argv], stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_S)

    calls: dict[str, Callable[[str], object]] = {
        "put": lambda text: run("config", "put", "key", text),
        "get": lambda _: run("config", "get", "key"),
        "lock": lambda _: run("lock", "cli", "--", "true"),
        "task": lambda text: run("task", "submit", next(task_ids), text, "--kind=wc", "--wait"),
    }
    _time_calls(stopwatch, "command line", calls)
    with paxos.blocking.open_client(cluster.config) as client:
        first = f"--from-revision={client.config.get('key').revision + 1}"
        watcher = cluster.owned.talk([*PAXOS, "config", "watch", "cli/", first, "--json"])

        def watch(text: str) -> None:
            client.config.put("cli/watched", text)
            if not (watcher.stdout and watcher.stdout.readline()):
                raise ClusterFailed(f"the watch ended: {cluster.owned.last_log_lines()}")

        _time_calls(stopwatch, "command line", {"watch": watch}, watcher.pid)
        cluster.owned.end(watcher)


def time_gateway(cluster: Cluster, stopwatch: Stopwatch) -> None:
    """Measure the gateway."""
    port = cluster.ports[-1]
    gateway = cluster.owned.serve("gateway", [*PAXOS, "gateway", "--listen", f"{HOST}:{port}"])
    cluster.owned.wait_for(lambda: socket.create_connection((HOST, port)), "gateway").close()

    def request(connection: HTTPConnection, route: str, **fields: object) -> HTTPResponse:
        connection.request("POST", f"/v3/{route}", json.dumps(fields).encode())
        if (response := connection.getresponse()).status != 200:
            raise ClusterFailed(f"{route}: {response.read().decode()}")
        return response

    def post(route: str, **fields: object) -> dict[str, str]:
        document: dict[str, str] = json.load(request(unary, route, **fields))
        return document

    def put(key: str, text: str) -> None:
        post("kv/put", key=_base64(key), value=_base64(text))

    with (
        closing(HTTPConnection(HOST, port, timeout=TIMEOUT_S)) as unary,
        closing(HTTPConnection(HOST, port, timeout=TIMEOUT_S)) as streaming,
    ):
        events = request(streaming, "watch", create_request={"key": _base64("watched")})
        events.readline()  # the watch has started
        lease = post("lease/grant", TTL=600)["ID"]
        calls: dict[str, Callable[[str], object]] = {
            "put": lambda text: put("key", text),
            "get": lambda _: post("kv/range", key=_base64("key")),
            "watch": lambda text: (put("watched", text), json.loads(events.readline())),
            "lock": lambda _: post(
                "lock/unlock", key=post("lock/lock", name=_base64("gateway"), lease=lease)["key"]
            ),
        }
        _time_calls(stopwatch, "gateway", calls, gateway.pid)


def _time_calls(
    stopwatch: Stopwatch, interface: str, calls: dict[str, Callable[[str], object]], pid: int = 0
) -> None:
    for size, text in _texts():
        for call, function in calls.items():
            for _ in stopwatch.repeat(call, size, interface, pid):
                function(text)


def _texts() -> list[tuple[str, str]]:
    return [(name, "x" * size) for name, size in SIZES.items()]


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def measure(interfaces: list[str], seconds: float, parent: Path | None) -> Stopwatch:
    """Start a cluster and its workers, and measure the given interfaces."""
    stopwatch = Stopwatch(seconds)
    machine = ("--machine", f"notes={application.__name__}:machine")
    with temporary_cluster("interfaces", 3, parent, options=machine) as cluster:
        cluster.serve_all()
        os.environ["PAXOS_CONFIG"] = str(cluster.config)
        cluster.owned.serve("worker", [*PAXOS, "worker", application.__name__])
        cluster.owned.serve("wc", [*PAXOS, "worker", "--name=wc", "--exec=wc", "--handles=wc"])
        runners: dict[str, Callable[[], None]] = {
            "trio": lambda: trio.run(time_async_client, cluster, stopwatch, "trio"),
            "asyncio": lambda: asyncio.run(time_async_client(cluster, stopwatch, "asyncio")),
            "blocking": lambda: time_blocking_client(cluster, stopwatch),
            "command line": lambda: time_command_line(cluster, stopwatch),
            "gateway": lambda: time_gateway(cluster, stopwatch),
        }
        for interface in interfaces:
            runners[interface]()
    return stopwatch


def main() -> None:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.interfaces",
        description="Time each kind of call through each interface.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--only", action="append", choices=INTERFACES, help="repeatable")
    parser.add_argument("--seconds", type=float, default=0.7, help="per cell")
    parser.add_argument("--directory", type=Path, help="where the replicas keep their data")
    options = parser.parse_args()
    try:
        stopwatch = measure(options.only or [*INTERFACES], options.seconds, options.directory)
    except ClusterFailed as failure:
        sys.exit(f"the benchmark failed: {failure}")
    print(stopwatch.table())
    print(f"\nThe library is {Path(paxos.__file__).parent}. The load average is {load_average()}.")


if __name__ == "__main__":
    # An exit unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    main()
