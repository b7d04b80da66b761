"""The replay check on a copy of a data directory, as a function and as ``paxos inspect``."""

from __future__ import annotations

import json
import shutil

import pytest
import trio
from click.testing import CliRunner

import paxos
from paxos import typed
from paxos.cli.data.inspection import inspect
from paxos.replay.record import RESULTS_FILE_NAME, read_record
from paxos.testing.replay import NothingToReplay, ReplayDiffers, check_replay
from statemachines.edge_config.machine import EdgeConfig
from tests.earlier_release import earlier_release
from tests.replay import shop
from tests.replay.shop import Label, Reserve, Restock, machine


@pytest.fixture(scope="module", params=[("segments", 6), ("sqlite", 5)], ids=str)
def made(request, tmp_path_factory):
    storage, feature = request.param
    made = shop.create_cluster(tmp_path_factory.mktemp("shop"), storage=storage, feature=feature)
    shop.write(made)
    return made


@pytest.fixture
def directory(made):
    before = shop.contents(made.data_directory(1))
    yield made.data_directory(1)
    assert shop.contents(made.data_directory(1)) == before


def difference(directory, make):
    with pytest.raises(ReplayDiffers) as caught:
        check_replay(directory, {"shop": make})
    return caught.value


@pytest.mark.parametrize("edit", ["", "reworded"])
def test_equivalent_code_passes_and_every_command_is_counted(directory, edit):
    report = check_replay(directory, {"shop": machine(edit)})
    assert (report.commands, report.unrecorded, report.notes) == (4, 0, ())
    assert report.state_through == {"shop": report.last}
    assert "4 commands" in str(report)


@pytest.mark.parametrize(
    ("edit", "replayed"), [("result", "5"), ("rejects", "CommandFailed('out of stock')")]
)
def test_first_changed_result_is_reported_with_its_command(directory, edit, replayed):
    error = difference(directory, machine(edit))
    found = error.result
    assert (found.command, found.recorded) == ("Reserve(sku='a', count=1)", "4")
    assert found.replayed == replayed
    assert f"slot {found.slot}: the result of Reserve(sku='a', count=1) was 4" in str(error)


def test_command_that_was_rejected_and_now_succeeds_is_reported(directory):
    found = difference(directory, machine("accepts")).result
    assert (found.command, found.replayed) == ("Reserve(sku='b', count=1)", "-1")


def test_command_that_now_crashes_is_reported(directory):
    assert "KeyError" in difference(directory, machine("crash")).result.replayed


def test_state_change_with_equal_results_is_reported_with_its_slot_range(directory):
    first_reserve = difference(directory, machine("result")).result.slot
    error = difference(directory, machine("state"))
    assert error.result is None
    assert error.state.machine == "shop"
    assert error.state.first <= first_reserve <= error.state.last


def test_replay_check_rejects_a_renamed_state_machine_but_allows_a_new_one(directory):
    with pytest.raises(ReplayDiffers, match=r"ran state machine 'shop'.*only 'store'"):
        check_replay(directory, {"store": machine})
    report = check_replay(directory, {"shop": machine, "more": machine})
    assert "the node did not run a state machine named 'more'" in report.notes


def test_replay_check_fails_without_recorded_results(directory, tmp_path):
    copy = shutil.copytree(directory, tmp_path / "copy")
    (copy / RESULTS_FILE_NAME).unlink()
    with pytest.raises(NothingToReplay, match=r"no readable results\.log"):
        check_replay(copy, {"shop": machine})


@pytest.mark.slow
def test_torn_results_file_is_checked_up_to_the_last_intact_entry(directory, tmp_path):
    copy = shutil.copytree(directory, tmp_path / "copy")
    whole, counts = (copy / RESULTS_FILE_NAME).read_bytes(), []
    for length in range(0, len(whole), 13):
        (copy / RESULTS_FILE_NAME).write_bytes(whole[:length])
        try:
            counts.append(check_replay(copy, {"shop": machine}).commands)
        except NothingToReplay:
            counts.append(None)
    assert list(dict.fromkeys(counts)) == [None, 1, 2, 3, 4]


def test_inspect_replay_prints_a_summary_or_the_mismatch_and_sets_the_exit_status(
    made, directory, tmp_path
):
    def run(directory, file, *options):
        return CliRunner().invoke(inspect, [str(directory), "--replay", str(file), *options])

    passed = run(directory, made.path)
    assert (passed.exit_code, "4 commands" in passed.stdout) == (0, True)
    assert json.loads(run(directory, made.path, "--json").stdout)["commands"] == 4
    changed = tmp_path / "cluster.toml"
    changed.write_text(made.path.read_text().replace("shop:machine", "shop:edited"))
    failed = run(directory, changed, "--json")
    assert failed.exit_code == 7
    assert json.loads(failed.stdout)["result"]["command"] == "Reserve(sku='a', count=1)"
    assert "Reserve(sku='a', count=1) was 4, and with this code it is 5" in failed.stderr
    assert run(tmp_path, made.path).exit_code == 2
    assert run(shop.create_cluster(tmp_path).data_directory(1), made.path).exit_code == 1


