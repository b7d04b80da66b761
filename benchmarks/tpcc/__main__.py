"""An unofficial TPC-C on three embedded replicas, and on PostgreSQL with two standbys.

Both stay up for the whole run, and take turns. The run fails if a system's results differ from
SQLite's, or if its final rows are inconsistent or incomplete.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

from benchmarks.peers import page
from benchmarks.peers.figures import OURS, POSTGRESQL, Record
from benchmarks.peers.rounds import Results, run_rounds, watch_other_processes
from benchmarks.support.children import ClusterFailed
from benchmarks.support.progress import log_progress
from benchmarks.tpcc.deployment import deploy_postgres, deploy_replicas
from benchmarks.tpcc.postgres import find_programs
from benchmarks.tpcc.workload import Workload

CLIENTS = (1, 16)
SHRINK_MAX = 100
"""A stock level reads the last 20 orders of a district, and this leaves 30."""


def measure(
    workload: Workload, rounds: int, seconds: float, parent: Path | None, programs: Path
) -> Record:
    """Start both systems, measure them in turns, and check them."""
    other_cores = watch_other_processes()
    log_progress("loading both systems")
    with (
        deploy_postgres(workload, parent, programs) as (theirs, version),
        deploy_replicas(workload, parent) as ours,
    ):
        ours.compare_with_sqlite(OURS)
        theirs.compare_with_sqlite(*POSTGRESQL)

        def turn(system: str) -> Iterator[Results]:
            for clients in CLIENTS:
                yield (ours if system == OURS else theirs).measure(system, clients, seconds)

        record = run_rounds((OURS, *POSTGRESQL), turn, rounds, seconds, parent)
        log_progress("checking the final rows")
    record["other_cores"] = other_cores()  # only now is the servers' CPU time known as ours
    record["versions"] = {OURS: metadata.version(OURS), "PostgreSQL": version}
    return record


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.tpcc", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--warehouses", type=int, default=2)
    parser.add_argument("--shrink", type=int, default=10, help="divides the row counts")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=7.0, help="per measurement")
    parser.add_argument("--directory", type=Path, help="where to put the data; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    if min(options.warehouses, options.rounds, options.seconds) <= 0:
        parser.error("--warehouses, --rounds and --seconds must be positive")
    if not 1 <= options.shrink <= SHRINK_MAX:
        parser.error(f"--shrink must be between 1 and {SHRINK_MAX}")
    if options.directory is not None and not options.directory.is_dir():
        parser.error(f"--directory must exist, but {options.directory} is not a directory")
    workload = Workload(options.warehouses, options.shrink)
    if options.page and workload != Workload(*map(parser.get_default, ("warehouses", "shrink"))):
        parser.error("the page describes the default size: omit --warehouses and --shrink")
    if (programs := find_programs()) is None:
        raise SystemExit("PostgreSQL's server is not installed: sudo apt install postgresql")
    if find_spec("psycopg") is None:
        raise SystemExit("psycopg is not installed: pip install 'psycopg[binary]'")
    parent = options.directory and options.directory.resolve()
    try:
        record = measure(workload, options.rounds, options.seconds, parent, programs)
    except ClusterFailed as error:
        raise SystemExit(str(error)) from None
    print(page.tpcc_section(record))
    page.finish("tpcc", record, updates_pages=options.page)


if __name__ == "__main__":
    main()
