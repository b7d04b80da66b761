"""The application that 0.9.0 and later recorded, opened by this tree; see ``make_library.py``."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import cluster, typed
from paxos.core.config import FEATURE
from paxos.testing.processes import free_base_port
from paxos.testing.replay import check_replay
from tests.edge.shop import drained, queue_status
from tests.golden import hotel, library, release
from tests.golden.library import Dump, Visit, connect
from tests.golden.recording import Recording

pytestmark = [pytest.mark.slow, pytest.mark.gate]

CLUSTERS = ("predecessor", "cluster")
VISITS = ["before the purge", "after the purge", "waiting in the snapshot", "waiting in the log"]

WRONG_AT_LEVEL_10 = {
    "prefix over a list: [0, 0, 2]",
    "scan over a list: [0, 0, 2]",
    "range over a set: 4",
    "page over a set: ([0, 0], 4, 'd8NwtAIDgDgAAgI')",
    "tuple as stop: [0, 1]",
    "record as key: ([2024-01, 2024-03, 2023-12], (2023-12, 100))",
    "set of records: [2024-01, 2024-03, 2023-12]",
    "cursor of another prefix: ([1], 2, None)",
    "cursor of another SortedMap: ['hold 1', 'hold 2']",
    "repeated hour: [('2024-10-27 02:30:00+02:00', 1)]",
}


@pytest.fixture(params=release.SINCE_0_9, ids=lambda each: each.version)
def recording(request: pytest.FixtureRequest, tmp_path: Path) -> Recording:
    return Recording("library", request.param, tmp_path)


def archive_of(recording: Recording, name: str) -> Path:
    return recording.root / "archive" / cluster.load(recording.root / name / "cluster.toml").cluster


def restore(recording: Recording) -> None:
    """Replace the recorded cluster with one that is restored from its archive."""
    archive, target = recording.root / "archive", recording.root / "cluster"
    target.rename(recording.root / "lost")
    options = ("--replicas", "1", "--base-port", str(free_base_port(1)))
    trio.run(trio.run_process, release.command("restore", str(archive), str(target), *options))
    recording.made = cluster.load(target / "cluster.toml")


async def assert_retries_change_nothing(client: paxos.Client, contents: dict[str, Any]) -> None:
    """Retry keyed commands from before the purge, and one from after it."""
    with pytest.raises(typed.ResultPurged):
        await connect(client).submit(library.ToggleMember(library.ERASED), key="join")
    with pytest.raises(typed.ResultPurged):
        await connect(client).submit(library.acquisition(1), key="round 1")
    retried = await connect(client).submit(library.acquisition(3), key="round 3")
    assert repr(retried) == contents["rounds"][2]["acquire"]
    assert await connect(client).read(Dump()) == contents["state"]["library"]


def test_recorded_node_recovers_state_policy_and_purge_and_continues_under_current_rules(
    recording: Recording,
) -> None:
    async def scenario(client: paxos.Client) -> None:
        state = await library.take_inventory(client)
        assert state == recording.contents["state"]
        day_us = 86_400 * 10**6
        rules = ["archive archive", f"retention {20 * day_us}", "revoked C0FFEE"]
        if recording.release in release.SINCE_1_0:  # its new clusters store this default
            rules.insert(1, "confirm always")
        assert state["rules"] == rules
        assert state["overridden rules"] == [f"retention {30 * day_us}"]
        await assert_retries_change_nothing(client, recording.contents)
        results = await library.run_round(client, 4)
        if recording.release in release.SINCE_0_10:  # level 11 has corrected the lookups
            assert results == recording.contents["next round"]
        else:
            assert results["set"] == "'[6, 9, 10]'" != recording.contents["next round"]["set"]

    recording.run(scenario, archive="archive?retention=30d")


def test_wrong_answers_that_0_9_acknowledged_replay_as_they_ran(tmp_path: Path) -> None:
    archive = archive_of(Recording("library", release.V0_9, tmp_path), "predecessor")
    state = paxos.open_history(archive).state("library")
    assert set(state.answers) >= WRONG_AT_LEVEL_10
    assert state.books[0].price == library.make_book(0).price - 2 * 5  # discounted for each tag


def test_upgraded_node_keeps_its_state_and_keys_and_replays_a_log_of_both_levels(
    recording: Recording,
) -> None:
    state = {}

    async def upgrade(client: paxos.Client) -> None:
        await recording.run_command("upgrade")
        assert (await client.latest_configuration()).configuration.feature == FEATURE
        await assert_retries_change_nothing(client, recording.contents)
        await library.run_round(client, 4)
        state.update(await library.take_inventory(client))

    async def restart(client: paxos.Client) -> None:
        assert await library.take_inventory(client) == state

    recording.run(upgrade)
    recording.run(restart)


def test_logs_and_archives_of_both_clusters_replay_to_the_recorded_results(
    recording: Recording,
) -> None:
    reports = [check_replay(recording.root / n / "node-1", library.MACHINES) for n in CLUSTERS]
    assert list(map(hotel.summarize, reports)) == recording.contents["replay"]
    histories = [hotel.list_history(archive_of(recording, name)) for name in CLUSTERS]
    assert histories == recording.contents["history"]


def test_restore_follows_the_recorded_lineage_to_the_successor(recording: Recording) -> None:
    first, successor = (archive_of(recording, name).name for name in CLUSTERS)
    assert recording.made.lineage.line == (first, successor)
    assert library.list_lineage(recording.root / "archive") == recording.contents["lineage"]

    async def scenario(client: paxos.Client) -> None:
        await assert_retries_change_nothing(client, recording.contents)
        assert "revoked C0FFEE" in (await library.take_inventory(client))["rules"]

    restore(recording)
    origin = recording.made.lineage.origin
    assert (origin.root, origin.cluster) == (first, successor)
    recording.run(scenario)


def test_edge_keeps_its_rejection_and_uploads_its_waiting_commands_once_and_in_order(
    recording: Recording,
) -> None:
    async def read_offline() -> None:
        async with library.open_branch(recording.root) as edge:
            status = await queue_status(edge, "library")
            assert (status.pending, status.rejected, status.hold) == (3, 1, None)

    async def scenario(client: paxos.Client) -> None:
        async with library.open_branch(recording.root) as edge:
            receipt = await connect(edge.client).send(Visit("new"))
            assert (receipt.number, await receipt.result()) == (7, 5)
            await drained(edge, "library")
            rejections = await connect(edge.client).rejections()
        assert [(each.number, each.command(Visit), each.reason) for each in rejections] == [
            (1, Visit("banned early"), "banned early may not enter"),
            (5, Visit("banned late"), "banned late may not enter"),
        ]
        assert (await connect(client).read(Dump()))["visits"] == [*VISITS, "new"]

    trio.run(read_offline)
    recording.run(scenario)
