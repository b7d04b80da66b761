"""Edits to a typed machine, rolled out node by node in a stepped cluster."""

from __future__ import annotations

import sys
import types
from itertools import count

import pytest

from paxos.core.errors import MachineIncompatible
from paxos.core.state_machine import CommandFailed, RequiredPermission, Stamp
from statemachines.typed.requests.base import NOT_KNOWN
from statemachines.typed.values.encoding import from_bytes, to_bytes
from tests.core.serving.deployments import Fleet
from tests.upgrade.old_schemas import with_old_rules

SOURCE = """
import enum
from dataclasses import dataclass, field
import paxos
from paxos import typed

class Unit(enum.Enum):
    PIECE = 1

@dataclass(frozen=True)
class Level:
    count: int
    version: int

@dataclass
class Shop:
    stock: dict[str, int] = field(default_factory=dict)
    sold: int = 0

@dataclass(frozen=True)
class Add(typed.Command[Shop, Level]):
    sku: str
    count: int = 1
    unit: Unit = Unit.PIECE

    def apply(self, shop, at):
        shop.stock[self.sku] = shop.stock.get(self.sku, 0) + self.count
        return Level(shop.stock[self.sku], at.version)

@dataclass(frozen=True)
class Clear(typed.Command[Shop, None]):
    def apply(self, shop, at):
        shop.stock.clear()

def machine():
    return typed.Machine(Shop, Add)
"""

WITH_CLEAR = ("Shop, Add", "Shop, Add, Clear")
WITH_NOTE = ("= Unit.PIECE\n", "= Unit.PIECE\n    note: str = ''\n")
WITH_BOX = ("PIECE = 1", "PIECE = 1\n    BOX = 2")
WITH_OWNER = ("sold: int = 0\n", "sold: int = 0\n    owner: str = ''\n")
WITH_TIMER = (
    "sold: int = 0\n",
    "sold: int = 0\n    def due(self): return None if self.sold else 0\n"
    "    def pass_time(self, at): self.sold = at.version\n",
)
WITH_NEEDS = (
    "= Unit.PIECE\n",
    "= Unit.PIECE\n    def needs(self, shop): return paxos.RequiredPermission('write', self.sku)\n",
)
VERSION_2 = ("Shop, Add", "Shop, Add, version=2")
RENAMED_STOCK = ("stock", "shelves")

_numbers = count()


@pytest.fixture
def release(monkeypatch):
    """Return a function that edits the source, and returns its machine factory."""

    def edited(*edits, **names):
        source = SOURCE
        for old, new in edits:
            assert old in source
            source = source.replace(old, new)
        module = types.ModuleType(f"shop_{next(_numbers)}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        vars(module).update(names)
        exec(compile(source, module.__name__, "exec", dont_inherit=True), vars(module))
        return module.machine

    return edited


def command(name="Add", **fields):
    return to_bytes((name, {"sku": "a", **fields} if name == "Add" else fields))


def add(fleet, **fields):
    data = fleet.write(command(**fields))
    return data.decode() if data.startswith(NOT_KNOWN.encode()) else from_bytes(data)


def running(code, **options):
    fleet = Fleet(code, code, code, **options)
    assert add(fleet, count=10)["count"] == 10
    return fleet


def states(fleet):
    return [vars(fleet.machine[node].state) for node in sorted(fleet.replicas)]


# --- additions ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("edit", "request_", "disabled", "detail"),
    [
        (WITH_CLEAR, command("Clear"), "Clear", ""),
        (WITH_NOTE, command(note="x"), "Add.note", ": Add has no field 'note'"),
        (WITH_BOX, command(unit="BOX"), "Add.unit", "BOX"),
        (("count: int = 1", "count: float = 1"), command(count=1.0), "Add.count", "Add.count"),
    ],
    ids=["command", "field", "enum member", "wider type"],
)
def test_schema_addition_is_rejected_until_every_member_supports_it(
    release, edit, request_, disabled, detail
):
    fleet = running(release())
    fleet.deploy(release(edit), 1, 2)
    refusal = fleet.write(request_).decode()
    assert refusal.startswith(NOT_KNOWN)
    assert detail in refusal
    assert states(fleet) == [{"stock": {"a": 10}, "sold": 0}] * 3
    assert fleet.status(1).disabled == [disabled]
    assert add(fleet)["count"] == 11
    fleet.deploy(release(edit), 3)
    assert NOT_KNOWN.encode() not in fleet.write(request_)
    assert not fleet.status(1).disabled


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edit", "request_", "why"),
    [
        (WITH_CLEAR, command("Clear"), "there is no command named 'Clear'"),
        (WITH_NOTE, command(note="x"), "Add has no field 'note'"),
    ],
    ids=["command", "field"],
)
def test_rollback_works_unless_the_log_uses_the_schema_addition(release, edit, request_, why):
    fleet = running(release(edit))
    fleet.deploy(release(), 3)
    assert fleet.write(request_).startswith(NOT_KNOWN.encode())
    fleet.deploy(release(edit), 3)
    fleet.write(request_)
    with pytest.raises(MachineIncompatible, match=why):
        fleet.deploy(release(), 3)
    fleet.deploy(release(edit), 3)
    fleet.snapshot_all()
    fleet.deploy(release())
    assert fleet.write(request_).startswith(NOT_KNOWN.encode())


