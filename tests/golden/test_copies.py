"""A backup, its export and its development copies, opened by this tree; see ``make_copies.py``."""

from __future__ import annotations

import json
import sqlite3
import subprocess
import time
from contextlib import closing
from pathlib import Path

import pytest
import trio

from tests.golden import hotel, release
from tests.golden.make_copies import export, open_copy, take_inventory
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.slow, pytest.mark.gate]


@pytest.fixture(params=release.SINCE_1_0, ids=lambda each: each.version)
def root(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    release.extract(release.GOLDEN / f"copies-{request.param.version}.tar.gz", tmp_path)
    return tmp_path / "copies"


def dump(database: Path) -> list[str]:
    with closing(sqlite3.connect(database)) as connection:
        return list(connection.iterdump())


def assert_copy_continues(root: Path, directory: str, state: str, rounds_done: int) -> None:
    contents = json.loads((root / "contents.json").read_text())
    offset_us = contents["time_us"] - time.time_ns() // 1000  # so that no key expires

    async def scenario() -> None:
        async with open_copy(
            root / directory, wall_clock_us=lambda: time.time_ns() // 1000 + offset_us
        ) as node:
            with trio.fail_after(HANG_GUARD_S):
                assert await take_inventory(node.client) == contents["states"][state]
                for number, results in enumerate(contents["rounds"][:rounds_done], 1):
                    booking, key = hotel.booking(number), f"guest {number}"
                    assert await hotel.submit(node.client, booking, key=key) == results["book"]
                results = await hotel.run_round(node.client, rounds_done + 1)
                assert results == contents["rounds"][rounds_done]

    trio.run(scenario)


def test_export_of_a_recorded_backup_has_the_tables_and_rows_of_the_release(root: Path) -> None:
    trio.run(export, root, "again.db")
    recorded = dump(root / "hotel.db")
    assert sum(line.startswith('INSERT INTO "bookings"') for line in recorded) == 2
    assert dump(root / "again.db") == recorded


@pytest.mark.parametrize(("name", "rounds_done"), [("unused", 2), ("used", 3)])
def test_development_copy_keeps_its_state_and_continues_like_the_release(
    root: Path, name: str, rounds_done: int
) -> None:
    assert_copy_continues(root, name, name, rounds_done)


def test_recorded_backup_gives_the_same_development_copy_as_with_the_release(root: Path) -> None:
    subprocess.run(release.command("restore", "hotel.backup", "new", "--dev"), cwd=root, check=True)
    assert_copy_continues(root, "new", "unused", 2)
