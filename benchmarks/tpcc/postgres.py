"""A PostgreSQL primary with two standbys and quorum commit, in a directory of the benchmark."""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.support.children import HOST, Children, ClusterFailed, free_ports
from benchmarks.tpcc.schema import SCHEMA, Tables

DEBIAN_DIRECTORY = Path("/usr/lib/postgresql")

SETTINGS = f"""
listen_addresses = '{HOST}'
unix_socket_directories = ''
timezone = 'UTC'
shared_buffers = 256MB
jit = off
fsync = on
synchronous_commit = on
synchronous_standby_names = 'ANY 1 (s1, s2)'
wal_keep_size = 256MB
"""


def find_programs() -> Path | None:
    """Return the directory of the server's programs, which Debian does not put on ``PATH``."""
    if initdb := shutil.which("initdb"):
        return Path(initdb).resolve().parent
    found = DEBIAN_DIRECTORY.glob("*/bin/initdb")
    return max((each.parent for each in found), key=lambda p: float(p.parent.name), default=None)


def connect(dsn: str, *, autocommit: bool = True) -> Any:
    """Return a connection that prepares every statement."""
    import psycopg

    return psycopg.connect(dsn, autocommit=autocommit, prepare_threshold=0)


@contextmanager
def run_servers(owned: Children, programs: Path, settings: str = "") -> Iterator[str]:
    """Run three new servers on loopback, and yield the connection string of the primary."""
    root, ports, password = owned.directory, free_ports(3), secrets.token_hex(16)
    user = "postgres" if os.geteuid() == 0 else None  # the server refuses to run as root
    if user:
        shutil.chown(root, user)
    (root / "password").write_text(password)
    address = f"host={HOST} port={ports[0]} user=tpcc dbname=postgres"
    dsn = f"{address} password={password}"
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PG")}

    def run(program: str, *arguments: str) -> int:
        with (root / "setup.log").open("ab") as log:
            return subprocess.call(
                [programs / program, *arguments],
                cwd=root,
                env=variables | {"PGPASSWORD": password},
                stdout=log,
                stderr=log,
                user=user,
            )

    def create(program: str, *arguments: str) -> None:
        if run(program, *arguments):
            raise ClusterFailed(f"{program} failed: {owned.last_log_lines()}")

    with ExitStack() as stack:

        def start(name: str, port: int) -> None:
            command = [str(programs / "postgres"), "-D", name, "-p", str(port)]
            server = owned.serve(name, command, user)
            stack.callback(server.wait)
            stack.callback(server.send_signal, signal.SIGQUIT)  # SIGKILL would leak shared memory

        authentication = "--username=tpcc", "--auth=scram-sha-256", "--pwfile=password"
        create("initdb", "--pgdata=s0", "--locale=C", "--encoding=UTF8", *authentication)
        with (root / "s0" / "postgresql.conf").open("a") as file:
            file.write(f"{SETTINGS}{settings}\n")
        start("s0", ports[0])
        owned.wait_for(lambda: run("pg_isready", "-d", address) == 0 or None, "primary")
        for name, port in zip(("s1", "s2"), ports[1:], strict=True):
            source = f"{address} application_name={name}"
            create("pg_basebackup", "-D", name, "-R", "--checkpoint=fast", "-d", source)
            start(name, port)
        with connect(dsn) as db:
            query = "select count(*) from pg_stat_replication where sync_state = 'quorum'"
            owned.wait_for(lambda: db.execute(query).fetchone() == (2,) or None, "quorum")
        yield dsn


def load(db: Any, tables: Tables) -> None:
    """Create the tables and the stored functions, and insert the initial rows."""
    functions = Path(__file__).with_name("functions.sql").read_text(encoding="utf-8")
    db.execute(";".join([*SCHEMA, functions]), prepare=False)
    for name, rows in tables.items():
        with db.cursor().copy(f"copy {name} from stdin") as copy:
            for row in rows:
                copy.write_row(row)
    db.execute("vacuum analyze")
