"""Requests per second of a FastAPI service whose uvicorn workers share a replica.

    python -m benchmarks.web_workers

The setups run in turns, each time with fresh servers. The load shares the cores with them.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import secrets
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import paxos
from benchmarks.support.children import HOST, ClusterFailed, children, free_ports
from benchmarks.support.progress import log_progress

CONNECTIONS = 48
SETUPS = {"one worker, not shared": 0, "one worker": 1, "two workers": 2}
METHODS = {"PUT": "writes", "GET": "linearizable reads"}
_REPOSITORY = Path(__file__).parents[1]


def create_app() -> Any:
    """Return the service. Uvicorn calls this in each worker."""
    from fastapi import FastAPI

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with paxos.open_node(shared=os.environ["WORKERS"] != "0") as node:
            app.state.config = node.client.config
            yield

    app = FastAPI(lifespan=lifespan)

    @app.put("/{key}")
    async def write(key: str) -> None:
        await app.state.config.put(key, secrets.token_hex(8))

    @app.get("/pid")
    async def pid() -> int:
        return os.getpid()

    @app.get("/{key}")
    async def read(key: str) -> str:
        return str((await app.state.config.get(key)).value)

    return app


async def _load(ports: Sequence[int], method: str, seconds: float) -> float:
    async def repeat(number: int) -> int:
        reader, writer = await asyncio.open_connection(HOST, ports[number % len(ports)])
        request, count = f"{method} /k{number} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode(), 0
        while not count or time.monotonic() < deadline:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            if not head.startswith(b"HTTP/1.1 200"):
                raise ClusterFailed(head.decode())
            await reader.readexactly(int(head.split(b"content-length: ")[1].split()[0]))
            count += 1
        writer.close()
        return count

    deadline = (start := time.monotonic()) + seconds
    counts = await asyncio.gather(*map(repeat, range(CONNECTIONS)))
    return sum(counts) / (time.monotonic() - start)


def measure(replicas: int, workers: int, seconds: float) -> dict[str, float]:
    """Return the rate of each method. With 0 ``workers``, one process runs the replica alone."""
    ports = free_ports(2 * replicas)
    http_ports, urls = ports[:replicas], [f"tcp://{HOST}:{port}" for port in ports[replicas:]]
    opener, pids = build_opener(ProxyHandler({})), set()

    def all_workers_answer() -> bool | None:
        for port in http_ports:
            with opener.open(f"http://{HOST}:{port}/pid", timeout=30) as response:
                pids.add(response.read())
        return len(pids) == replicas * max(workers, 1) or None

    with children("web-workers", None) as processes:
        servers = [
            processes.serve(
                str(port),
                [
                    *("env", f"PAXOS_DATA={port}", f"PAXOS_URL={url}", f"WORKERS={workers}"),
                    *(f"PAXOS_PEERS={','.join(urls)}", sys.executable, "-m", "uvicorn"),
                    *(f"--app-dir={_REPOSITORY}", "--factory", f"{__spec__.name}:create_app"),
                    *(f"--port={port}", f"--workers={max(workers, 1)}", "--no-access-log"),
                ],
            )
            for port, url in zip(http_ports, urls, strict=True)
        ]
        try:
            processes.wait_for(all_workers_answer, "answer from every worker", 0.01)
            return {method: asyncio.run(_load(http_ports, method, seconds)) for method in METHODS}
        finally:
            for server in servers:  # SIGKILL would leave its workers running
                server.terminate()
            for server in servers:
                server.wait(60)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print the table of medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each load")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--replicas", type=int, nargs="+", default=[1, 3])
    options = parser.parse_args(arguments)
    print(f"| requests/s | {' | '.join(SETUPS)} |\n|---|{'--:|' * len(SETUPS)}")
    for replicas in options.replicas:
        rates = defaultdict(list)
        for _ in range(options.rounds):
            for name, workers in SETUPS.items():
                log_progress(f"replicas: {replicas}, {name}")
                for method, rate in measure(replicas, workers, options.seconds).items():
                    rates[method, name].append(rate)
        for method, label in METHODS.items():
            cells = " | ".join(f"{statistics.median(rates[method, n]):,.0f}" for n in SETUPS)
            print(f"| {label}, {replicas} replica{'s' * (replicas > 1)} | {cells} |")


if __name__ == "__main__":
    main()