@pytest.mark.parametrize("junk", [b"", b"\xc1", to_bytes(((), ())), to_bytes(({}, {})), b"\x01"])
def test_malformed_command_is_rejected_during_a_rolling_upgrade(release, junk):
    fleet = running(release())
    fleet.deploy(release(WITH_CLEAR), 1)
    assert fleet.write(junk) == NOT_KNOWN.encode()


def test_renames_that_keep_wire_names_are_compatible(release):
    renamed = release(
        (
            "Add(typed.Command[Shop, Level])",
            "Put(typed.Command[Shop, Level], name='Add')",
        ),
        ("Shop, Add", "Shop, Put"),
        ("= field(", "= typed.field(name='STOCK', "),
        RENAMED_STOCK,
        ("STOCK", "stock"),
    )
    fleet = running(release())
    before = fleet.status(1).activated_at
    fleet.deploy(renamed, 1)
    fleet.snapshot_all()
    fleet.deploy(renamed, 2, 3)
    assert add(fleet)["count"] == 11
    assert fleet.status(1).activated_at == before


# --- edits that need a version --------------------------------------------------------------------

SWAPPED = ("count: int\n    version: int", "version: int\n    count: int")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edits", "why"),
    [
        ([WITH_OWNER], r"state.owner is new. Declare a new version .*version=2"),
        ([RENAMED_STOCK], r"state.stock was removed or renamed. Keep the old classes"),
        ([RENAMED_STOCK, VERSION_2], r"state.stock was removed or renamed. Keep the old classes"),
        ([("sold: int = 0", "sold: int = 5")], r"default of state.sold has changed"),
        ([("count: int = 1", "count: int = 2")], r"default of Add.count has changed. Restore it"),
        ([("sku: str", "sku: bytes")], r"type of Add.sku has changed from str to bytes"),
        ([("sku: str", "sku: str\n    bin: str")], r"Add.bin is new and has no default"),
        ([("Shop, Level", "Shop, int")], r"type of Add's result has changed"),
        ([("version: int", "version: int\n    x: int = 0")], r"result.x is new. Declare a new"),
        ([SWAPPED], r"fields of Add's result were reordered"),
        ([SWAPPED, VERSION_2], r"reordered.* Restore the order"),
        ([WITH_TIMER], r"timers were added. Declare a new version"),
        ([WITH_NEEDS], r"Add.needs was added. Declare a new version"),
        ([("Add", "Put")], r"no command named 'Add'. To rename a class or field, keep its wire"),
    ],
)
def test_undeclared_change_is_refused_at_startup_and_loses_nothing(release, edits, why):
    fleet = running(release())
    with pytest.raises(MachineIncompatible, match=why):
        fleet.deploy(release(*edits), 3)
    fleet.stop(3)
    fleet.run(2.0)
    assert add(fleet)["count"] == 11
    fleet.deploy(release(), 3)
    assert states(fleet) == [{"stock": {"a": 11}, "sold": 0}] * 3


