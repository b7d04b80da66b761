"""An archive that spans raises of the feature level; see ``make_upgraded_archive.py``."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import cluster, typed
from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos as run_paxos
from tests.golden import hotel, release
from tests.golden.make_upgraded_archive import RECORDING
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.slow, pytest.mark.gate]

ARCHIVE = Path("archive")
LEVELS = [9, 9, 10, 10, 11, 11, 12, 12]
"""The feature level of each round."""


@pytest.fixture
def contents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Unpack the recording, and work there, because its policy has a relative path."""
    release.extract(RECORDING, tmp_path)
    monkeypatch.chdir(tmp_path / "upgraded-archive")
    recorded = json.loads(Path("contents.json").read_text())
    assert [each["feature"] for each in recorded["rounds"]] == LEVELS
    return recorded


def keep_only_snapshot(index: int | None) -> None:
    """Leave one base for a replay: a snapshot without the log before it, or the whole log."""
    snapshots = sorted(ARCHIVE.glob("*/snapshots/*.snapshot"))
    assert len(snapshots) == 3
    through = "" if index is None else snapshots.pop(index).name[:20]
    for path in [*snapshots, *(log for log in ARCHIVE.rglob("*.log") if log.name[:20] <= through)]:
        path.unlink()


def assert_restores(contents: dict[str, Any], count: int, *options: str) -> dict[str, Any]:
    """Check the state and the keys of ``count`` rounds in a restored node. Return its inventory."""
    options += ("--replicas", "1", "--base-port", str(free_base_port(1)))
    restored = run_paxos("restore", str(ARCHIVE), "restored", *options)
    assert restored.exit_code == 0, restored.output
    made, rounds = cluster.load(Path("restored/cluster.toml")), contents["rounds"][:count]
    offset_us = contents["time_us"] - time.time_ns() // 1000  # so that no key expires

    async def check() -> dict[str, Any]:
        async with paxos.open_node(
            made, 1, wall_clock_us=lambda: time.time_ns() // 1000 + offset_us
        ) as node:
            with trio.fail_after(HANG_GUARD_S):
                for number, each in enumerate(rounds, 1):
                    booking, key = hotel.booking(number), f"guest {number}"
                    retried = await hotel.submit(node.client, booking, key=key)
                    assert retried == each["results"]["book"]
                state = await typed.Client(node.client, "hotel").read(hotel.Dump())
                assert state == rounds[-1]["state"]
                return await hotel.take_inventory(node.client)

    return trio.run(check)


def test_whole_log_replays_to_the_acknowledged_results_and_states(contents: dict[str, Any]) -> None:
    keep_only_snapshot(None)
    results = [text for each in contents["rounds"] for text in each["results"].values()]
    replayed = [line.partition(" -> ")[2] for line in hotel.list_history(ARCHIVE)]
    assert replayed == [each.removeprefix("failed: ") for each in results]
    history = paxos.open_history(ARCHIVE)
    for each in contents["rounds"]:
        assert hotel.dump(history.state("hotel", each["slot"])) == each["state"]


@pytest.mark.parametrize("snapshot", [None, 0, 1, 2], ids=["log", "10", "11", "12"])
def test_restore_from_the_log_or_a_snapshot_of_any_level_gives_the_last_state(
    contents: dict[str, Any], snapshot: int | None
) -> None:
    keep_only_snapshot(snapshot)
    assert assert_restores(contents, len(LEVELS)) == contents["state"]


@pytest.mark.parametrize("count", [2, 4, 6], ids=["9", "10", "11"])
def test_restore_to_the_last_round_before_a_raise_gives_its_state(
    contents: dict[str, Any], count: int
) -> None:
    assert_restores(contents, count, "--until", str(contents["rounds"][count - 1]["slot"]))
