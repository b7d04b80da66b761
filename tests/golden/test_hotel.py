"""The application that 0.8.0 and later recorded, opened by this tree; see ``make_hotel.py``."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import cluster, typed
from paxos.archive import intervals
from paxos.cluster.machines import load_machines
from paxos.core.errors import MachineIncompatible
from paxos.tasks import task
from paxos.testing.processes import free_base_port
from paxos.testing.replay import ReplayDiffers, check_replay
from tests.cli.replicas import paxos as run_paxos
from tests.golden import hotel, release
from tests.golden.make_backups import backup_of
from tests.golden.recording import Recording
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.gate]


@pytest.fixture(params=release.SINCE_0_8, ids=lambda each: each.version)
def recording(request: pytest.FixtureRequest, tmp_path: Path) -> Recording:
    return Recording("hotel", request.param, tmp_path)


def test_recorded_node_recovers_its_state_and_continues_under_current_rules(
    recording: Recording,
) -> None:
    async def scenario(client: paxos.Client) -> None:
        assert await hotel.take_inventory(client) == recording.contents["state"]
        results = await hotel.run_round(client, 4)
        if recording.release in release.SINCE_0_9:  # level 10 has changed sets and time zones
            assert results == recording.contents["next round"]
        assert results["clean"].startswith("[[1, 9, 32, 64, 130, 300]")  # a set has an order now

    recording.run(scenario)


# --- idempotency keys ---


async def assert_retries_change_nothing(client: paxos.Client, contents: dict[str, Any]) -> None:
    """Retry the keyed command of each round. Their digests cover sets and a time in a zone."""
    for number, results in enumerate(contents["rounds"], 1):
        retried = await hotel.submit(client, hotel.booking(number), key=f"guest {number}")
        assert retried == results["book"]
    assert await hotel.take_inventory(client) == contents["state"]


def test_retry_with_a_recorded_key_returns_the_recorded_result_and_is_not_applied(
    recording: Recording,
) -> None:
    async def scenario(client: paxos.Client) -> None:
        for key in ("guest 1", "guest 2"):
            with pytest.raises(typed.KeyReused):
                await typed.Client(client, "hotel").submit(hotel.booking(5), key=key)
        await assert_retries_change_nothing(client, recording.contents)

    recording.run(scenario)


def test_recorded_keys_that_expired_or_were_rejected_are_free(recording: Recording) -> None:
    async def scenario(client: paxos.Client) -> None:
        machine, keys = typed.Client(client, "hotel"), ("expired", "rejected 1", "rejected 2")
        assert [(await machine.submit(hotel.booking(9), key=key))[0] for key in keys] == [5, 6, 7]

    recording.run(scenario)


# --- the outbox and task identity ---


def worker_tasks(recording: Recording) -> tuple[Any, ...]:
    return hotel.TASKS_SINCE_0_9 if recording.release in release.SINCE_0_9 else hotel.TASKS


def test_waiting_and_half_relayed_tasks_run_once_with_their_recorded_arguments(
    recording: Recording,
) -> None:
    async def scenario(client: paxos.Client) -> None:
        assert await hotel.count_enqueued(client) == {"confirm": 4, "bill": 3, "rooms.clean": 2}
        async with client.tasks.worker(*worker_tasks(recording)):
            await until(lambda: hotel.is_relayed(client), "the outbox is empty")
            assert await hotel.wait_task_results(client) == recording.contents["task results"]
        assert {each.attempt for each in await client.tasks.list()} == {1}

    recording.run(scenario)


@task
def print_badge(guest: str) -> str:
    return f"another function for {guest}"


def test_recorded_task_is_declined_by_other_code_and_run_by_its_moved_function(
    recording: Recording,
) -> None:
    async def scenario(client: paxos.Client) -> None:
        *_, moved = worker_tasks(recording)
        handle = client.tasks.handle(moved, "badge")

        async def find_reason() -> str:
            status = await handle.status()
            assert status.state != "done"
            return status.reason

        async with client.tasks.worker(print_badge):
            assert "front_desk.print_badge" in await until(find_reason, "the worker declines")
        async with client.tasks.worker(moved):
            assert await handle.result() == recording.contents["task results"]["badge"]

    recording.run(scenario)


# --- the results record ---


@dataclass(frozen=True)
class OtherShortResult(hotel.PlanCleaning, name="PlanCleaning"):
    def apply(self, state: hotel.Hotel, at: paxos.Stamp) -> list[list[int]]:
        return [each[::-1] for each in super().apply(state, at)]


@dataclass(frozen=True)
class OtherLongResult(hotel.OrderCall, name="OrderCall"):
    """The difference is in the part of the result that the record has only as a hash."""

    def apply(self, state: hotel.Hotel, at: paxos.Stamp) -> list[str]:
        *start, last = super().apply(state, at)
        return [*start, last.lower()]


@dataclass(frozen=True)
class OtherState(hotel.OrderCall, name="OrderCall"):
    def apply(self, state: hotel.Hotel, at: paxos.Stamp) -> list[str]:
        state.cleaning_order.append(0)
        return super().apply(state, at)


def test_replay_check_compares_as_much_of_the_results_record_as_the_release(
    recording: Recording,
) -> None:
    report = check_replay(recording.made.data_directory(1), hotel.MACHINES)
    assert hotel.summarize(report) == recording.contents["replay"]


@pytest.mark.parametrize(
    ("commands", "has_other_result"),
    [
        ((OtherShortResult, hotel.OrderCall), True),
        ((hotel.PlanCleaning, OtherLongResult), True),
        ((hotel.PlanCleaning, OtherState), False),
    ],
    ids=["short result", "long result", "state"],
)
def test_code_that_contradicts_the_results_record_is_refused(
    recording: Recording, commands: tuple[Any, ...], has_other_result: bool
) -> None:
    def machines() -> dict[str, Any]:
        changed = typed.Machine(hotel.Hotel, hotel.Book, *commands, hotel.Dump)
        return {"hotel": changed, "lift": hotel.lift_machine()}

    async def scenario(_client: paxos.Client) -> None:
        pytest.fail("the node has started")

    with pytest.raises(ReplayDiffers) as caught:
        check_replay(recording.made.data_directory(1), machines())
    if recording.release in release.SINCE_0_9:  # it has recorded each command's changes too
        assert bool(caught.value.result.recorded) == has_other_result
    else:
        assert caught.value.result if has_other_result else caught.value.state
    built_in = {"config": paxos.EdgeConfig(), "tasks": paxos.TaskLog()}
    with pytest.raises(MachineIncompatible, match="recorded"):
        recording.run(scenario, machines=built_in | machines())


# --- the backup and the archive ---


def assert_restores(recording: Recording, source: Path, restored: Path) -> None:
    options = ["--replicas", "1", "--base-port", str(free_base_port(1))]
    trio.run(trio.run_process, release.command("restore", str(source), str(restored), *options))
    recording.made = cluster.load(restored / "cluster.toml")
    recording.run(lambda client: assert_retries_change_nothing(client, recording.contents))


def test_recorded_backup_restores_state_keys_and_outbox(
    recording: Recording, tmp_path: Path
) -> None:
    assert_restores(recording, backup_of(recording.release, "hotel"), tmp_path / "restored")


def test_recorded_archive_replays_to_the_same_commands_and_state(recording: Recording) -> None:
    archive = recording.root / "archive"
    assert hotel.list_history(archive) == recording.contents["history"]
    state = paxos.open_history(archive).state("hotel")
    assert hotel.dump(state) == recording.contents["state"]["hotel"]


def test_recorded_archive_restores_state_keys_and_outbox_from_its_snapshot_and_later_log(
    recording: Recording, tmp_path: Path
) -> None:
    archive = recording.root / "archive"
    (snapshot,) = archive.glob("*/snapshots/*.snapshot")
    covered = [path for path in archive.rglob("*.log") if path.name[:20] <= snapshot.name[:20]]
    assert covered
    for path in covered:
        path.unlink()
    assert_restores(recording, archive, tmp_path / "restored")


def test_recorded_archive_becomes_a_development_copy_without_tasks(
    recording: Recording, tmp_path: Path
) -> None:
    data, url = tmp_path / "copy", f"tcp://127.0.0.1:{free_base_port(1)}"
    assert run_paxos("restore", str(recording.root / "archive"), str(data), "--dev").exit_code == 0
    machines = load_machines(recording.made.machines)

    async def take_inventory() -> dict[str, Any]:
        async with paxos.open_node(data=data, url=url, machines=machines, dev=True) as node:
            return await hotel.take_inventory(node.client)

    assert trio.run(take_inventory) == recording.contents["state"] | {"outbox": {}, "tasks": []}


def test_node_appends_to_the_recorded_archive(
    recording: Recording, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intervals, "OWNER_SILENCE_S", 0.1)
    archive, before = recording.root / "archive", recording.contents["history"]

    async def scenario(client: paxos.Client) -> None:
        if recording.release in release.SINCE_0_9:  # its archive has an owner, which has moved
            words = ("archive", "take-over", "--config", str(recording.made.path))
            taken = await trio.to_thread.run_sync(run_paxos, *words)
            assert taken.exit_code == 0, taken.output
        results = await hotel.run_round(client, 4)

        async def list_added() -> list[str] | None:
            try:
                history = await trio.to_thread.run_sync(hotel.list_history, archive)
            except paxos.HistoryUnavailable as error:
                if type(error) is not paxos.HistoryUnavailable:
                    raise
                return None  # the raise's snapshot can arrive before the slots below it
            assert history[: len(before)] == before
            return history[len(before) :] if len(history) >= len(before) + len(results) else None

        added = await until(list_added, "the archive has the next round")
        assert [line.partition(" -> ")[2] for line in added] == [
            each.removeprefix("failed: ") for each in results.values()
        ]

    recording.run(scenario, archive=archive)


# --- the edge ---


def test_pending_edge_writes_of_every_kind_are_served_and_uploaded_like_the_release(
    recording: Recording,
) -> None:
    async def read_offline() -> dict[str, str]:
        async with hotel.open_lobby(recording.root) as edge:
            return await hotel.list_site(edge.client)

    async def scenario(client: paxos.Client) -> None:
        assert await hotel.upload(client, recording.root) == recording.contents["uploaded"]

    assert trio.run(read_offline) == recording.contents["edge"]
    recording.run(scenario)