@pytest.mark.parametrize(("edit", "why"), [(WITH_TIMER, "timers were"), (WITH_NEEDS, "needs was")])
def test_removing_a_hook_without_keeping_the_old_classes_is_rejected(release, edit, why):
    fleet = running(release(edit))
    with pytest.raises(MachineIncompatible, match=f"{why} removed. Keep the old classes"):
        fleet.deploy(release(VERSION_2), 3)


def test_additions_to_classes_shared_by_two_versions_wait_for_activation(release):
    def migrate(shop, at):
        shop.owner = f"since version {at.version}"

    declared = ("Shop, Add", "Shop, Add, Clear, version=2, migrate=migrate")
    new = release(WITH_OWNER, WITH_TIMER, WITH_NEEDS, declared, migrate=migrate)
    fleet = running(release())
    fleet.deploy(new, 1, 2)
    fleet.snapshot_all()
    assert add(fleet) == {"count": 11, "version": 1}
    assert len({replica.snapshots.latest for replica in fleet.replicas.values()}) == 1
    assert list(fleet.machine[1].command_needs(command())) == [RequiredPermission("write")]
    fleet.deploy(new, 3)
    assert add(fleet) == {"count": 12, "version": 2}
    assert states(fleet) == [{"stock": {"a": 12}, "sold": 2, "owner": "since version 2"}] * 3
    assert list(fleet.machine[1].command_needs(command())) == [RequiredPermission("write", "a")]


def migrating(release, body):
    declared = f"Shop, Add, Clear, version=2, previous=old(), migrate=lambda old, at: {body}"
    return release(RENAMED_STOCK, ("Shop, Add", declared), old=release())


@pytest.mark.slow
def test_previous_classes_run_until_version_activation_and_can_be_deleted_after_it(release):
    new = migrating(release, "Shop(old.stock)")
    fleet = running(release())
    fleet.snapshot_all()
    fleet.deploy(new, 1, 2)
    assert add(fleet) == {"count": 11, "version": 1}
    fleet.deploy(new, 3)
    fleet.deploy(release(RENAMED_STOCK, ("Shop, Add", "Shop, Add, version=2, oldest_version=2")))
    assert add(fleet) == {"count": 12, "version": 2}
    assert states(fleet) == [{"shelves": {"a": 12}, "sold": 0}] * 3


def test_previous_classes_with_a_compatible_state_need_no_migration(release):
    declared = ("Shop, Add", "Shop, Add, version=2, previous=old()")
    fleet = running(release())
    fleet.deploy(release(WITH_OWNER, declared, old=release()))
    assert states(fleet) == [{"stock": {"a": 10}, "sold": 0, "owner": ""}] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "why"),
    [
        ("Shop(old.stock.pop('a') / 0)", "ZeroDivisionError"),
        ("old", "must return a shop_"),
        ("Shop({'a': 'ten'})", "Shop.shelves"),
    ],
)
def test_migration_that_fails_leaves_the_cluster_running_and_can_be_rolled_back(release, body, why):
    fleet = running(release())
    fleet.deploy(migrating(release, body))
    assert why in fleet.status(fleet.leader).migration_error
    assert add(fleet) == {"count": 11, "version": 1}
    fleet.deploy(release())
    assert add(fleet) == {"count": 12, "version": 1}


