"""Prints what random changes of stored records do, with any release from 0.10.0 on.

Usage: ``python -m tests.upgrade.record_program PROGRAMS LEVEL...``. The first line is the library's
path. Each other line has a result or an error, and checksums of the changes and of the snapshot.

Unlike those of ``commit_program``, the programs aim at the shortcuts of a commit. They start from
the bytes of an earlier class, assign equal values and wrong types, and leak references. Each state
is migrated halfway. A replica that is often restored must agree with one that keeps running.
"""

import copy
import heapq
import random
import sys
import weakref
import zlib
from collections import defaultdict
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum, StrEnum
from typing import Any
from zoneinfo import ZoneInfo

import pydantic

from paxos import CommandFailed, Stamp, typed
from statemachines.typed.store import long_reads, table
from tests.statemachines.typed.programs import Grammar, outcome
from tests.upgrade.old_schemas import at_level

PROGRAMS_PER_STATE = 100
AT = Stamp(1, 0, 0)
Color = Enum("Color", "RED BLUE")
Word = StrEnum("Word", {"AA": "aa"})
IN_UTC = datetime(2026, 10, 25, 0, 30, tzinfo=UTC)
IN_BERLIN = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
LEAKED = []


@dataclass(frozen=True)
class Money:
    cents: int
    unit: str = "eur"


@dataclass(slots=True)
class Part:
    n: int = 1
    tags: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class User:
    n: int
    tags: list[str]


@dataclass
class EarlierItem:
    tags: list[str]
    name: str
    n: int
    parts: list[Part]
    named: dict[str, Part]


@dataclass
class Item:
    n: int
    name: str
    tags: list[str]
    rate: float = 0.0
    when: datetime | None = None
    price: Decimal = Decimal("1.0")
    color: Color = Color.RED
    money: Money = Money(1)
    pair: tuple[int, Money] | None = None
    either: int | str = 0
    fixed: frozenset[int] = frozenset()
    parts: list[Part] = field(default_factory=list)
    named: dict[str, Part] = field(default_factory=dict)
    sums: dict[int, int] = field(default_factory=dict)
    spare: Part | None = None


@dataclass
class Club:
    fans: set[int]
    colors: set[Color] = field(default_factory=set)


class Model(pydantic.BaseModel):
    n: int = 0
    tags: list[str] = []


@dataclass
class Loose:
    n: int
    tags: list[str]
    extra: Any = None


@dataclass
class Earlier(typed.State):
    items: dict[tuple[int, int], EarlierItem] = field(default_factory=dict)


@dataclass
class Level8(typed.State):
    cash: dict[int, Money] = field(default_factory=dict)


@dataclass
class Level9(Level8):
    items: dict[tuple[int, int], Item] = field(default_factory=dict)
    parts: typed.SortedMap[int, Part] = field(default_factory=typed.SortedMap)
    lists: dict[int, list[str]] = field(default_factory=dict)
    groups: defaultdict[int, Part] = field(default_factory=lambda: defaultdict(Part))
    models: dict[int, Model] = field(default_factory=dict)
    users: dict[int, User] = field(default_factory=dict)


@dataclass
class Level10(Level9):
    clubs: dict[int, Club] = field(default_factory=dict)
    loose: dict[int, Loose] = field(default_factory=dict)
    a = typed.Index("items", "n", "name")
    b = typed.Index("items", "tags", "when")
    c = typed.Index("items", "parts.n")
    d = typed.Index("cash", "cents")
    e = typed.Index("models", "n")
    f = typed.Index("users", "n")


