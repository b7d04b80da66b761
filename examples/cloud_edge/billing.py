"""A consumer of the change feed, which keeps the usage in a SQLite table."""

import sqlite3

from control_plane import machine

from paxos import typed

SCHEMA = """
CREATE TABLE IF NOT EXISTS usage (tenant, site, requests, PRIMARY KEY (tenant, site));
CREATE TABLE IF NOT EXISTS feed AS SELECT NULL AS cursor;
"""


async def follow(platform: typed.Client, db: sqlite3.Connection) -> None:
    db.executescript(SCHEMA)
    (cursor,) = db.execute("SELECT cursor FROM feed").fetchone()
    while True:
        try:
            async for batch in platform.changes(machine(), fields=["usage"], after=cursor):
                with db:  # one transaction, so that a crash neither skips nor repeats a change
                    for change in batch.of(lambda state: state.usage):
                        if change.kind == "reset":
                            db.execute("DELETE FROM usage")
                        elif change.kind != "delete":  # no command deletes usage
                            row = (*change.key, change.value)
                            db.execute("REPLACE INTO usage VALUES (?, ?, ?)", row)
                    db.execute("UPDATE feed SET cursor = ?", [cursor := batch.cursor])
        except typed.CursorLost:  # for example after a restore: start again with a copy
            cursor = None
