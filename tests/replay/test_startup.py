"""A node refuses to start with code that contradicts its results record, and only then."""

from __future__ import annotations

import os
import shutil
import stat
from functools import partial

import pytest
import trio
from structlog.testing import capture_logs

import paxos
from paxos import typed
from paxos.core.errors import MachineIncompatible
from paxos.core.serving.divergence.detector import DivergenceDetector
from paxos.logging.flight_recorder import read_events
from paxos.replay import record, recorder
from paxos.replay.record import RESULTS_FILE_NAME, RESULTS_GLOB, read_record
from paxos.runtime.node import Node
from paxos.runtime.reporting import startup_progress
from paxos.testing.replay import check_replay
from statemachines.edge_config.machine import EdgeConfig
from tests.replay import shop
from tests.replay.shop import Reserve, Restock, machine
from tests.waiting import until


@pytest.fixture(autouse=True, params=[shop.Shop, shop.TransactionalShop])
def state(request, monkeypatch):
    """A plain state is checked in a separate replay, and a transactional one in the node's own."""
    monkeypatch.setattr(shop, "STATE", request.param)
    return request.param


def refusal(made, make, node=1):
    """Start a node that must refuse to start without changing its files, and return the reason."""

    async def start():
        async with shop.running(made, make, [node]):
            pass

    before = shop.contents(made.data_directory(node))
    with pytest.raises(MachineIncompatible) as caught:
        trio.run(start)
    assert shop.contents(made.data_directory(node)) == before
    return str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("storage", "feature", "make"),
    [("segments", 6, machine), ("sqlite", 5, machine), ("segments", 6, shop.Versioned)],
)
def test_single_node_refuses_changed_logic_and_restarts_with_the_previous_code(
    tmp_path, storage, feature, make
):
    made = shop.create_cluster(tmp_path, storage=storage, feature=feature)
    shop.write(made, make)
    why = refusal(made, partial(make, "result"))
    assert "Reserve" in why
    assert "Restore the previous code, or make the change in a new version" in why
    assert "the state after slot" in refusal(made, partial(make, "state"))
    assert shop.read_stock(made, partial(make, "reworded")) == 2
    assert shop.read_stock(made, make) == 2


def test_restart_replays_a_transactional_state_once_and_shows_progress(
    tmp_path, monkeypatch, state
):
    made = shop.create_cluster(tmp_path, snapshot_entries=20)

    async def write_past_a_snapshot():
        async with shop.running(made) as nodes:
            await shop.submit(nodes, [*[Restock("a", 1)] * 22, Restock("b", 1), *shop.HISTORY])
            # A stop abandons a snapshot that is still being saved.
            await until(lambda: nodes[0].status()["snapshot"], "the snapshot is durable")

    trio.run(write_past_a_snapshot)
    calls = []
    apply, restore = Restock.apply, typed.Machine._restore
    monkeypatch.setattr(Restock, "apply", lambda c, s, at: calls.append(c.sku) or apply(c, s, at))
    monkeypatch.setattr(typed.Machine, "_restore", lambda *a: calls.append("r") or restore(*a))
    monkeypatch.setattr(startup_progress, "INTERVAL_S", 0)
    assert shop.read_stock(made) == 24
    assert calls.count("b") == calls.count("r") == (2 if state is shop.Shop else 1)
    steps = [each["event"] for each in read_events(made.data_directory(1)) if "percent" in each]
    assert list(dict.fromkeys(steps)) == ["restoring the snapshot", "replaying the log"]


@pytest.mark.parametrize("was_killed", [False, True])
def test_state_is_copied_for_the_last_slots_only_after_a_kill(
    tmp_path, monkeypatch, state, was_killed
):
    if was_killed:
        monkeypatch.setattr(Node, "_record_last_decisions", lambda _: None)
    made = shop.create_cluster(tmp_path)
    shop.write(made)
    copies, fork = [], typed.Machine._fork
    monkeypatch.setattr(typed.Machine, "_fork", lambda m: copies.append(m) or fork(m))
    assert shop.read_stock(made) == 2
    assert bool(copies) == (was_killed or state is shop.Shop)


def test_last_command_is_checked_even_if_not_marked_decided(tmp_path, monkeypatch):
    monkeypatch.setattr(Node, "_record_last_decisions", lambda _: None)  # as after a kill
    made = shop.create_cluster(tmp_path)
    shop.write(made, commands=shop.HISTORY[:2])
    assert "Reserve(sku='a', count=1) was 4" in refusal(made, shop.edited)