ADDITIONS = {
    8: {
        "k": list("0123"),
        "int": ["0", "1", "1", "True", "False", "int('300')", "2**70", "1.0"],
        "table": ["s.cash"],
        "fill": ["s.cash[k] = Money(k)"],
        "read": [
            "out.append(list(<table>.values()))",
            "out.append([repr(v) for k, v in <table>.items()])",
            "out.append(vars(s.cash[<k>]))",
        ],
        "write": [
            "s.cash[<k>] = Money(<int>)",
            "s.cash.update({k: Money(k % 3) for k in range(<k> * 9)})",
            "raise CommandFailed('no')",
        ],
        "conversion": ["s.cash = typed.convert_each(s.cash, double)", "pass"],
    },
    9: {
        "key": [*["(1, <k>)"] * 9, "(True, <k>)", "(0, <k>)", "(1.0, <k>)"],
        "int": ["<any>.n"],
        "float": ["0.0", "-0.0", "0", "float('nan')"],
        "str": ["'aa'", "'aa'", "''.join('aa')", "'bé'", "'\\ud800'", "<item>.name", "Word.AA"],
        "time": ["None", "IN_UTC", "IN_BERLIN", "IN_BERLIN.replace(fold=1)"],
        "item": ["s.items[<key>]"],
        "part": [
            "s.parts[<k>]",
            "<item>.parts[0]",
            "<item>.named['aa']",
            "Part(<int>)",
            "s.groups[<k>]",
        ],
        "any": ["<item>", "<item>", "<part>", "s.models[<k>]"],
        "tags": [*["<any>.tags"] * 3, "s.lists[<k>]", "s.users[<k>].tags"],
        "table": ["s.items", "s.items", "s.parts", "s.lists", "s.models", "s.groups", "s.users"],
        "fill": [
            "s.parts[k], s.lists[k] = Part(), ['aa']",
            "s.models[k], s.users[k] = Model(), User(k, [])",
        ],
        "read": [
            "out.append(<any>)",
            "out.append(<any> is <any>)",
            "out.append(<tags> is <tags>)",
            "out.append(<item>.name is <item>.name)",
            "out.append(vars(<item>))",
            "LEAKED.append(<tags>)",
            "LEAKED.append(<any>)",
            "LEAKED.append(vars(<item>))",
            "LEAKED.append(weakref.ref(<item>))",
        ],
        "write": [
            *["<any>.n = <int>"] * 4,
            "<item>.name = <str>",
            "<tags>.append(<str>)",
            "<tags>.reverse()",
            "<tags>.clear()",
            "heapq.heappush(<tags>, 'a')",
            "<any>.tags = <tags>",
            "x = <any>; x.tags = list(x.tags)",
            "x = <any>; x.tags = tuple(x.tags)",
            "<item>.rate = <float>",
            "<item>.when = <time>",
            "<item>.price = Decimal('1.00')",
            "<item>.price = Decimal('1.0')",
            "<item>.color = Color(1 + <k> % 2)",
            "<item>.money = Money(<int>)",
            "<item>.pair = (<int>, Money(<int>))",
            "<item>.either = <int>",
            "<item>.either = <str>",
            "<item>.fixed |= {<int>}",
            "<item>.parts.append(<part>)",
            "<item>.named[<str>] = <part>",
            "x = <item>.named; x[<str>] = x.pop('aa')",
            "<item>.sums[<int>] = <int>",
            "<item>.spare = <part>",
            "<item>.spare = None",
            "<item>.other = 1",
            "del <item>.rate",
            "del <item>.name",
            "x = <item>; del x.rate; x.other = 0.0",
            "x = <item>; x.n = vars(x).pop('n')",
            "object.__setattr__(s.cash[<k>], 'cents', 7)",
            "s.items[<key>] = copy.deepcopy(<item>)",
            "s.items[<key>] = <item>",
            "k = <k>; s.items[True, k] = s.items.pop((1, k))",
            "s.items.pop((0, <k>), 0)",
            "s.parts[<k>] = <part>",
            "s.items = dict(s.items)",
            "x = <tags>; [0 for _ in s.items.values()]; x.append('z')",
        ],
        "conversion": [
            *["s.items = typed.convert_each(s.items, add_tag)"] * 3,
            "s.items = {k: add_tag(v) for k, v in s.items.items()}",
        ],
    },
    10: {
        "any": ["s.loose[<k>]"],
        "table": ["s.loose", "s.clubs"],
        "index": list("abcdef"),
        "fill": ["s.clubs[k], s.loose[k] = Club({1, 9, 300}), Loose(1, [])"],
        "read": [
            "out.append(s.<index>.page(limit=3))",
            "out.append(s.a.find_keys(1))",
            *["out += [each.find_keys() for each in (s.a, s.b, s.c, s.d, s.e, s.f)]"] * 3,
            "out.append(list(set(s.clubs[<k>].fans)))",
            "LEAKED.append(s.clubs[<k>].fans)",
        ],
        "write": [
            "s.clubs[<k>].fans.add(<int>)",
            "s.clubs[<k>].fans.pop()",
            "x = s.clubs[<k>].fans; x.discard(1); x.add(<int>)",
            "x = s.clubs[<k>]; x.fans = set(x.fans)",
            "s.clubs[<k>].colors ^= {Color.RED}",
            "s.loose[<k>].extra = {'a': [<int>]}",
            "x = s.users[<k>]; len(s.f); vars(x)['n'] = <int>; out.append(s.f.counts())",
        ],
    },
}
"""By feature level, what programs can contain from it on."""


def double(money):
    return replace(money, cents=2 * money.cents)


def add_tag(item):
    item.tags.append("new")
    return item


