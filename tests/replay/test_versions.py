"""Declared changes pass every check, and versions survive a backup and a disaster recovery."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial

import pytest
import trio
from click.testing import CliRunner

import paxos
from paxos import cluster, typed
from paxos.cli.data.backup import backup, restore
from paxos.cli.data.recover import recover
from paxos.core.errors import MachineIncompatible
from paxos.operations import disaster_recovery
from paxos.testing.processes import free_base_port
from paxos.testing.replay import ReplayDiffers, check_replay
from tests.replay import shop
from tests.replay.shop import Label, Left, Reserve, Restock, Shop, machine


@dataclass
class Depot:
    units: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Receive(typed.Command[Depot, int]):
    sku: str

    def apply(self, depot, at):
        depot.units[self.sku] += 1
        return depot.units[self.sku]


@dataclass(frozen=True)
class Units(typed.Query[Depot, int], name="Left"):
    sku: str

    def answer(self, depot):
        return depot.units.get(self.sku, 0)


def to_units(old, at):
    return Depot({sku: 10 * count for sku, count in old.stock.items()})


def second(migrate=to_units):
    """Version 2 has none of the commands of version 1, and another state."""
    return typed.Machine(Depot, Receive, Units, version=2, previous=machine(), migrate=migrate)


def second_alone():
    return typed.Machine(Depot, Receive, Units, version=2, oldest_version=2)


@dataclass(frozen=True)
class AddStock(typed.Command[Shop, int], name="Restock"):
    article: str = typed.field(name="sku")
    count: int

    def apply(self, state, at):
        return Restock(self.article, self.count).apply(state, at)


async def upgraded(node):
    """Wait until version 2 is in force."""
    with trio.fail_after(shop.WAIT_S):
        await node.wait_status(lambda status: status.machines["shop"].version == 2)


def switch(made, *, snapshot=False):
    """Run version 2, which brings the stock of the shop's history to 21."""

    async def run():
        async with shop.running(made, second) as nodes:
            await upgraded(nodes[0])
            if snapshot:
                await nodes[0].client.take_snapshot(nodes[0].url)
            await shop.submit(nodes, [Receive("a")])

    trio.run(run)


@pytest.mark.slow
@pytest.mark.parametrize("feature", [5, 6])
def test_new_version_passes_the_replay_check_before_and_after_activation(tmp_path, feature):
    made = shop.create_cluster(tmp_path, feature=feature)
    directory = made.data_directory(1)
    shop.write(made)
    assert check_replay(directory, {"shop": second}).migrated == {"shop": (1, 2)}
    with pytest.raises(ReplayDiffers, match=r"migration from version 1 to 2 fails.*KeyError"):
        check_replay(directory, {"shop": second(lambda old, at: old.stock["missing"])})
    with pytest.raises(ReplayDiffers, match=r"migration from version 1 to 2 fails"):
        check_replay(directory, {"shop": second(lambda old, at: Depot({"a": "text"}))})
    switch(made)
    report = check_replay(directory, {"shop": second})
    assert (report.commands, report.migrated) == (5, {})
    (directory / "machines.json").unlink()  # the strictest form of the schema check
    assert shop.read_stock(made, second) == 21
    with pytest.raises(ReplayDiffers, match=r"Receive\(sku='a'\) was 21.*is 3"):
        check_replay(directory, {"shop": second(lambda old, at: Depot(dict(old.stock)))})
    with pytest.raises(MachineIncompatible, match="cannot be rolled back"):
        shop.read_stock(made, machine)


@pytest.mark.slow
def test_old_version_can_be_deleted_once_a_snapshot_covers_it(tmp_path):
    made = shop.create_cluster(tmp_path)
    shop.write(made)
    switch(made, snapshot=True)
    report = check_replay(made.data_directory(1), {"shop": second_alone})
    assert report.commands == 1
    assert "from slot 1 was skipped" in report.notes[0]
    assert shop.read_stock(made, second_alone) == 21
    assert shop.read_stock(made, second) == 21


