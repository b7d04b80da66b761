"""One FastAPI service in three processes, on embedded replicas and on replicated PostgreSQL.

The systems run in turns, each time with new servers. A turn fails if its final rows are wrong,
or if a user misses its own write. One more turn has replicas at three distant sites.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import multiprocessing
import sys
import time
import zipfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import astuple
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import paxos
from benchmarks.peers import network, page
from benchmarks.peers.figures import (
    BOOKMARKS,
    OURS,
    WEB_CONNECTIONS,
    WEB_DISTANCE,
    WEB_PEERS,
    WEB_ROUND_TRIP_MS,
    Record,
    web_rate,
)
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.support.children import HOST, Children, ClusterFailed, children, free_ports
from benchmarks.support.machine import cpu_with_children_s
from benchmarks.tpcc import postgres
from benchmarks.web.load import Load
from benchmarks.web.shop import ROWS, Insert, initial_item
from paxos import typed

PACKAGES = ("fastapi", "uvicorn", "uvloop", "httptools", "sqlalchemy", "asyncpg", "psycopg")
WARM_UP_S = 2.0
_INSERT_ROWS = 500


@contextmanager
def run_database(owned: Children, programs: Path, versions: dict[str, str]) -> Iterator[str]:
    """Run PostgreSQL with the initial rows, note its version, and yield its address."""
    with postgres.run_servers(owned, programs) as dsn:
        with postgres.connect(dsn) as db:
            columns = "id int primary key, owner int, title text, body text, likes int"
            db.execute(f"create table items ({columns})")
            with db.cursor().copy("copy items from stdin") as copy:
                for number in range(ROWS):
                    copy.write_row(astuple(initial_item(number)))
            db.execute("create index on items (owner, id)")
            db.execute("vacuum analyze items")
            versions["PostgreSQL"] = db.execute("show server_version").fetchone()[0].split()[0]
        parts = dict(part.split("=") for part in dsn.split())
        yield "{user}:{password}@{host}:{port}/{dbname}".format_map(parts)


def start_service(owned: Children, system: str, library: Path, database: str = "") -> Load:
    """Start the three processes with the multipaxos in ``library``, and return their load."""
    ports = free_ports(6)
    http_ports, urls = ports[:3], [f"tcp://{HOST}:{port}" for port in ports[3:]]
    for port, url in zip(http_ports, urls, strict=True):
        command = [
            *("env", f"PYTHONPATH={library}:{page.ROOT}"),
            *(f"WEB_STORE={system}", f"WEB_DATABASE={database}"),
            *(f"PAXOS_DATA={port}", f"PAXOS_URL={url}", f"PAXOS_PEERS={','.join(urls)}"),
            *(sys.executable, "-m", "uvicorn", "--factory", "benchmarks.web.service:create_app"),
            *(f"--host={HOST}", f"--port={port}", "--no-access-log"),
        ]
        owned.serve(f"web{port}", command)
    load = Load(http_ports)
    owned.wait_for(lambda: asyncio.run(load.probe()), "answer from every process", 0.2)
    if not database:
        with paxos.blocking.open_client(urls) as client:
            shop = typed.BlockingClient(client, "shop")
            for first in range(0, ROWS, _INSERT_ROWS):
                shop.submit(Insert([initial_item(first + i) for i in range(_INSERT_ROWS)]))
    return load


def measure(owned: Children, load: Load, system: str, seconds: float) -> Results:
    """Run the load with each number of users, each of whom has one request in flight."""
    import uvloop

    uvloop.run(load.run(max(WEB_CONNECTIONS), WARM_UP_S))
    results = {}
    for count in WEB_CONNECTIONS:
        cpu_before_s, began = cpu_with_children_s(owned.pids), time.monotonic()
        latencies = sorted(uvloop.run(load.run(count, seconds)))
        results[web_rate(count)] = len(latencies) / (time.monotonic() - began)
        used_s = cpu_with_children_s(owned.pids) - cpu_before_s
        results[f"p50 ms, {count} connections"] = 1e3 * latencies[len(latencies) // 2]
        results[f"p99 ms, {count} connections"] = 1e3 * latencies[len(latencies) * 99 // 100]
        results[f"CPU ms per request, {count} connections"] = 1e3 * used_s / len(latencies)
    if system == BOOKMARKS and not load.returned_cookies:
        raise ClusterFailed("the load has carried no bookmark")
    return results


def measure_at_a_distance(
    system: str, library: Path, seconds: float, parent: Path | None
) -> Results:
    """Measure with a delay between the replicas only. This process loses its network for good."""
    links = network.Network()
    with children("web", parent) as owned:
        load = start_service(owned, system, library)
        with ExitStack() as stack:
            stack.enter_context(links.delayed(WEB_ROUND_TRIP_MS // 2))
            for port in load.ports:
                stack.enter_context(links.clients_beside(port))
            results = measure(owned, load, system, seconds)
        asyncio.run(load.check())
    return {f"{row}, {WEB_DISTANCE}": value for row, value in results.items()}


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.web", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5.0, help="per measurement")
    parser.add_argument("--release", type=Path, metavar="WHEEL", help="also measure that release")
    parser.add_argument("--only", choices=("near", "distant"), help="run one of the two parts")
    parser.add_argument("--directory", type=Path, help="where to put the data; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    if min(options.rounds, options.seconds) <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.only and options.page:
        parser.error("--page needs both parts, so omit --only")
    if options.release and options.page:
        parser.error("the page shows only this release, so omit --release or --page")
    if options.directory is not None and not options.directory.is_dir():
        parser.error(f"--directory must exist, but {options.directory} is not a directory")
    if (wheel := options.release) and not (wheel.match("multipaxos-*.whl") and wheel.is_file()):
        parser.error(
            f"--release takes a wheel from `python -m tests.golden.release VERSION`, not {wheel}"
        )
    return options


def _add_distant_run(
    record: Record,
    systems: list[str],
    turn: Callable[[str], Iterator[Results]],
    parent: Path | None,
) -> None:
    if reason := network.unavailable():
        record["failures"][WEB_DISTANCE] = [reason]
        return
    run = run_rounds(systems, turn, 1, record["window_s"], parent)
    if not record["samples"]:  # it is the only part
        record["rounds"], record["other_cores"] = run["rounds"], run["other_cores"]
    for system, figures in run["samples"].items():
        record["samples"].setdefault(system, {}).update(figures)
    for system, texts in run["failures"].items():
        record["failures"][f"{system}, {WEB_DISTANCE}"] = texts


def main(arguments: Sequence[str] | None = None) -> None:
    options = _parse(arguments)
    if (programs := postgres.find_programs()) is None:
        raise SystemExit("PostgreSQL's server is not installed: sudo apt install postgresql")
    if missing := [name for name in PACKAGES if find_spec(name) is None]:
        raise SystemExit(f"{missing[0]} is not installed: pip install -e '.[bench]'")
    parent = options.directory and options.directory.resolve()
    versions = {name: metadata.version(name) for name in (OURS, "FastAPI", "SQLAlchemy", "asyncpg")}
    libraries = dict.fromkeys((OURS, BOOKMARKS, *WEB_PEERS), page.ROOT)

    def turn(system: str) -> Iterator[Results]:
        with children("web", parent) as owned, ExitStack() as stack:
            database = ""
            if system in WEB_PEERS:
                database = stack.enter_context(run_database(owned, programs, versions))
            load = start_service(owned, system, libraries[system], database)
            results = measure(owned, load, system, options.seconds)
            asyncio.run(load.check())
            yield results

    def distant_turn(system: str) -> Iterator[Results]:
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
            arguments = (system, libraries[system], options.seconds, parent)
            yield pool.submit(measure_at_a_distance, *arguments).result()

    with TemporaryDirectory() as unpacked:
        if options.release:
            with zipfile.ZipFile(options.release) as wheel:
                wheel.extractall(unpacked)
            compileall.compile_dir(unpacked, quiet=2)
            libraries[f"{OURS} {options.release.name.split('-')[1]}"] = Path(unpacked)
        near = [] if options.only == "distant" else list(libraries)
        record = run_rounds(near, turn, options.rounds, options.seconds, parent)
        if options.only != "near":
            # PostgreSQL has no turn, because it refuses to run as the root of the namespace.
            ours = [each for each in libraries if each not in WEB_PEERS]
            _add_distant_run(record, ours, distant_turn, parent)
    record["versions"] = versions
    print(page.web_section(record))
    page.finish("web", record, updates_pages=options.page)


if __name__ == "__main__":
    main()
