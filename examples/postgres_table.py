"""Keeps the PostgreSQL table ``orders`` equal to a dictionary of a replicated state.

The replicas run ``machine`` under the name ``shop``. Any number of copies of this program may run:

    PAXOS_PEERS=tcp://127.0.0.1:7001 python examples/postgres_table.py postgresql:///analytics
"""

import sys
import time
from dataclasses import dataclass, field

import psycopg

import paxos
from paxos import typed


@dataclass
class Order:
    customer: str
    cents: int


@dataclass
class Shop(typed.State):
    orders: dict[int, Order] = field(default_factory=dict)


@dataclass(frozen=True)
class SetOrder(typed.Command[Shop, None]):
    number: int
    order: Order | None

    def apply(self, shop: Shop, at: paxos.Stamp) -> None:
        if self.order is None:
            shop.orders.pop(self.number, None)
        else:
            shop.orders[self.number] = self.order


def machine() -> typed.Machine[Shop]:
    return typed.Machine(Shop, SetOrder, feed=["orders"])


SCHEMA = """
SELECT pg_advisory_xact_lock(hashtext('orders_feed'));  -- two copies may start together
CREATE TABLE IF NOT EXISTS orders (number bigint PRIMARY KEY, customer text, cents bigint);
CREATE TABLE IF NOT EXISTS orders_feed (cursor text, is_complete boolean NOT NULL);
INSERT INTO orders_feed SELECT NULL, false WHERE NOT EXISTS (SELECT FROM orders_feed);
"""

ADVANCE = (
    "UPDATE orders_feed SET cursor = %s, is_complete = %s WHERE cursor IS NOT DISTINCT FROM %s"
)

UPSERT = """
INSERT INTO orders VALUES (%s, %s, %s)
ON CONFLICT (number) DO UPDATE SET customer = excluded.customer, cents = excluded.cents
"""


def store(db: psycopg.Connection, batch: typed.ChangeBatch[Shop], previous: str | None) -> bool:
    """Store a batch with its cursor, unless another copy of the program has moved the cursor."""
    with db.transaction():
        # This locks the row, so the other copy waits here, and then finds a new cursor.
        if not db.execute(ADVANCE, (batch.cursor, batch.is_complete, previous)).rowcount:
            return False
        with db.pipeline():
            for change in batch.of(lambda shop: shop.orders):
                if change.kind == "reset":
                    db.execute("DELETE FROM orders")
                elif change.kind == "delete":
                    db.execute("DELETE FROM orders WHERE number = %s", (change.key,))
                else:
                    # PostgreSQL rejects NUL in text, and one rejected row would stop the feed.
                    customer = change.value.customer.replace("\0", "\ufffd")
                    db.execute(UPSERT, (change.key, customer, change.value.cents))
    return True


def follow(db: psycopg.Connection, shop: typed.BlockingClient) -> None:
    """Continue from the table's cursor, until another copy of the program overtakes this one."""
    ((stored,),) = db.execute("SELECT cursor FROM orders_feed").fetchall()
    try:
        for batch in shop.changes(machine(), after=stored):
            if not store(db, batch, stored):
                return
            stored = batch.cursor
    except typed.CursorLost as error:
        print(error, file=sys.stderr)
        db.execute(ADVANCE, (None, False, stored))  # the next batch starts with a reset


def main(dsn: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as db, paxos.blocking.open_client() as client:
        with db.transaction():
            db.execute(SCHEMA)
        while True:
            try:
                follow(db, typed.BlockingClient(client, "shop"))
            except paxos.ConnectionDenied:
                raise
            except paxos.RequestRefused as error:  # for example, the cluster is down
                print(error, file=sys.stderr)
            time.sleep(0.2)


if __name__ == "__main__":
    main(sys.argv[1])
