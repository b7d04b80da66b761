"""The checksum of a command's effect differs exactly if the command leaves another state."""

from __future__ import annotations

from dataclasses import dataclass, field, make_dataclass
from datetime import time
from decimal import Decimal
from enum import StrEnum
from fractions import Fraction  # noqa: F401 - used by the code under test
from zoneinfo import ZoneInfo  # noqa: F401 - likewise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos import CommandFailed, MachineIncompatible, Stamp, typed

AT = Stamp(1, 0, 1)


@dataclass
class Item:
    count: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass
class Depot(typed.State):
    numbers: dict[str, float] = field(default_factory=dict)
    items: dict[int, Item] = field(default_factory=dict)
    ordered: typed.SortedMap[str, float] = field(default_factory=typed.SortedMap)
    journal: list[float] = field(default_factory=list)
    prices: dict[Decimal, int] = field(default_factory=dict)
    total: float = 0
    pairs: dict[tuple[str, int], int] = field(default_factory=lambda: {("a", 1): 0, ("b", 1): 0})
    hours: dict[time, int] = field(default_factory=lambda: {time(9): 0})
    other: float = 0


class Letter(StrEnum):
    A = "a"


def run(*changes):
    """Apply each function as a command. Return the effect of the last one, and the snapshot."""

    @dataclass(frozen=True)
    class Change(typed.Command[Depot, None]):
        position: int

        def apply(self, depot, at):
            changes[self.position](depot)

    machine = typed.Machine(Depot, Change, check_determinism=False)
    for position in range(len(changes)):
        machine._paxos_take_effect()
        machine.apply(typed.request_bytes(Change(position)), AT)
    return machine._paxos_take_effect(), list(machine.snapshot())


def code(text):
    return lambda depot: exec(text, {**globals(), "d": depot})


FILL = code(
    "d.numbers.update(a=1, b=2); d.ordered.update(a=1, b=2); d.journal += [1, 2, 3]"
    "; d.items[1] = Item(); d.prices[Decimal(1)] = 1"
)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("pass", "d.numbers['a'] = 1; d.total = 0; d.journal = [1, 2, 3]; d.items[1] = Item()"),
        ("d.total = 1; d.other = 2", "d.other = 2; d.total = 1"),
        ("d.numbers.update(a=5, b=6)", "d.numbers.update(b=6, a=5)"),
        ("d.numbers['a'] = 5", "d.numbers[Letter.A] = 5"),
        ("d.pairs['a', 1] = 5", "d.pairs[Letter.A, 1.0] = 5"),
        ("d.prices[Decimal('1.00')] = 5", "d.prices[Fraction(1)] = 5"),
        ("d.hours[time(9)] = 5", "d.hours[time(9, tzinfo=ZoneInfo('Europe/Berlin'))] = 5"),
        ("d.numbers['c'] = 5", "d.numbers = {**d.numbers, 'c': 5}"),
        ("del d.numbers['a']", "d.numbers = {'b': 2}"),
        ("d.numbers['a'] = d.numbers.pop('a')", "d.numbers = {'b': 2, 'a': 1}"),
        ("del d.ordered['a']", "d.ordered = typed.SortedMap({'b': 2})"),
        ("d.items[1].count += 1", "d.items[1] = Item(1)"),
        ("d.journal.append(4)", "d.journal = [1, 2, 3, 4]"),
    ],
)
def test_refactored_command_keeps_its_checksum(one, other):
    assert run(FILL, code(one)) == run(FILL, code(other))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("d.total = 1", "d.other = 1"),
        ("d.total = 1", "d.total = 1.0"),
        ("d.numbers['a'] = True", "pass"),
        ("d.numbers.update(a=5, b=6)", "d.numbers.update(a=6, b=5)"),
        ("d.ordered.update(c=1, d=2)", "d.ordered.update(d=2, c=1)"),
        ("d.numbers.update(c=1, d=2)", "d.numbers.update(d=2, c=1)"),
        ("d.numbers['a'] = d.numbers.pop('a')", "pass"),
        ("d.numbers['a'] = 5", "d.ordered['a'] = 5"),
        ("d.numbers[Letter.A] = 5", "d.numbers['b'] = 5"),
        ("d.prices[Fraction(1)] = 5", "d.prices[Fraction(1)] = 6"),
        ("d.items[1].tags.append('x')", "d.items[1].tags.append('y')"),
        ("d.journal.pop(0)", "d.journal.pop()"),
        ("d.journal[0] = True", "pass"),
        ("d.journal.clear()", "pass"),
    ],
)
def test_command_that_leaves_another_state_has_another_checksum(one, other):
    first, second = run(FILL, code(one)), run(FILL, code(other))
    assert first[0] != second[0]
    assert first[1] != second[1]


STEPS = st.lists(
    st.one_of(
        st.builds(
            str.format,
            st.sampled_from(
                [
                    "d.{0}[{1!r}] = {2}",
                    "d.{0}.pop({1!r}, None)",
                    "d.{0} = d.{0}.copy()",
                    "d.numbers = dict(reversed(d.numbers.items()))",
                    "d.journal.append({2})",
                    "d.journal.insert(1, {2})",
                    "del d.journal[:1]",
                    "d.total = {2}",
                ]
            ),
            st.sampled_from(["numbers", "ordered"]),
            st.sampled_from("abc"),
            st.sampled_from([1, 2, 1.0]),
        )
    ),
    max_size=3,
)


@given(STEPS, STEPS)
def test_equal_checksums_imply_equal_states(one, other):
    first, second = (run(FILL, code("\n".join(each))) for each in (one, other))
    assert first[0] != second[0] or first[1] == second[1]


def test_rejected_command_has_no_effect():
    @dataclass(frozen=True)
    class Reject(typed.Command[Depot, None]):
        def apply(self, depot, at):
            depot.total = 1
            raise CommandFailed("no")

    machine = typed.Machine(Depot, Reject)
    with pytest.raises(CommandFailed):
        machine.apply(typed.request_bytes(Reject()), AT)
    assert machine._paxos_take_effect() == 0


def test_checksums_never_change():
    """Results records and archives hold them."""
    change = code("del d.numbers['a']; d.ordered['b'] = 3; d.journal.pop(1); d.total = 7")
    assert [run(FILL)[0], run(FILL, change)[0]] == [1706457099, 68863424]


def test_container_whose_values_gain_a_record_needs_the_old_classes_until_the_switch():
    """Its integers would be stored encoded, and so have other checksums than on the old nodes."""

    def machine(value_type, version):
        fields = [("values", dict[str, value_type], field(default_factory=dict))]
        return typed.Machine(make_dataclass("S", fields, bases=(typed.State,)), version=version)

    old = machine(int, 1)
    schema = old.common_schema(1, [old.describe()], b"", True)
    machine(int | str, 2).adopt(1, schema)
    with pytest.raises(MachineIncompatible, match=r"state\.values can now be records.*previous="):
        machine(int | Item, 2).adopt(1, schema)
