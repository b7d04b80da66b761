"""Class definitions that would lose data are refused, and unusual ones restore exactly."""

import threading
from dataclasses import InitVar, dataclass, field
from datetime import datetime
from functools import cached_property
from typing import ClassVar

import pytest

from paxos import Stamp, typed

BASES = pytest.mark.parametrize("base", [object, typed.State])


@dataclass
class Total:
    total: int = 0


@dataclass(frozen=True)
class NextId(typed.Command[object, None]):
    def apply(self, state, at):
        state.last_id += 1


def restarted(made, **values):
    machine, restored = typed.Machine(made), typed.Machine(made)
    state = made()
    for name, value in values.items():
        setattr(state, name, value)
    machine.state = state
    restored.restore(machine.snapshot())
    return restored.state


@BASES
def test_unannotated_counter_attribute_is_rejected(base):
    @dataclass
    class Orders(base):
        last_id = 0

    with pytest.raises(TypeError, match=r"Orders\.last_id is not a field.*type annotation"):
        typed.Machine(Orders, NextId)


@BASES
def test_unannotated_table_attribute_is_rejected(base):
    @dataclass
    class Orders(base):
        orders = {}  # noqa: RUF012

    with pytest.raises(TypeError, match=r"Orders\.orders is not a field"):
        typed.Machine(Orders)


@BASES
@pytest.mark.parametrize("default", [0, field(default=0)])
def test_subclass_without_the_decorator_is_refused(base, default):
    @dataclass
    class First(base):
        total: int = 0

    class Second(First):
        last_id: int = default

    with pytest.raises(TypeError, match=r"Second\.last_id is not a field.*add @dataclass"):
        typed.Machine(Second, NextId)


@BASES
def test_state_class_may_define_constants(base):
    @dataclass
    class Fees(base):
        LIMIT = 100
        RATES = {"a": 1}  # noqa: RUF012
        minimum: ClassVar[int] = 1
        total: int = 0

    assert restarted(Fees, total=5).total == 5


def test_plain_state_may_have_constants_caches_and_derived_attributes():
    @dataclass
    class Users:
        fee = 3
        _memo = None
        names: dict[int, str] = field(default_factory=dict)

        def __post_init__(self):
            self.lock = threading.Lock()
            self.ids = {name: number for number, name in self.names.items()}

        @cached_property
        def motto(self):
            return "hello"

    state = restarted(Users, names={1: "ann"}, ids={"ann": 1}, _memo={"a": 1}, motto="hello")
    assert (state.names, state.ids) == ({1: "ann"}, {"ann": 1})


@pytest.mark.parametrize("name", ["totl", "_last_id"])
def test_snapshot_of_a_plain_state_with_an_undeclared_attribute_is_refused(name):
    with pytest.raises(TypeError, match=rf"Total\.{name} is not a field, so a restart would lose"):
        restarted(Total, **{name: 5})


def test_state_class_that_is_frozen_or_has_derived_attributes_is_rejected():
    @dataclass
    class Cached(typed.State):
        @cached_property
        def size(self):
            return 0

    @dataclass
    class Derived(typed.State):
        def __post_init__(self):
            self.index = {}

    @dataclass(frozen=True)
    class Frozen(typed.State):
        total: int = 0

    for made, fix in (
        (Cached, "use @property"),
        (Derived, "sets index"),
        (Frozen, "remove frozen"),
    ):
        with pytest.raises(TypeError, match=fix):
            typed.Machine(made)


@BASES
def test_state_with_an_unusual_constructor_is_restored_exactly(base):
    @dataclass
    class NoInit(base):
        total: int = field(default=0, init=False)

    @dataclass
    class OwnInit(base):
        total: int

        def __init__(self):
            self.total = 0

    @dataclass
    class Seeded(base):
        seed: InitVar[int] = 3
        total: int = 0

        def __post_init__(self, seed):
            self.total = seed

    @dataclass
    class Converting(base):
        total: int = 1

        def __post_init__(self):
            self.total *= 100

    @dataclass
    class Validating(base):
        total: int = 0

        def __post_init__(self):
            if self.total:
                raise ValueError

    @dataclass(slots=True)
    class Slotted(base):
        total: int = 0

    for made in (NoInit, OwnInit, Seeded, Converting, Validating, Slotted):
        assert restarted(made, total=6).total == 6, made
        assert restarted(made).total == made().total, made


def test_post_init_of_a_plain_state_does_not_alter_restored_values():
    @dataclass
    class Cents:
        money: dict[str, int] = field(default_factory=dict)

        def __post_init__(self):
            for name in self.money:
                self.money[name] *= 100

    assert restarted(Cents, money={"a": 6}).money == {"a": 6}


async def asynchronous(self, *arguments):
    pass


def generator(self, *arguments):
    yield


@pytest.mark.parametrize(
    ("kind", "members", "message"),
    [
        (typed.Command, {"apply": asynchronous}, "apply cannot be async"),
        (typed.Command, {"apply": generator}, "apply cannot be a generator"),
        (typed.Command, {"aply": lambda self, state, at: None}, "has no method apply"),
        (typed.Command, {"apply": lambda self, state: None}, r"use `def apply\(self, state, at\)`"),
        (typed.Query, {"apply": lambda self, state, at: None}, "has no method answer"),
        (typed.Watch, {"answer": asynchronous}, "answer cannot be async"),
        (typed.Query, {"answer": lambda s, t: 1, "needs": asynchronous}, "needs cannot be async"),
    ],
)
def test_request_with_a_missing_or_invalid_handler_method_is_rejected(kind, members, message):
    class Base(kind[Total, None]):
        pass

    with pytest.raises(TypeError, match=message):
        typed.Machine(Total, dataclass(frozen=True)(type("Request", (Base,), members)))


def test_request_declared_for_another_state_class_requires_matching_fields():
    @dataclass(frozen=True)
    class Reset(typed.Command[Total, None]):
        def apply(self, state, at):
            state.total = 0

    @dataclass
    class Other(typed.State):
        count: int = 0

    @dataclass
    class Wider(Other):
        total: int = 1

    with pytest.raises(TypeError, match=r"Reset is declared for the state Total.*no field total"):
        typed.Machine(Other, Reset)
    machine = typed.Machine(Wider, Reset)
    machine.apply(typed.request_bytes(Reset()), Stamp(1, 0, 0))
    assert machine.state.total == 0


def due_as_datetime(self) -> datetime | None:
    return None


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"due": due_as_datetime, "pass_time": lambda self, at: None}, r"must return int \| None"),
        ({"due": lambda self: None, "pass_time": asynchronous}, "pass_time cannot be async"),
        ({"due": lambda self: None, "pass_tme": lambda self, at: None}, "timers need both"),
        ({"skip_numbers": lambda self: None}, r"must be skip_numbers\(self, least\)"),
    ],
)
def test_invalid_state_hook_is_rejected(members, message):
    with pytest.raises(TypeError, match=message):
        typed.Machine(dataclass(type("Timers", (typed.State,), members)))