def test_commands_of_the_next_version_stay_disabled_while_its_migration_fails(release):
    declared = ("Shop, Add", "Shop, Add, Clear, version=2, migrate=lambda shop, at: 1 / 0")
    fleet = running(release())
    fleet.deploy(release(declared))
    assert fleet.write(command("Clear")) == NOT_KNOWN.encode()


def test_members_that_disagree_about_the_next_version_do_not_activate_it(release):
    fleet = running(release())
    fleet.deploy(release(VERSION_2), 1, 2)
    fleet.deploy(release(WITH_OWNER, VERSION_2), 3)
    assert add(fleet) == {"count": 11, "version": 1}
    fleet.deploy(release(VERSION_2), 3)
    assert add(fleet) == {"count": 12, "version": 2}


def test_new_cluster_starts_at_the_newest_version_without_a_migration(release):
    fleet = running(migrating(release, "1 / 0"))
    assert states(fleet) == [{"shelves": {"a": 10}, "sold": 0}] * 3


def test_hooks_that_older_releases_ignore_wait_for_a_schema(release):
    machine = release(WITH_TIMER, WITH_NEEDS)()
    assert machine.due() is not None
    with_old_rules(machine).adopt(1, b"")
    assert machine.due() is None
    assert list(machine.command_needs(command())) == [RequiredPermission("write")]


# --- without a node -------------------------------------------------------------------------------


def test_standalone_state_machine_starts_at_its_newest_version(release):
    machine = migrating(release, "1 / 0")()
    assert from_bytes(machine.apply(command(), Stamp(1, 0, 0))) == {"count": 1, "version": 2}
    assert repr(machine) == "<typed.Machine of Shop, version 2: Add, Clear>"


def test_old_and_new_code_require_the_same_permissions_for_an_inactive_field(release):
    old, new = release(WITH_NEEDS)(), release(WITH_NEEDS, WITH_NOTE)()
    schema = new.common_schema(1, [old.describe(), new.describe()], b"", True)
    for machine in (old, new):
        machine.adopt(1, schema)
        assert list(machine.command_needs(command(note="x"))) == [RequiredPermission("write")]
        with pytest.raises(CommandFailed):
            machine.apply(command(note="x"), Stamp(1, 0, 0))
    old.adopt(1, new.common_schema(1, [new.describe()], b"", True))
    with pytest.raises(MachineIncompatible):  # a denial here would hide the divergence
        old.command_needs(command(note="x"))


@pytest.mark.parametrize("described", [b"", b"{", b"[]", b"[1]", b'[{"first":1,"last":1}]'])
def test_unreadable_schema_description_blocks_activation(release, described):
    machine = release()()
    assert machine.common_schema(1, [machine.describe(), described], b"", True) is None


@pytest.mark.parametrize(
    ("arguments", "edits", "why"),
    [
        ("version=0", [], "version= must be an integer of at least 1"),
        ("version='2'", [], "version= must be an integer"),
        ("version=2, oldest_version=3", [], "at least 3"),
        ("oldest_version=0", [], "oldest_version= must be"),
        ("previous=old()", [], "at least 2"),
        ("version=2, previous=old", [], "call it"),
        ("version=2, previous=old(), oldest_version=1", [], "belongs on the machine"),
        ("migrate=print", [], "would never run"),
        ("version=3, migrate=print", [], r"migrate=\{2: function\}"),
        ("version=3, migrate={4: print}", [], "version 4 would never run"),
        ("version=3, migrate={3: 'print'}", [], "must be a function"),
        ("version=2, previous=old()", [RENAMED_STOCK], "version 2 needs migrate="),
        ("version=2, previous=old()", [("count: int = 1", "count: int = 2")], "change meaning"),
    ],
)
def test_inconsistent_version_arguments_are_rejected(release, arguments, edits, why):
    with pytest.raises(TypeError, match=why):
        release(*edits, ("Shop, Add", f"Shop, Add, {arguments}"), old=release())()
