"""The TPC-C benchmark's state machine agrees with its SQL, and its checks can fail."""

from itertools import islice

import pytest

from benchmarks.peers import page
from benchmarks.peers.figures import OURS, POSTGRESQL
from benchmarks.tpcc import company, postgres
from benchmarks.tpcc.__main__ import main
from benchmarks.tpcc.schema import TABLES, find_violations, open_sqlite, tables_of, tables_of_state
from benchmarks.tpcc.statements import REJECTED, Statements
from benchmarks.tpcc.workload import Workload
from paxos import CommandFailed, Stamp, typed
from statemachines.typed.requests.base import decode_request_result

WORKLOAD = Workload(warehouses=2, shrink=100)


@pytest.fixture
def db():
    db = open_sqlite(tables_of(WORKLOAD.rows()))
    yield db
    db.close()


def run(machine, request):
    data = typed.request_bytes(request)
    try:
        if isinstance(request, typed.Query):
            return decode_request_result(request, machine.query(data))
        return decode_request_result(request, machine.apply(data, Stamp(1, 0, 0)))
    except CommandFailed:
        return REJECTED


@pytest.mark.slow
def test_machine_gives_the_results_and_rows_of_the_sql_statements(db):
    machine, expect = company.machine(), Statements(db)
    for command in WORKLOAD.loads():
        run(machine, command)
    requests = list(islice(WORKLOAD.requests(1), 600))
    results = [run(machine, each) for each in requests]
    assert results == list(map(expect, requests))
    assert REJECTED in results
    rows = tables_of_state(machine.state)
    for name in TABLES:
        assert sorted(rows[name]) == sorted(db.execute(f"select * from {name}")), name
    assert not find_violations(db)


@pytest.mark.slow
def test_lost_payment_violates_the_consistency_conditions(db):
    db.execute("delete from history where rowid = 1")
    assert find_violations(db) == [8, 9, 10]


def test_table_is_labeled_unofficial_and_has_a_ratio_for_each_mode():
    row = "transactions/s, 1 client"
    rates = zip((OURS, *POSTGRESQL), (300.0, 200.0, 600.0), strict=True)
    record = page.read_records()["embedded"] | {"samples": {n: {row: [r]} for n, r in rates}}
    text = page.SECTIONS["tpcc"](record)
    assert "| unofficial TPC-C |" in text
    assert f"| {row} | 300 | 200 | 600 | 1.50 | 0.50 |" in text
    assert text in page.replaced((page.ROOT / page.PAGE_NAME).read_text("utf-8"), "tpcc", text)


@pytest.mark.nightly
@pytest.mark.skipif(postgres.find_programs() is None, reason="PostgreSQL is not installed")
def test_tiny_run_measures_and_checks_every_system(capsys):
    pytest.importorskip("psycopg", reason="it is part of the extra `bench`")
    main(["--warehouses=1", "--shrink=100", "--rounds=1", "--seconds=2"])
    table = capsys.readouterr().out
    assert "| transactions/s, 16 clients |" in table
    assert "not measured" not in table
