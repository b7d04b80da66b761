"""A node refuses to start if changed code cannot replay the commands in its log."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, field, make_dataclass, replace
from pathlib import Path

import pytest

import paxos
from paxos import cluster as cluster_file
from paxos import typed
from paxos.core.serving.roster import ROSTER_NAME
from paxos.operations import disaster_recovery
from paxos.testing.processes import free_base_port
from statemachines.typed.values.encoding import from_bytes
from tests.earlier_release import earlier_release
from tests.waiting import wait_until


@dataclass
class Stock:
    count: int = 0


@dataclass(frozen=True)
class Count(typed.Query[Stock, int]):
    def answer(self, state):
        return state.count


class Adds(typed.Command[Stock, int]):
    def apply(self, state, at):
        state.count += next(iter(vars(self).values())) * getattr(self, "packs", 1)
        return state.count


def command(name="Restock", *fields):
    fields = fields or [("amount", int), ("packs", int, field(default=1))]
    return make_dataclass(name, fields, bases=(Adds,), frozen=True)


Restock = command()


BEFORE_ACTIVATIONS = [("segments", 5), ("sqlite", 5)]


@pytest.fixture
def old_release():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(params=[*BEFORE_ACTIVATIONS, ("segments", 6)], ids=str)
def file(request, tmp_path, old_release):
    storage, feature = request.param
    made = cluster_file.bootstrap_cluster(
        tmp_path / "c",
        replicas=1,
        machines={"stock": "unused:unused"},
        storage=storage,
        base_port=free_base_port(1),
    )
    old_release.enter_context(earlier_release())  # the raise would end the check at each start
    return replace(made, feature=feature)


def node_with(file, *commands, name="stock"):
    machines = {name: typed.Machine(Stock, Count, *commands, check_determinism=False)}
    return paxos.blocking.open_node(file, 1, machines=machines)


def restock(file):
    # The last command of a run is accepted on disk, but not yet marked as decided there.
    with node_with(file, Restock) as node:
        done = node.client.submit("stock", typed.request_bytes(Restock(100)))
    assert from_bytes(done.data) == 100


def count(file, *commands):
    with node_with(file, *commands) as node:
        return read_count(node)


def read_count(node):
    """Use the request format of that time. A typed client needs feature level 8."""
    return from_bytes(node.client.read("stock", typed.request_bytes(Count())).data)


def contents(file):
    paths = file.data_directory(1).iterdir()
    return {path.name: path.read_bytes() for path in paths if path.name != "lock"}


CHANGES = {
    "class renamed": command("AddStock"),
    "field renamed": command("Restock", ("n", int), ("packs", int, field(default=1))),
    "type changed": command("Restock", ("amount", str), ("packs", int, field(default=1))),
    "required field added": command("Restock", ("amount", int), ("shelf", int)),
    "default changed": command("Restock", ("amount", int), ("packs", int, field(default=2))),
}


@pytest.mark.slow
@pytest.mark.parametrize("changed", CHANGES.values(), ids=CHANGES)
def test_incompatible_command_change_blocks_startup_without_modifying_data(file, changed):
    restock(file)
    before = contents(file)
    with pytest.raises(paxos.ConfigurationInvalid, match=r"'stock'.*slot \d+.*Restock"):
        count(file, changed)
    assert contents(file) == before
    assert count(file, Restock) == 100


def test_renamed_state_machine_is_refused(file):
    restock(file)
    with (
        pytest.raises(paxos.ConfigurationInvalid, match=r"'stock'.*does not run"),
        node_with(file, Restock, name="inventory"),
    ):
        pass
    assert count(file, Restock) == 100


def test_new_commands_and_optional_fields_can_be_added_and_removed_while_unused(file):
    restock(file)
    wider = command(
        "Restock", ("amount", int), ("packs", int, field(default=1)), ("by", str, field(default=""))
    )
    assert count(file, wider, command("Other")) == 100
    assert count(file, Restock) == 100


def refuse_unknown_requests(file):
    with node_with(file, Restock) as node:
        for data in (typed.request_bytes(command("Later")(1)), typed.request_bytes(Count()), b"?"):
            with pytest.raises(paxos.CommandFailed):
                node.client.submit("stock", data)
        with pytest.raises(paxos.CommandFailed):
            node.client.submit("misspelled", b"?")


def test_commands_that_were_refused_as_unknown_never_block_a_start(file):
    restock(file)
    refuse_unknown_requests(file)
    assert count(file, Restock) == 100
    assert count(file, Restock, command("Other")) == 100


def test_added_state_machine_never_applies_commands_that_were_rejected(file, old_release):
    with node_with(file, Restock) as node, pytest.raises(paxos.CommandFailed):
        node.client.config.put("rejected", 1)
    machines = {"stock": typed.Machine(Stock, Count, Restock)}
    with pytest.raises(paxos.ConfigurationInvalid, match=r"'config' is new.*paxos snapshot"):
        paxos.blocking.open_node(file, 1, machines=machines, builtins=True).close()
    old_release.close()
    with node_with(file, Restock) as node:
        # The leader records the roster at one of its next heartbeats.
        wait_until(lambda: ROSTER_NAME in node._node._replica.executor.versions.active)
        node.client.take_snapshot(node.url)
    with paxos.blocking.open_node(file, 1, machines=machines, builtins=True) as node:
        assert node.client.config.get("rejected").value is None


def test_command_can_be_removed_once_a_snapshot_covers_it(file):
    restock(file)
    with node_with(file, Restock) as node:
        assert read_count(node) == 100
        node.client.take_snapshot(node.url)
    assert count(file, command("AddStock")) == 100


@pytest.mark.parametrize("spoil", [Path.unlink, lambda path: path.write_bytes(b"\xff{")])
def test_log_is_checked_if_the_schema_file_is_missing_or_corrupt(file, spoil):
    restock(file)
    spoil(file.data_directory(1) / "machines.json")
    with pytest.raises(paxos.ConfigurationInvalid, match="Restock"):
        count(file, command("AddStock"))
    assert count(file, Restock) == 100


@pytest.mark.parametrize("file", BEFORE_ACTIVATIONS, ids=str, indirect=True)
def test_empty_schema_file_overrides_the_replay_check(file):
    restock(file)
    refuse_unknown_requests(file)
    schemas = file.data_directory(1) / "machines.json"
    schemas.unlink()
    with pytest.raises(paxos.ConfigurationInvalid, match=r"Later.*empty file .*machines\.json"):
        count(file, Restock)
    schemas.touch()
    assert count(file, Restock) == 100


def renamed():
    return typed.Machine(Stock, Count, command("AddStock"))


def test_disaster_recovery_refuses_code_that_cannot_replay_the_log(file):
    restock(file)
    file = replace(file, machines={"stock": f"{__name__}:renamed"})
    remains = disaster_recovery.merge_sources(
        file, disaster_recovery.read_sources(file, [file.data_directory(1)])
    )
    with pytest.raises(paxos.ConfigurationInvalid, match="Restock"):
        disaster_recovery.build_snapshot(file, remains)
