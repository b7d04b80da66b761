"""The import of an SQLite table into three replicas: is it linear, and does it cause an election?

``python -m benchmarks.import_table [--rows N ...]`` runs ``examples/import_table.py`` against a new
cluster for each size, with the default settings. It fails after an election, or if a row of the
largest import takes more than ``GROWTH_MAX`` times as long as a row of the smallest.
"""

from __future__ import annotations

import argparse
import os
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import paxos
from benchmarks.large_state import explain_elections
from benchmarks.support.children import ClusterFailed
from benchmarks.support.cluster import Cluster, temporary_cluster
from benchmarks.support.machine import rss_mib
from benchmarks.support.progress import log_progress
from examples import import_table as recipe
from paxos import typed

SIZES = (100_000, 1_000_000)
GROWTH_MAX = 1.5
"""It leaves room for the snapshots, which a small import does not reach."""


class Figures(NamedTuple):
    """The result of one import. ``importer_mib`` is the peak resident size of this process."""

    rows: int
    seconds: float
    elections: int
    importer_mib: float


def _term(cluster: Cluster) -> int:
    return max(int(each["ballot"].partition(".")[0]) for each in cluster.statuses())


def measure(rows: int) -> Figures:
    """Import a table of this size into a new cluster."""
    options = ["--machine", f"shop={recipe.__name__}:machine"]
    with (
        temporary_cluster("import", 3, None, options=options) as cluster,
        closing(sqlite3.connect(cluster.owned.directory / "shop.db")) as database,
    ):
        recipe.create_sample(database, rows)
        cluster.serve_all()
        with paxos.blocking.open_client(cluster.config) as client:
            shop = typed.BlockingClient(client, "shop")
            shop.submit(recipe.ImportCustomers(0, ()))  # connect, and open a session
            term, began = _term(cluster), time.monotonic()

            def report(position: int) -> None:
                if position % 100_000 == 0:
                    log_progress(f"{position:,} rows after {time.monotonic() - began:.1f} s")

            recipe.import_table(shop, database, report)
            seconds = time.monotonic() - began
            if shop.read(recipe.ImportedThrough()) != rows:
                raise ClusterFailed("the import is incomplete")
        if elections := _term(cluster) - term:
            explain_elections(cluster.owned.directory)
    return Figures(rows, seconds, elections, rss_mib(os.getpid(), peak=True))


def main() -> int:
    """Print a table of the figures, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs="+", default=SIZES)
    sizes = sorted(parser.parse_args().rows)
    paths = (str(Path(__file__).parents[1]), os.environ.get("PYTHONPATH"))
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))  # the nodes import the example
    results = [measure(rows) for rows in sizes]
    print("| rows | seconds | µs per row | elections | importer, MiB |\n|--:|--:|--:|--:|--:|")
    for rows, seconds, elections, mib in results:
        print(
            f"| {rows:,} | {seconds:.1f} | {seconds / rows * 1e6:.1f} | {elections} | {mib:.0f} |"
        )
    first, last = (each.seconds / each.rows for each in (results[0], results[-1]))
    print(f"\nA row of the largest import takes {last / first:.2f} times as long.")
    return int(last / first > GROWTH_MAX or any(each.elections for each in results))


if __name__ == "__main__":
    sys.exit(main())
