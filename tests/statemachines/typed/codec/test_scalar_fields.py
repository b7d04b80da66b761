"""A loaded record is stored again exactly if it has changed, whichever way the commit finds out."""

import math
from dataclasses import dataclass, field

import pytest

from paxos import Stamp, typed
from statemachines.typed.codec.stored import StoredForm


@dataclass
class EarlierAccount:
    tags: list[str]
    rate: float
    owner: str
    balance: int


@dataclass
class Account:
    balance: int
    owner: str
    rate: float
    tags: list[str]


@dataclass
class EarlierBank(typed.State):
    accounts: dict[str, EarlierAccount] = field(default_factory=dict)


@dataclass
class Bank(typed.State):
    accounts: dict[str, Account] = field(default_factory=dict)


@dataclass(frozen=True)
class Edit(typed.Command[Bank, None]):
    source: str

    def apply(self, state, at):
        exec(self.source, {"account": state.accounts["ann"]})


@pytest.fixture
def bank():
    """A machine whose one account was written with its fields in another order."""
    earlier = typed.Machine(EarlierBank)
    earlier.state = EarlierBank({"ann": EarlierAccount([], math.nan, "Ann", 1)})
    machine = typed.Machine(Bank, Edit, check_determinism=False)
    machine.restore(earlier.snapshot())
    return machine


def is_stored(machine, source):
    before = list(machine.snapshot())
    machine.apply(typed.request_bytes(Edit(source)), Stamp(1, 0, 0))
    has_changed = list(machine.snapshot()) != before
    assert bool(machine._paxos_take_effect()) == has_changed
    assert not machine._store._cells["accounts"].table._rows
    return has_changed


@pytest.mark.parametrize(
    "source",
    ["pass", "account.balance += 1; account.balance -= 1", "account.rate = float('nan')"],
)
def test_unchanged_record_of_an_earlier_class_keeps_its_bytes(bank, source):
    assert not is_stored(bank, source)


@pytest.mark.parametrize(
    "source",
    ["account.balance = 2", "account.balance = True", "account.rate = 0", "account.tags += 'x'"],
)
def test_changed_record_is_stored_also_if_its_scalars_are_equal(bank, source):
    assert is_stored(bank, source)


def test_record_with_a_changed_scalar_is_decoded_only_once(bank):
    form = bank._store._cells["accounts"].form
    form.load = lambda _: pytest.fail("the commit has decoded the record")
    assert is_stored(bank, "account.owner = 'Anne'")


class Lowercase:
    def __set_name__(self, cls, name):
        self.name = name

    def __get__(self, record, cls):
        return "" if record is None else vars(record)[self.name]

    def __set__(self, record, value):
        vars(record)[self.name] = value.lower()


@dataclass
class WithDescriptor:
    count: int
    name: str = Lowercase()


@dataclass(frozen=True)
class Checked:
    count: int

    def __post_init__(self):
        pass


@dataclass
class WithConstructor:
    count: int
    part: Checked


@dataclass
class WithFloatKeys:
    count: int
    shares: dict[float, int]


@pytest.mark.parametrize("cls", [WithDescriptor, WithConstructor, WithFloatKeys])
def test_record_whose_second_encoding_may_run_code_or_fail_is_always_compared_in_full(cls):
    assert not StoredForm(cls).is_passive