@pytest.mark.slow
def test_deleting_the_results_file_lets_changed_code_start(tmp_path):
    made = shop.create_cluster(tmp_path)
    shop.write(made)
    directory, accepting = made.data_directory(1), partial(machine, "accepts")
    assert f"delete {directory / RESULTS_GLOB}" in refusal(made, accepting)
    for path in directory.glob(RESULTS_GLOB):
        path.unlink()
    assert shop.read_stock(made, accepting) == 2
    assert "Reserve(sku='b', count=1) was -1" in refusal(made, machine)


@pytest.mark.parametrize("was_killed", [False, True])
def test_hand_written_machine_without_a_version_is_refused_for_an_edit(
    tmp_path, monkeypatch, was_killed
):
    if was_killed:  # the log then does not mark the only differing command as decided
        monkeypatch.setattr(Node, "_record_last_decisions", lambda _: None)
    made = shop.create_cluster(tmp_path)
    shop.write(made, shop.HandWritten, shop.HISTORY[:2])
    assert "with this code it is" in refusal(made, partial(shop.HandWritten, "result"))
    assert "the state after slot" in refusal(made, partial(shop.HandWritten, "state"))
    assert shop.read_stock(made, shop.HandWritten) == 4


def test_hand_written_machine_whose_restore_keeps_old_state_does_not_apply_its_log_twice(tmp_path):
    def make():
        made = shop.HandWritten()
        made.restore = lambda chunks: None
        return made

    made = shop.create_cluster(tmp_path)
    shop.write(made, make)
    assert "a restore() that replaces the whole state" in refusal(made, make)


async def confirmed(made, nodes):
    """Wait until each node's record trusts the results of all slots so far."""
    for node in nodes:
        directory, last = made.data_directory(node.id), node.applied_through
        with trio.fail_after(shop.WAIT_S):
            await node.wait_status(
                lambda _, d=directory, s=last: s in read_record(d, made.cluster).trusted.results
            )


@pytest.mark.slow
def test_all_nodes_restarted_together_refuse_changed_logic(tmp_path):
    made = shop.create_cluster(tmp_path, replicas=3)
    shop.write(made, commands=[Restock("b", 0)])

    async def write_after_a_restart():
        async with shop.running(made) as nodes:
            await shop.submit(nodes)
            await confirmed(made, nodes)

    trio.run(write_after_a_restart)
    for node in made.urls:
        assert "Reserve(sku='a', count=1)" in refusal(made, shop.edited, node)
    assert shop.read_stock(made) == 2


@pytest.mark.slow
def test_restarted_node_trusts_its_state_digests_after_the_probation_period(
    tmp_path, monkeypatch, state
):
    made = shop.create_cluster(tmp_path, replicas=3)
    shop.write(made, commands=[Restock("b", 0)])
    monkeypatch.setattr(recorder, "PROBATION_S", 0.0)

    async def write_after_a_restart():
        async with shop.running(made) as nodes:
            await shop.submit(nodes)
            await confirmed(made, nodes)

    trio.run(write_after_a_restart)
    text = "the state after slot" if state is shop.Shop else "Reserve(sku='a', count=1) changes"
    for node in made.urls:
        assert text in refusal(made, partial(machine, "state"), node)


def is_outvoted(status):
    return status.confirmation is not None and status.confirmation.standing == "outvoted"


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [True, pytest.param(False, marks=pytest.mark.slow)])
@pytest.mark.parametrize(("edit", "diverges"), [("result", 1), ("result", 0), ("state", 0)])
def test_correct_code_starts_after_faulty_code_has_caught_up(tmp_path, edit, diverges, has_run):
    made = shop.create_cluster(tmp_path, replicas=3)

    async def run_faulty_code(slot):
        async with shop.running(made, partial(machine, edit), [3]) as (node,):
            await node.wait_applied(slot)
            if diverges:
                await node.wait_status(is_outvoted)

    async def run():
        async with shop.running(made, nodes=[1, 2]) as nodes:
            if has_run:
                async with shop.running(made, nodes=[3]) as third:
                    await shop.submit(nodes + third, [Restock("a", 1)])
            await shop.submit(nodes)
            slot = nodes[0].applied_through
            if diverges:
                await run_faulty_code(slot)
            else:
                # This case is a clean shutdown, which the node's own stop must not overtake.
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(DivergenceDetector, "stop_reason", lambda *_: "")
                    await run_faulty_code(slot)
            async with shop.running(made, nodes=[3]) as third:
                await shop.submit(nodes + third, [Reserve("a", 1)])
                await confirmed(made, third)

    async def within_time():
        with trio.fail_after(shop.WAIT_S):
            await run()

    trio.run(within_time)
    assert check_replay(made.data_directory(3), {"shop": machine}).commands == 5 + has_run


