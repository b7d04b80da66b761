"""A ``typed.State``: atomic commands, validated writes, read-only queries, and its adoption."""

import copy
import dataclasses
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import Enum
from zoneinfo import ZoneInfo

import pytest

import paxos
from paxos import CommandFailed, RequiredPermission, Stamp, typed
from paxos.core.errors import ConfigurationInvalid
from tests.core.serving.deployments import Fleet

AT = Stamp(1, 0, 10)


class Kind(Enum):
    CASH = 1


@dataclass(frozen=True)
class Entry:
    amount: Decimal
    when: datetime | None = None


@dataclass
class Ledger(typed.State):
    money: dict[str, Decimal] = field(default_factory=dict)
    by_kind: dict[Kind, Entry] = field(default_factory=dict)
    entries: list[Entry] = field(default_factory=list)
    count: int = 0
    last: datetime | None = None


def ledger(action):
    """Return a machine with some data, each of whose hooks calls ``action`` with the state."""

    @dataclass
    class Timed(Ledger):
        def due(self):
            return action(self)

        def pass_time(self, at):
            action(self)

        def skip_numbers(self, least):
            action(self)

    @dataclass(frozen=True)
    class Do(typed.Command[Ledger, int | None]):
        def needs(self, state):
            yield RequiredPermission("write")
            action(state)

        def apply(self, state, at):
            return action(state)

    @dataclass(frozen=True)
    class Ask(typed.Query[Ledger, int | None]):
        def answer(self, state):
            return action(state)

    @dataclass(frozen=True)
    class Wait(typed.Watch[Ledger, int]):
        def answer(self, state):
            return action(state)

    machine = typed.Machine(Timed, Do, Ask, Wait)
    machine.state = Timed({"a": Decimal(1), "b": Decimal(2)}, {}, [Entry(Decimal(1))], 1)
    do, ask, wait = (typed.request_bytes(each()) for each in (Do, Ask, Wait))
    return machine, {
        "apply": lambda: machine.apply(do, AT),
        "pass_time": lambda: machine.pass_time(AT),
        "skip_numbers": lambda: machine.skip_numbers(5),
        "query": lambda: machine.query(ask),
        "watch": lambda: machine.watch(wait),
        "needs": lambda: list(machine.command_needs(do)),
        "due": machine.due,
        "program": lambda: action(machine.state),
    }


def change_everything(state):
    del state.money["a"]
    state.money["a"] = state.money["c"] = Decimal(5)
    state.by_kind = {Kind.CASH: Entry(Decimal(1))}
    state.entries.append(Entry(Decimal(2)))
    state.count += 1


@pytest.mark.parametrize("hook", ["apply", "pass_time", "skip_numbers"])
@pytest.mark.parametrize("error", [CommandFailed, ZeroDivisionError, TypeError, SystemExit])
def test_exception_in_a_command_or_hook_rolls_back_the_state(hook, error):
    def action(state):
        change_everything(state)
        raise error

    machine, calls = ledger(action)
    before = repr(machine.state), list(machine.snapshot())
    with pytest.raises(error):
        calls[hook]()
    assert (repr(machine.state), list(machine.snapshot())) == before


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda s: s.money.update(a=sum(())), r"money\['a'\]: 0 is not Decimal"),
        (lambda s: s.money.update({1: Decimal(1)}), r"money\[1\]: 1 is not str"),
        (lambda s: s.money.update(a=Decimal("sNaN")), r"money\['a'\]: a signaling NaN"),
        (lambda s: s.entries.append(Entry(1)), r"entries\[\]: Entry.amount: 1 is not Decimal"),
        (lambda s: setattr(s, "count", "1"), "count: '1' is not int"),
        (lambda s: setattr(s, "money", [1]), r"money: \[1\] is not a dict"),
        (lambda s: setattr(s, "money", {"a": 1}), r"money\['a'\]: 1 is not Decimal"),
        (lambda s: setattr(s, "cuont", 1), "cuont is not a field"),
        (lambda s: vars(s).update(hidden=1), "hidden is not a field"),
        (lambda s: delattr(s, "money"), "money cannot be deleted"),
        (lambda s: "text", "the result of Do: 'text' is not int"),
    ],
)
def test_invalid_write_fails_the_command_and_identifies_the_field(mistake, message):
    machine, calls = ledger(lambda state: change_everything(state) or mistake(state))
    before = repr(vars(machine.state))
    with pytest.raises(typed.StateError, match=message):
        calls["apply"]()
    assert repr(vars(machine.state)) == before


@pytest.mark.parametrize("hook", ["query", "watch", "needs", "due", "program"])
@pytest.mark.parametrize(
    ("change", "name"),
    [
        (lambda s: s.money.setdefault("new", Decimal(0)), "money"),
        (lambda s: s.entries.pop(), "entries"),
        (lambda s: setattr(s, "count", 7), "count"),
        (lambda s: setattr(s, "money", {}), "money"),
    ],
)
def test_only_commands_and_timers_can_change_the_state(hook, change, name):
    machine, calls = ledger(lambda state: [change(state), None][1])
    before = repr(machine.state)
    with pytest.raises(typed.StateError, match=f"{name} can be changed only by a command"):
        calls[hook]()
    assert repr(machine.state) == before