def test_replay_check_does_not_pass_on_a_log_without_commands(tmp_path):
    made = shop.create_cluster(tmp_path)
    shop.read_stock(made)
    with pytest.raises(NothingToReplay, match="no command"):
        check_replay(made.data_directory(1), {"shop": machine})


def test_long_results_are_compared_by_their_hash(tmp_path, monkeypatch):
    made = shop.create_cluster(tmp_path)
    shop.write(made, commands=[Label(50_000)])
    directory = made.data_directory(1)
    assert (directory / RESULTS_FILE_NAME).stat().st_size < 1000
    assert check_replay(directory, {"shop": machine}).commands == 1
    monkeypatch.setattr(Label, "apply", lambda self, *_: "x" * self.length + "END")
    assert "a long result" in difference(directory, machine).result.recorded


def test_untyped_state_machine_is_checked_in_batches_with_built_in_commands(tmp_path):
    made = shop.create_cluster(tmp_path)

    async def write():
        machines = {"shop": shop.HandWritten(), "config": EdgeConfig()}
        async with paxos.open_node(made, 1, machines=machines) as node, trio.open_nursery() as both:
            both.start_soon(node.client.config.put, "key", 1)
            commands = list(map(typed.request_bytes, shop.HISTORY))
            both.start_soon(node.client.submit_many, "shop", commands)

    trio.run(write)
    assert check_replay(made.data_directory(1), {"shop": shop.HandWritten}).commands == 4
    found = difference(made.data_directory(1), shop.HandWritten("accepts")).result
    assert found.command == "['Reserve', {'sku': 'b', 'count': 1}]"


@pytest.mark.parametrize("storage", ["segments", "sqlite"])
def test_directory_copied_from_a_running_node_is_checked_through_its_last_command(
    tmp_path, storage, monkeypatch
):
    monkeypatch.setattr("paxos.replay.recorder.DIGEST_INTERVAL_S", 0.0)
    made = shop.create_cluster(tmp_path, storage=storage)
    directory = made.data_directory(1)

    async def copy_while_running():
        async with shop.running(made) as (node,):
            await shop.submit([node])
            last = node.applied_through
            with trio.fail_after(shop.WAIT_S):
                await node.wait_status(
                    lambda _: last in read_record(directory, made.cluster).entries.states
                )
            return shutil.copytree(directory, tmp_path / "copy")

    copy = trio.run(copy_while_running)
    assert check_replay(copy, {"shop": machine}).commands == 4
    assert difference(copy, machine("state")).state is not None


def with_snapshots(made, rounds):
    """Write ``HISTORY`` and take a snapshot several times, and then restock once."""

    async def run():
        async with shop.running(made) as (node,):
            for _ in range(rounds):
                await shop.submit([node])
                await node.client.take_snapshot(node.url)
            await shop.submit([node], [Restock("c", 1)])

    trio.run(run)
    return made.data_directory(1)


def test_replay_starts_before_the_snapshots_and_compares_the_state_with_them(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "paxos.replay.recorder.ResultsRecorder._record_state_digests", lambda *_: None
    )
    directory = with_snapshots(shop.create_cluster(tmp_path), 2)
    report = check_replay(directory, {"shop": machine})
    assert (report.first, report.commands) == (1, 9)
    assert report.notes == ("no recorded state of 'shop' covers the last 1 command",)
    assert difference(directory, machine("state")).state.last < report.state_through["shop"]


def test_compacted_log_is_replayed_from_the_oldest_snapshot_contiguous_with_it(tmp_path):
    made = shop.create_cluster(tmp_path, kept_entries=5)
    directory = with_snapshots(made, 8)
    assert check_replay(directory, {"shop": machine}).commands == 5
    assert difference(directory, machine("result")).result.command == repr(Reserve("a", 1))


def test_command_class_can_be_deleted_once_a_snapshot_covers_its_uses(tmp_path):
    with earlier_release():
        directory = with_snapshots(shop.create_cluster(tmp_path, feature=5), 1)
    report = check_replay(directory, {"shop": typed.Machine(shop.Shop, Restock)})
    assert report.commands == 1
    assert "does not know the command" in report.notes[0]


class Migrating(shop.HandWritten):
    machine_version = 3

    def __init__(self, fails=False):
        super().__init__()
        self.fails, self.steps = fails, []

    def migrate(self, at):
        self.steps.append((at.version, self.query(typed.request_bytes(shop.Left("a")))))
        if self.fails:
            raise ValueError("no warehouse")


def test_pending_migrations_run_on_the_final_state(tmp_path):
    made = shop.create_cluster(tmp_path)
    shop.write(made, shop.HandWritten)
    directory, migrating = made.data_directory(1), Migrating()
    assert check_replay(directory, {"shop": migrating}).migrated == {"shop": (1, 3)}
    assert migrating.steps == [(2, b"\x02"), (3, b"\x02")]
    error = difference(directory, Migrating(fails=True))
    assert "from version 1 to 3 fails on the final state: ValueError('no warehouse')" in str(error)