@pytest.mark.slow
def test_correct_code_starts_after_an_initial_member_diverged(tmp_path):
    made = shop.create_cluster(tmp_path, replicas=3)

    async def run_faulty_code(task_status):
        async with shop.running(made, shop.edited, [3]) as (node,):
            task_status.started()
            await node.wait_status(is_outvoted)

    async def run():
        with trio.fail_after(shop.WAIT_S):
            async with shop.running(made, nodes=[1, 2]) as nodes, trio.open_nursery() as nursery:
                await nursery.start(run_faulty_code)
                await shop.submit(nodes)

    trio.run(run)
    assert shop.read_stock(made) == 2


def flip_a_bit(path):
    data = bytearray(path.read_bytes())
    data[-60] ^= 1
    path.write_bytes(data)


def replace_with(make):
    return lambda path: (path.unlink(), make(path))


FAULTS = {
    "missing": os.unlink,
    "torn": lambda path: os.truncate(path, path.stat().st_size - 50),
    "corrupt": flip_a_bit,
    "zeros": lambda path: path.write_bytes(bytes(4096)),
    "directory": replace_with(os.mkdir),
    "FIFO": replace_with(os.mkfifo),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_missing_or_corrupt_results_file_never_stops_a_node(tmp_path, fault):
    made = shop.create_cluster(tmp_path)
    shop.write(made)
    path = made.data_directory(1) / RESULTS_FILE_NAME
    FAULTS[fault](path)
    with capture_logs() as events:
        shop.write(made, commands=[Reserve("a", 1)])
    warnings = sum("cannot be recorded" in each["event"] for each in events)
    if path.is_file():
        assert (warnings, check_replay(path.parent, {"shop": machine}).commands) == (0, 5)
    else:
        assert warnings == 1


def test_results_file_has_owner_only_permissions(tmp_path):
    written = shop.create_cluster(tmp_path)
    shop.write(written)
    assert stat.S_IMODE((written.data_directory(1) / RESULTS_FILE_NAME).stat().st_mode) == 0o600


def test_node_with_only_built_in_state_machines_writes_no_results_file(tmp_path):
    made = shop.create_cluster(tmp_path)
    with paxos.blocking.open_node(made, 1, machines={"config": EdgeConfig()}) as node:
        node.client.config.put("key", 1)
    assert list(made.data_directory(1).glob(RESULTS_GLOB)) == []


@pytest.mark.slow
def test_single_node_passes_the_replay_check_after_losing_its_last_batches(tmp_path):
    made = shop.create_cluster(tmp_path)
    directory = made.data_directory(1)
    shop.write(made)
    earlier = shutil.copytree(directory, tmp_path / "earlier")
    shop.write(made, commands=[Restock("a", 100)])
    shutil.copy(directory / RESULTS_FILE_NAME, earlier)
    shutil.rmtree(directory)
    earlier.rename(directory)
    shop.write(made, commands=[Restock("a", 1)] * 4)  # other values for the lost slots
    assert shop.read_stock(made) == 6
    assert check_replay(directory, {"shop": machine}).unrecorded == 0


@pytest.mark.parametrize("state", [shop.Shop], indirect=True)
def test_startup_error_for_unchanged_code_lists_a_mutating_query_as_a_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(shop.Left, "answer", lambda _, state: state.stock.setdefault("new", 0))
    made = shop.create_cluster(tmp_path)

    async def read_and_write():
        async with shop.running(made) as nodes:
            await shop.submit(nodes)
            await typed.Client(nodes[0].client, "shop").read(shop.Left("a"))
            await shop.submit(nodes)

    trio.run(read_and_write)
    why = refusal(made, machine)
    assert "a query or watch changes the state" in why
    assert "Python" not in why


def test_startup_error_after_a_python_upgrade_reports_both_versions_and_the_fix(
    tmp_path, monkeypatch
):
    made = shop.create_cluster(tmp_path)
    with monkeypatch.context() as patched:
        patched.setattr(record, "PYTHON_VERSION", "3.10")
        shop.write(made)
    why = refusal(made, shop.edited)
    assert f"recorded on Python 3.10, and this is Python {record.PYTHON_VERSION}" in why
    assert "`paxos snapshot`" in why


def test_node_restarts_even_if_its_untyped_state_machine_cannot_snapshot(tmp_path):
    def make(edit=""):
        made = shop.Versioned(edit)
        made.snapshot = lambda: ["text"]
        return made

    made = shop.create_cluster(tmp_path)
    shop.write(made, make)
    assert "with this code it is" in refusal(made, partial(make, "result"))
    assert shop.read_stock(made, make) == 2
