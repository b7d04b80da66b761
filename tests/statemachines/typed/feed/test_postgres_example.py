"""``examples/postgres_table.py``, against a real PostgreSQL server."""

from __future__ import annotations

import os
import sys

import psycopg
import pytest

import paxos
from benchmarks.support.children import children
from benchmarks.tpcc import postgres
from examples import postgres_table
from examples.postgres_table import Order, SetOrder, machine
from paxos import typed
from paxos.testing.processes import free_base_port
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def dsn():
    if (programs := postgres.find_programs()) is None:
        reason = "PostgreSQL is not installed; on Debian: apt install postgresql"
        (pytest.fail if "CI" in os.environ else pytest.skip)(reason)
    # Not in pytest's directory, which the server's user cannot enter if the tests run as root.
    with children("postgres", None) as owned, postgres.run_servers(owned, programs) as dsn:
        yield dsn


@pytest.fixture
def db(dsn):
    with psycopg.connect(dsn, autocommit=True) as db:
        db.execute("DROP TABLE IF EXISTS orders, orders_feed")
        yield db


def rows(db):
    return dict(db.execute("SELECT number, cents FROM orders").fetchall())


def test_batch_of_an_overtaken_copy_changes_nothing(db):
    db.execute(postgres_table.SCHEMA)
    with paxos.blocking.open_local({"shop": machine}, replicas=1) as client:
        shop = typed.BlockingClient(client, "shop")
        shop.submit(SetOrder(1, Order("ann", 1)))
        stale = next(shop.changes(machine()))
        shop.submit(SetOrder(1, Order("a\0n", 2)))
        assert postgres_table.store(db, next(shop.changes(machine())), None)
        assert not postgres_table.store(db, stale, None)
    assert rows(db) == {1: 2}


def test_two_copies_keep_the_table_current_through_a_kill_and_a_lost_cursor(
    db, dsn, tmp_path, monkeypatch
):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    monkeypatch.setenv("PAXOS_PEERS", url)
    command = [sys.executable, postgres_table.__file__, dsn]

    def open_node(name):
        return paxos.blocking.open_node(data=tmp_path / name, url=url, machines={"shop": machine})

    def write(node, orders):
        for number, cents in orders:
            order = None if cents is None else Order("ann", cents)
            typed.BlockingClient(node.client, "shop").submit(SetOrder(number, order))

    def expect(expected):
        wait_until(
            lambda: (
                db.execute("SELECT to_regclass('orders')").fetchone()[0] and rows(db) == expected
            ),
            programs.last_log_lines,
        )
        assert db.execute("SELECT is_complete FROM orders_feed").fetchall() == [(True,)]

    with children("example", tmp_path) as programs:
        with open_node("a") as node:
            write(node, [(1, 10), (2, 20)])
            copies = [programs.serve(name, command) for name in ("first", "second")]
            expect({1: 10, 2: 20})
            write(node, [(3, cents) for cents in range(50)])
            assert [each.poll() for each in copies] == [None, None]
            programs.end(copies[0])
            write(node, [(1, None), (3, 30)])
            expect({2: 20, 3: 30})
            programs.end_all()
        with open_node("b") as node:  # another cluster
            write(node, [(4, 40)])
            programs.serve("third", command)
            expect({4: 40})
        assert "the cursor is lost" in (programs.directory / "third.log").read_text()
