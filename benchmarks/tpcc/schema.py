"""The SQL tables, their rows for the records of ``company``, and the consistency conditions."""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime
from typing import Any

from benchmarks.tpcc.company import Company, Order, Row

Tables = dict[str, list[tuple[Any, ...]]]

TABLES = {
    "item": "i int primary key, name text, price int, data text",
    "warehouse": "w int primary key, name text, address text, tax int, ytd bigint",
    "district": "w int, d int, name text, address text, tax int, ytd bigint, next_order int,"
    " primary key (w, d)",
    "customer": "w int, d int, c int, given text, surname text, address text, since timestamptz,"
    " credit text, discount int, balance bigint, ytd bigint, payments int, deliveries int,"
    " data text, primary key (w, d, c)",
    "stock": "w int, i int, quantity int, info text, ytd int, orders int, remote int, data text,"
    " primary key (w, i)",
    "orders": "w int, d int, o int, c int, entered timestamptz, carrier int, line_count int,"
    " all_local int, primary key (w, d, o)",
    "line": "w int, d int, o int, n int, i int, supplier int, quantity int, amount int,"
    " delivered timestamptz, info text, primary key (w, d, o, n)",
    "new_order": "w int, d int, o int, primary key (w, d, o)",
    "history": "cw int, cd int, c int, w int, d int, paid timestamptz, amount int, data text",
}
SCHEMA = [f"create table {name} ({columns})" for name, columns in TABLES.items()] + [
    "create index by_name on customer (w, d, surname, given, c)",
    "create index by_customer on orders (w, d, c, o)",
]
DELIVERED = """(select w, d, c, sum(amount) s from orders join line using (w, d, o)
    where delivered is not null group by w, d, c) x"""
# Clause 3.3.2. Each query finds the rows that violate its condition.
CONDITIONS = {
    1: "warehouse x where ytd <> (select sum(ytd) from district where w = x.w)",
    2: """district x where next_order - 1 <> (select max(o) from orders where w = x.w and d = x.d)
        or next_order - 1 <> (select max(o) from new_order where w = x.w and d = x.d)""",
    3: "new_order group by w, d having max(o) - min(o) + 1 <> count(*)",
    4: """orders x group by w, d
        having sum(line_count) <> (select count(*) from line where w = x.w and d = x.d)""",
    5: "orders left join new_order n using (w, d, o) where (carrier is null) = (n.o is null)",
    6: """orders x where line_count <>
        (select count(*) from line where w = x.w and d = x.d and o = x.o)""",
    7: "orders join line using (w, d, o) where (carrier is null) <> (delivered is null)",
    8: "warehouse x where ytd <> (select sum(amount) from history where w = x.w)",
    9: "district x where ytd <> (select sum(amount) from history where w = x.w and d = x.d)",
    10: f"""customer left join {DELIVERED} using (w, d, c) left join
        (select cw w, cd d, c, sum(amount) p from history group by cw, cd, c) h using (w, d, c)
        where balance <> coalesce(s, 0) - coalesce(p, 0)""",
    # As specified, 11 holds only until the first delivery, so this subtracts the deliveries.
    11: """district x where (select count(*) from orders where w = x.w and d = x.d)
        - (select count(*) from new_order where w = x.w and d = x.d) <>
        (select sum(deliveries) + count(*) * 7 / 10 from customer where w = x.w and d = x.d)""",
    12: f"customer left join {DELIVERED} using (w, d, c) where balance + ytd <> coalesce(s, 0)",
}


def find_violations(db: Any) -> list[int]:
    """Return the numbers of the conditions that fail, on a connection of sqlite3 or psycopg."""
    return [n for n, rows in CONDITIONS.items() if db.execute(f"select 1 from {rows}").fetchone()]


def tables_of(records: Iterable[Row]) -> Tables:
    tables: Tables = defaultdict(list)
    for r in records:
        row = tuple(vars(r).values())
        if not isinstance(r, Order):
            tables[type(r).__name__.lower()].append(row)
            continue
        tables["orders"].append(row[:-1])
        for n, x in enumerate(r.lines):
            tables["line"].append(
                (*row[:3], n, x.i, x.supplier, x.quantity, x.amount, x.delivered, x.info)
            )
        if r.carrier is None:
            tables["new_order"].append(row[:3])
    return tables


def tables_of_state(state: Company) -> Tables:
    names = "items", "warehouses", "districts", "customers", "stock", "orders", "history"
    records = (record for name in names for record in getattr(state, name).values())
    return tables_of(records) | {"new_order": list(state.new_orders)}


def open_sqlite(tables: Tables) -> sqlite3.Connection:
    """Return a database in memory, which gives the expected results."""
    sqlite3.register_adapter(datetime, datetime.isoformat)
    sqlite3.register_converter("timestamptz", lambda raw: datetime.fromisoformat(raw.decode()))
    db = sqlite3.connect(":memory:", detect_types=sqlite3.PARSE_DECLTYPES)
    for statement in SCHEMA:
        db.execute(statement)
    for name, rows in tables.items():
        if rows:
            db.executemany(f"insert into {name} values ({','.join('?' * len(rows[0]))})", rows)
    db.commit()
    return db
