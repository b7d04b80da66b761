"""One FastAPI service in three processes, on embedded replicas and on replicated PostgreSQL.

The systems run in turns, each time with new servers. A turn fails if its final rows are wrong.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import sys
import time
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import astuple
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import paxos
from benchmarks.peers import page
from benchmarks.peers.figures import OURS, WEB_CONNECTIONS, WEB_PEERS, web_rate
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.support.children import HOST, Children, children, free_ports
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


def measure(owned: Children, load: Load, seconds: float) -> Results:
    """Run the load with each number of connections, and then check the rows."""
    import uvloop

    uvloop.run(load.run(max(WEB_CONNECTIONS), WARM_UP_S))
    results = {}
    for count in WEB_CONNECTIONS:
        cpu_before_s, began = cpu_with_children_s(owned.pids), time.monotonic()
        latencies = sorted(uvloop.run(load.run(count, seconds)))
        results[web_rate(count)] = len(latencies) / (time.monotonic() - began)
        used_s = cpu_with_children_s(owned.pids) - cpu_before_s
        results[f"p99 ms, {count} connections"] = 1e3 * latencies[len(latencies) * 99 // 100]
        results[f"CPU ms per request, {count} connections"] = 1e3 * used_s / len(latencies)
    uvloop.run(load.check())
    return results


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.web", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5.0, help="per measurement")
    parser.add_argument("--release", type=Path, metavar="WHEEL", help="also measure that release")
    parser.add_argument("--directory", type=Path, help="where to put the data; not a tmpfs")
    parser.add_argument("--page", action="store_true", help=f"update {page.PAGE_NAME}")
    options = parser.parse_args(arguments)
    if min(options.rounds, options.seconds) <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.directory is not None and not options.directory.is_dir():
        parser.error(f"--directory must exist, but {options.directory} is not a directory")
    if (wheel := options.release) and not (wheel.match("multipaxos-*.whl") and wheel.is_file()):
        parser.error(
            f"--release takes a wheel from `python -m tests.golden.release VERSION`, not {wheel}"
        )
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    options = _parse(arguments)
    if (programs := postgres.find_programs()) is None:
        raise SystemExit("PostgreSQL's server is not installed: sudo apt install postgresql")
    if missing := [name for name in PACKAGES if find_spec(name) is None]:
        raise SystemExit(f"{missing[0]} is not installed: pip install -e '.[bench]'")
    parent = options.directory and options.directory.resolve()
    versions = {name: metadata.version(name) for name in (OURS, "FastAPI", "SQLAlchemy", "asyncpg")}
    libraries = dict.fromkeys((OURS, *WEB_PEERS), page.ROOT)

    def turn(system: str) -> Iterator[Results]:
        with children("web", parent) as owned, ExitStack() as stack:
            database = ""
            if system in WEB_PEERS:
                database = stack.enter_context(run_database(owned, programs, versions))
            load = start_service(owned, system, libraries[system], database)
            yield measure(owned, load, options.seconds)

    with TemporaryDirectory() as unpacked:
        if options.release:
            with zipfile.ZipFile(options.release) as wheel:
                wheel.extractall(unpacked)
            compileall.compile_dir(unpacked, quiet=2)
            libraries[f"{OURS} {options.release.name.split('-')[1]}"] = Path(unpacked)
        record = run_rounds(list(libraries), turn, options.rounds, options.seconds, parent)
    record["versions"] = versions
    print(page.web_section(record))
    page.finish("web", record, updates_pages=options.page)


if __name__ == "__main__":
    main()