@pytest.mark.parametrize("feature", [5, 6])
def test_command_and_field_with_wire_names_can_be_renamed(tmp_path, feature):
    made = shop.create_cluster(tmp_path, feature=feature)
    shop.write(made)
    renamed = partial(typed.Machine, Shop, AddStock, Reserve, Label, Left)
    assert check_replay(made.data_directory(1), {"shop": renamed}).commands == 4
    assert shop.read_stock(made, renamed) == 2


def test_replay_still_rejects_a_command_logged_before_the_schema_added_it(tmp_path):
    made = shop.create_cluster(tmp_path)
    without_reserve = partial(typed.Machine, Shop, Restock, Left, check_determinism=False)
    shop.write(made, without_reserve)
    assert check_replay(made.data_directory(1), {"shop": machine}).commands == 4
    assert shop.read_stock(made, machine) == 5
    assert shop.read_stock(made, machine) == 5


def test_replay_must_not_apply_a_command_rejected_below_feature_level_6(tmp_path):
    made = shop.create_cluster(tmp_path, feature=5)
    shop.write(made, partial(typed.Machine, Shop, Restock, Left, check_determinism=False))
    with pytest.raises(MachineIncompatible, match=r"Reserve.*do not know.*`paxos snapshot`"):
        shop.read_stock(made, machine)


def test_disaster_recovery_refuses_changed_logic(tmp_path):
    made = replace(shop.create_cluster(tmp_path), machines={"shop": f"{shop.__name__}:edited"})
    shop.write(made)
    survivors = disaster_recovery.read_sources(made, [made.data_directory(1)])
    with pytest.raises(MachineIncompatible, match=r"Reserve\(sku='a', count=1\) was 4"):
        disaster_recovery.build_snapshot(made, disaster_recovery.merge_sources(made, survivors))


def invoke(command, *arguments):
    done = CliRunner().invoke(command, list(map(str, arguments)), catch_exceptions=False)
    assert done.exit_code == 0, done.output


def with_code(made, factory):
    made.path.write_text(cluster.dump(replace(made, machines={"shop": f"{__name__}:{factory}"})))
    return cluster.load(made.path)


def check_second_version(directory):
    """Check that a new cluster has run the migration exactly once."""
    made = cluster.load(directory / "cluster.toml")

    async def run():
        async with shop.running(made, second) as nodes:
            await upgraded(nodes[0])
            return await typed.Client(nodes[0].client, "shop").read(Units("a"))

    return trio.run(run)


@pytest.mark.slow
@pytest.mark.parametrize(("feature", "has_switched"), [(5, False), (6, False), (6, True)])
def test_backup_and_restore_keep_the_active_version(tmp_path, feature, has_switched):
    made = with_code(shop.create_cluster(tmp_path, feature=feature), "second")
    shop.write(made)
    if has_switched:
        switch(made)
    machines = {"shop": second() if has_switched else machine()}
    with paxos.blocking.open_node(made, 1, machines=machines):
        invoke(backup, tmp_path / "backup", "--config", made.path)
    options = ["--replicas", 1, "--base-port", free_base_port(1)]
    invoke(restore, tmp_path / "backup", tmp_path / "new", *options)
    assert check_second_version(tmp_path / "new") == 20 + has_switched


@pytest.mark.slow
@pytest.mark.parametrize(("has_switched", "snapshot"), [(0, False), (1, False), (1, True)])
def test_disaster_recovery_keeps_the_active_version(tmp_path, has_switched, snapshot):
    made = with_code(shop.create_cluster(tmp_path, replicas=3), "second")
    shop.write(made)
    if has_switched:
        switch(made, snapshot=snapshot)
    options = ["--replicas", 1, "--base-port", free_base_port(1), "--config", made.path]
    options += ["--from", made.data_directory(1), "--yes-lose-data", made.cluster]
    invoke(recover, tmp_path / "new", *options)
    assert check_second_version(tmp_path / "new") == 20 + has_switched
