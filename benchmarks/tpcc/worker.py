"""One of three application processes. It has a thread for each client, and may embed a replica.

Usage: ``python -m benchmarks.tpcc.worker WAREHOUSES SHRINK [CLUSTER_FILE NODE]``. Each input line
is a JSON array with the name of a method of ``Application`` and its arguments. Each output line is
the result.
"""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Any

import paxos
from benchmarks.peers.figures import OURS, POSTGRESQL
from benchmarks.tpcc import postgres
from benchmarks.tpcc.company import Transaction
from benchmarks.tpcc.statements import REJECTED, Statements
from benchmarks.tpcc.workload import Workload
from paxos import typed

MACHINE = "tpcc"
STATEMENTS, FUNCTIONS = POSTGRESQL
LOAD_TIMEOUT_S = 60

Run = Callable[[Transaction], Any]


def to_json(value: object) -> str:
    """Encode a result as PostgreSQL's functions do."""
    return json.dumps(value, default=datetime.isoformat)


def call_machine(client: typed.BlockingClient, request: Any) -> Any:
    try:
        return client.read(request) if isinstance(request, typed.Query) else client.submit(request)
    except paxos.CommandFailed as error:
        if not str(error).startswith("not found"):
            raise
        return REJECTED


def call_function(db: Any, request: Transaction) -> Any:
    values = vars(request).copy()
    if "who" in values:
        values["who"] = str(values["who"])
    if "wanted" in values:
        values["wanted"] = json.dumps(values["wanted"]).replace("[", "{").replace("]", "}")
    text = f"select {type(request).__name__}({','.join(['%s'] * len(values))})"
    return db.execute(text, list(values.values())).fetchone()[0]


@contextmanager
def open_postgres(system: str, dsn: str) -> Iterator[Run]:
    from psycopg.errors import DeadlockDetected, NoDataFound

    with postgres.connect(dsn, autocommit=system == FUNCTIONS) as db:
        attempt: Run = partial(call_function, db) if system == FUNCTIONS else Statements(db)

        def run(request: Transaction) -> Any:
            while True:
                try:
                    return attempt(request)
                except NoDataFound:
                    return REJECTED
                except DeadlockDetected:
                    db.rollback()

        yield run


class Application:
    """The requests that the benchmark can make."""

    def __init__(self, workload: Workload, node: Any) -> None:
        self._workload, self._node, self._dsn = workload, node, ""

    def set_dsn(self, dsn: str) -> None:
        """Take PostgreSQL's connection string. A command line would show its password."""
        self._dsn = dsn

    def leads(self) -> bool:
        return bool(self._node and self._node.is_leader)

    def load(self) -> None:
        client = typed.BlockingClient(self._node.client, MACHINE)
        for command in self._workload.loads():
            client.submit(command, timeout=LOAD_TIMEOUT_S)

    def results(self, system: str, seed: int, count: int) -> list[Any]:
        with self._connect(system) as run:
            return list(map(run, islice(self._workload.requests(seed), count)))

    def drive(self, system: str, seeds: list[int], start: float, end: float) -> list[Any]:
        """Run a client for each seed until ``end``, on the monotonic clock that processes share.

        Return each one's latencies from ``start`` on, and all its committed transactions by name.
        """

        def client(seed: int) -> tuple[list[float], Counter[str]]:
            latencies, committed = [], Counter[str]()
            with self._connect(system) as run:
                for request in self._workload.requests(seed):
                    began = time.monotonic()
                    committed[type(request).__name__] += run(request) != REJECTED
                    if (now := time.monotonic()) > end:
                        break
                    if now >= start:
                        latencies.append(now - began)
            return latencies, committed

        with ThreadPoolExecutor(max(len(seeds), 1)) as pool:
            return list(pool.map(client, seeds))

    @contextmanager
    def _connect(self, system: str) -> Iterator[Run]:
        if system == OURS:
            yield partial(call_machine, typed.BlockingClient(self._node.client, MACHINE))
        else:
            with open_postgres(system, self._dsn) as run:
                yield run


def main(warehouses: str, shrink: str, cluster_file: str = "", node_id: str = "") -> None:
    with ExitStack() as stack:
        node = None
        if cluster_file:
            node = stack.enter_context(paxos.blocking.open_node(cluster_file, int(node_id)))
        application = Application(Workload(int(warehouses), int(shrink)), node)
        for line in sys.stdin:
            method, *arguments = json.loads(line)
            print(to_json(getattr(application, method)(*arguments)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