def test_value_reads_the_same_before_and_after_a_restore():
    when = datetime(2026, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))

    def action(state):
        change_everything(state)
        state.last = when
        state.entries.append(Entry(Decimal("1.50"), when))

    machine, calls = ledger(action)
    calls["apply"]()
    before = repr(machine.state)
    machine.restore(machine.snapshot())
    assert repr(machine.state) == before
    assert machine.state.last == machine.state.entries[-1].when == when


def test_copies_of_the_state_are_ordinary_dataclasses():
    machine, _ = ledger(lambda state: None)
    mine = copy.deepcopy(machine.state)
    assert mine == machine.state
    change_everything(mine)
    assert type(mine.money) is dict
    assert dataclasses.asdict(machine.state)["entries"] == [{"amount": 1, "when": None}]
    assert [(1, None)] in dataclasses.astuple(machine.state)
    assert dataclasses.replace(machine.state, count=5).count == 5


def test_snapshot_of_another_state_class_is_refused():
    @dataclass
    class Other(typed.State):
        money: dict[str, int] = field(default_factory=dict)

    source = typed.Machine(Ledger)
    for state in (Ledger({"a": Decimal(1)}), Ledger(count=1)):
        source.state = state
        with pytest.raises(ConfigurationInvalid, match="does not match"):
            typed.Machine(Other).restore(source.snapshot())


def test_wrong_field_type_raises_command_crashed_with_the_field_name():
    @dataclass(frozen=True)
    class Sum(typed.Command[Ledger, None]):
        def apply(self, state, at):
            state.money["a"] = sum(())

    with paxos.blocking.open_local({"m": lambda: typed.Machine(Ledger, Sum)}) as client:  # noqa: SIM117
        with pytest.raises(typed.StateError) as caught:
            typed.BlockingClient(client, "m").submit(Sum())
    assert isinstance(caught.value, paxos.CommandCrashed)
    assert str(caught.value) == "Ledger.money['a']: 0 is not Decimal"
    assert caught.value.slot > 0


# --- adoption -------------------------------------------------------------------------------------


@dataclass
class Plain:
    numbers: dict[str, int] = field(default_factory=dict)
    total: int = 0


@dataclass
class Adopted(typed.State):
    numbers: dict[str, int] = field(default_factory=dict)
    total: int = 0


@dataclass(frozen=True)
class Add(typed.Command[Plain, int]):
    amount: int | str

    def apply(self, state, at):
        state.numbers["last"] = self.amount
        if self.amount == -1:
            raise CommandFailed("negative")
        state.total += 1
        return state.total


def plain():
    return typed.Machine(Plain, Add)


def last_after(fleet, amount):
    fleet.write(typed.request_bytes(Add(amount)))
    return {machine.state.numbers["last"] for machine in fleet.machine.values()}


ADOPTIONS = {
    "same classes": lambda: typed.Machine(Adopted, Add, version=2),
    "previous": lambda: typed.Machine(Adopted, Add, version=2, previous=plain()),
    "migration": lambda: typed.Machine(Adopted, Add, version=2, migrate=lambda state, at: None),
}


@pytest.mark.slow
@pytest.mark.parametrize("adopted", ADOPTIONS.values(), ids=ADOPTIONS)
def test_switch_to_typed_state_enables_rollback_only_from_the_new_version(adopted):
    fleet = Fleet(plain, plain, plain)
    assert last_after(fleet, 5) == {5}
    fleet.deploy(adopted, 1, 2)
    assert last_after(fleet, -1) == {-1}
    fleet.deploy(adopted, 1)
    assert fleet.machine[1].state.numbers == {"last": -1}
    fleet.deploy(adopted, 3)
    assert fleet.versions() == [2, 2, 2]
    assert last_after(fleet, 6) == last_after(fleet, -1) == {6}
    fleet.deploy(adopted)
    assert [m.state for m in fleet.machine.values()] == [Adopted({"last": 6}, 2)] * 3


def test_switch_to_typed_state_waits_while_a_value_has_the_wrong_type():
    fleet = Fleet(plain, plain, plain)
    last_after(fleet, "text")
    fleet.deploy(ADOPTIONS["same classes"])
    assert fleet.versions() == [1, 1, 1]
    assert "numbers['last']: 'text' is not int" in fleet.status(fleet.leader).migration_error


def test_base_class_cannot_change_without_a_new_version():
    def adopted():
        return typed.Machine(Adopted, Add)

    for before, after, change in ((plain, adopted, "added"), (adopted, plain, "removed")):
        fleet = Fleet(before, before, before)
        last_after(fleet, 5)
        with pytest.raises(paxos.MachineIncompatible, match=f"typed.State was {change}.*version=2"):
            fleet.deploy(after, 3)


@pytest.mark.parametrize("new", [Plain, Adopted])
@pytest.mark.parametrize("moves", [False, True])
def test_migration_from_a_typed_state_preserves_its_items(new, moves):
    def move(old, at):
        made = new(old.numbers, old.total)
        old.numbers = {}
        return made

    previous = typed.Machine(Adopted, Add)
    machine = typed.Machine(new, Add, version=2, previous=previous, migrate=move if moves else None)
    machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True))
    machine.apply(typed.request_bytes(Add(5)), AT)
    machine.migrate(AT.at_version(2))
    assert machine.state == new({"last": 5}, 1)
    machine.apply(typed.request_bytes(Add(6)), AT)
    assert machine.state == new({"last": 6}, 2)