def execute(source, state):
    modules = {"copy": copy, "heapq": heapq, "CommandFailed": CommandFailed}
    names = globals() | modules | {"s": state, "out": []}
    exec(source, names)
    return ascii(names["out"])


def change_leaked_objects():
    while LEAKED:
        each = LEAKED.pop()
        each = each() if type(each) is weakref.ref else each
        if hasattr(each, "clear"):
            each.clear()
        elif each is not None:
            each.n = 99


class Programs:
    """The programs of one feature level, and the two replicas that run them."""

    def __init__(self, level):
        self._level, self._rng = level, random.Random(level)
        self._grammar = Grammar(defaultdict(list), [], [], [])
        for first_level, additions in ADDITIONS.items():
            for name, choices in additions.items() if first_level <= level else ():
                self._grammar.expressions[name] += choices
        state = {8: Level8, 9: Level9}.get(level, Level10)

        @dataclass(frozen=True)
        class Do(typed.Command[state, str]):
            source: str

            def apply(self, state, at):
                return execute(self.source, state)

        @dataclass(frozen=True)
        class Ask(typed.Query[state, str]):
            source: str

            def answer(self, state):
                return execute(self.source, state)

        def migrate(state, at):
            execute(self._migration, state)

        self._do, self._ask = Do, Ask
        first = typed.Machine(state, Do, Ask, check_determinism=False)
        self._initial = typed.Machine(
            state, Do, Ask, version=2, previous=first, migrate=migrate, check_determinism=False
        )
        at_level(self._initial, level)
        if level > 8:
            earlier = typed.Machine(Earlier)
            earlier.state = Earlier(
                {(1, k): EarlierItem(["aa"], "aa", 1, [Part()], {"aa": Part()}) for k in range(7)}
            )
            self._initial.restore(earlier.snapshot())
        fill = "for k in range(4): " + "; ".join(self._grammar.expressions["fill"])
        self._initial.apply(typed.request_bytes(Do(fill)), AT)

    def _generate(self, write_weight):
        parts = self._rng.choices(("read", "write"), (1, write_weight), k=self._rng.randint(1, 3))
        lines = [self._rng.choice(self._grammar.expressions[part]) for part in parts]
        return self._grammar.expand(self._rng, "\n".join(lines))

    def _run(self, label, action, *, shows_result=True):
        seen = []
        for machine in (self._running, self._restored):
            result = outcome(action, machine)
            change_leaked_objects()
            effect, snapshot = machine._paxos_take_effect(), b"".join(machine.snapshot())
            result = zlib.crc32(result) if type(result) is bytes else result
            seen.append((ascii(result), effect, zlib.crc32(snapshot)))
        assert seen[0] == seen[1], (label, seen)
        print(self._level, ascii(label), *seen[0][0 if shows_result else 1 :], sep="\t")

    def _switch(self, machine):
        installs = []
        list(machine._rehearse_and_keep(2, AT, installs.append))
        if installs:
            installs[0]()
        else:
            machine.migrate(AT.at_version(2))
        at_level(machine, self._level, 2)

    def _run_request(self):
        kind = self._rng.choice(["command"] * 4 + ["query", "changing query"])
        source = self._generate(0 if kind == "query" else 2)
        data = typed.request_bytes((self._do if kind == "command" else self._ask)(source))
        if kind == "command":
            self._run((kind, source), lambda machine: machine.apply(data, AT))
        else:  # a release may refuse a query's change or discard it, but never keep it
            self._run((kind, source), lambda m: m.query(data), shows_result=kind == "query")

    def run_state(self):
        """Run a series of programs, from the initial state."""
        self._running, self._restored = self._initial._fork(), self._initial._fork()
        for machine in (self._running, self._restored):
            machine._conversions = type(machine._conversions)()  # only one of them rehearses
        limits = self._rng.choice([(2, 2), (16, 100)])
        table.SHORT_READ_VALUES_MAX, long_reads._KEPT_VALUES_MIN = limits
        self._migration = self._generate(2) + self._grammar.expand(self._rng, "\n<conversion>")
        for number in range(PROGRAMS_PER_STATE):
            if number % 5 == 4:
                self._restored.restore(list(self._running.snapshot()))
            if number == 30:  # the switch then converts only what has changed since
                outcome(lambda: list(self._running.rehearse(2, AT)))
                LEAKED.clear()
            if number == 50:
                self._run(("migration", self._migration), self._switch)
            else:
                self._run_request()


def main(count, *levels):
    print(typed.__file__)
    for programs in map(Programs, levels):
        for _ in range(count // PROGRAMS_PER_STATE):
            programs.run_state()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
