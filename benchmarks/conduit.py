"""CPU time and memory of the Conduit example at several sizes, and of SQLite in memory.

There is no network, log or client: a request is timed from its encoding to its encoded result. Each
size has its own process, and all sizes and both systems run in turns. A run takes five minutes.
"""

from __future__ import annotations

import argparse
import json
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from importlib import metadata
from pathlib import Path
from typing import Any

from benchmarks.peers import page
from benchmarks.peers.figures import OURS, SQLITE, Record
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.support.children import ClusterFailed
from benchmarks.support.machine import cpu_s
from benchmarks.support.progress import log_progress

SIZES = (1_000, 100_000, 1_000_000)
ROUNDS_MAX = 25  # each deletes two users, and half of the smallest blog's users must remain


def start_worker(role: str, articles: int, directory: Path) -> subprocess.Popen[str]:
    log_progress(f"{role}, {articles:,} articles")
    arguments = [role, str(articles), str(directory / f"{articles}.snapshot")]
    return subprocess.Popen(
        [sys.executable, "-m", "benchmarks.workers.conduit", *arguments],
        cwd=page.ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def read_results(worker: subprocess.Popen[str]) -> Any:
    assert worker.stdout is not None
    if not (line := worker.stdout.readline()):
        raise ClusterFailed(f"a worker exited with status {worker.wait()}")
    return json.loads(line)


def run_worker(role: str, articles: int, directory: Path) -> Any:
    with start_worker(role, articles, directory) as worker:
        return read_results(worker)


def measure(sizes: Sequence[int], rounds: int) -> Record:
    """Load every size, and then measure the requests in turns."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        columns: dict[str, tuple[subprocess.Popen[str], str]] = {}
        measured_once: dict[str, Results] = {}
        for articles in sizes:
            run_worker("seed", articles, directory)
            unindexed = run_worker("restore", articles, directory)
            worker = stack.enter_context(start_worker("serve", articles, directory))
            loaded = read_results(worker)
            loaded[OURS] |= unindexed
            for system, results in loaded.items():
                name = f"{system}, {articles:,}"
                columns[name], measured_once[name] = (worker, system), results

        def turn(name: str) -> Iterator[Results]:
            worker, system = columns[name]
            print(system, file=worker.stdin, flush=True)
            yield read_results(worker)

        def workers_s() -> float:
            return sum(map(cpu_s, {worker.pid for worker, _ in columns.values()}))

        began, used_s = time.monotonic(), workers_s()
        record = run_rounds(list(columns), turn, rounds, 0, None)
        # The workers have not exited yet, so their time was counted as that of other processes.
        own_cores = (workers_s() - used_s) / (time.monotonic() - began)
        record["other_cores"] = round(max(0.0, record["other_cores"] - own_cores), 2)
    for name, results in measured_once.items():
        record["samples"][name] |= {row: [round(value, 4)] for row, value in results.items()}
    record["versions"] = {OURS: metadata.version(OURS), SQLITE: sqlite3.sqlite_version}
    return record


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--articles", type=int, nargs="+", default=SIZES, metavar="N")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    if any(each < 1 or each % 1_000 for each in options.articles):
        parser.error("--articles takes positive multiples of 1000")
    if not 1 <= options.rounds <= ROUNDS_MAX:
        parser.error(f"--rounds must be between 1 and {ROUNDS_MAX}")
    record = measure(options.articles, options.rounds)
    print(page.conduit_section(record))
    page.finish("conduit", record, updates_pages=options.page)


if __name__ == "__main__":
    main()
