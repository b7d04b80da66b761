"""Import an SQLite table into a state machine, with progress. After a crash, run it again.

``python import_table.py`` imports a sample table into a cluster in this process.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class Customer:
    """A row of the table."""

    id: int
    email: str


@dataclass
class Shop(typed.State):
    """The customers, and the highest ID that was imported. IDs start at 1."""

    customers: dict[int, Customer] = field(default_factory=dict)
    imported_through: int = 0


@dataclass(frozen=True)
class ImportCustomers(typed.Command[Shop, int]):
    """Add the rows that follow the ID ``after``, and return the new position."""

    after: int
    rows: tuple[Customer, ...]

    def apply(self, shop: Shop, at: paxos.Stamp) -> int:
        """Leave no gap, and skip the rows that an earlier run has imported."""
        if self.after > shop.imported_through:
            raise paxos.CommandFailed("earlier rows are missing: run the import again")
        for row in self.rows:
            if row.id > shop.imported_through:
                shop.customers[row.id] = row
                shop.imported_through = row.id
        return shop.imported_through


@dataclass(frozen=True)
class ImportedThrough(typed.Query[Shop, int]):
    """Return the position at which the import continues."""

    def answer(self, shop: Shop) -> int:
        """Read the position."""
        return shop.imported_through


def machine() -> typed.Machine[Shop]:
    """Create the state machine."""
    return typed.Machine(Shop, ImportCustomers, ImportedThrough)


def read_table(database: sqlite3.Connection, after: int) -> Iterator[ImportCustomers]:
    """Yield the rows that follow the ID ``after``, 100 in each command."""
    query = "SELECT id, email FROM customers WHERE id > ? ORDER BY id LIMIT 100"
    while rows := database.execute(query, [after]).fetchall():
        yield ImportCustomers(after, tuple(Customer(*row) for row in rows))
        after = rows[-1][0]


def import_table(
    shop: typed.BlockingClient, database: sqlite3.Connection, report: Callable[[int], object]
) -> None:
    """Import the rows that the cluster lacks, and report each new position."""
    commands = read_table(database, shop.read(ImportedThrough()))
    shop.submit_many(commands, on_result=lambda _command, position: report(position))


def create_sample(database: sqlite3.Connection, rows: int) -> None:
    """Create a table to import."""
    with database:
        database.execute("CREATE TABLE customers (id INTEGER PRIMARY KEY, email TEXT)")
        values = ((n, f"customer-{n}@example.com") for n in range(1, rows + 1))
        database.executemany("INSERT INTO customers VALUES (?, ?)", values)


def main() -> None:
    """Import the sample table."""
    with (
        closing(sqlite3.connect(":memory:")) as database,
        paxos.blocking.open_local({"shop": machine}) as client,
    ):
        create_sample(database, 300)
        shop = typed.BlockingClient(client, "shop")
        import_table(shop, database, lambda position: print("imported through ID", position))


if __name__ == "__main__":
    main()
