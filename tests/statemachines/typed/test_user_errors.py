"""Generated machines with ordinary mistakes never lose data or stop a node."""

import sys
import types
from itertools import count

import pytest
from hypothesis import event, example, given
from hypothesis import strategies as st

from paxos import typed
from paxos.core.messages import Results, Status
from statemachines.typed.requests.base import Encoding, encode
from tests.core.serving.deployments import Fleet

SOURCE = """
import asyncio, functools, heapq, sys
from dataclasses import InitVar, dataclass, field
from datetime import datetime
from decimal import Decimal
import paxos
from paxos import typed

class Unprintable(paxos.CommandFailed):
    def __str__(self):
        raise ValueError

def throw(error):
    raise error

def recurse():
    return recurse()

@dataclass(frozen=True{slots})
class Entry:
    cents: int
    def __post_init__(self):
        {record}

@dataclass{base_options}
class Base(typed.State):
    money: dict[str, int] = field(default_factory=dict)
    entries: list[Entry] = field(default_factory=list)
    heap: list[int] = field(default_factory=list)
    total: int = 0
    fired: int = 0

{decorator}
class Ledger(Base):
    {member}
    def due(s):
        if s.total < 3 or s.fired:
            return None
        {due}
        return 0
    def pass_time(s, at):
        s.fired += 1
        {pass_time}

@dataclass(frozen=True)
class Deposit(typed.Command[Ledger, int]):
    name: str
    def apply(self, s, at):
        s.money[self.name] = s.money.pop(self.name, 0) + 1
        s.entries.append(Entry(1))
        heapq.heappush(s.heap, -s.total)
        s.total += 1
        return s.total

@dataclass(frozen=True)
class Mistaken(typed.Command[Ledger, int]):
    def needs(self, s):
        {needs}
        return []
    def apply(self, s, at):
        s.money["b"] = s.money.pop("a", 0)
        s.entries.append(Entry(2))
        {apply}
        return 0

@dataclass(frozen=True)
class Ask(typed.Query[Ledger, int]):
    def answer(self, s):
        {query}
        return 0

@dataclass(frozen=True)
class Wait(typed.Watch[Ledger, int]):
    def answer(self, s):
        {watch}
        return 0

def machine():
    # The scan would refuse some mistakes before they reach the checks that are tested here.
    return typed.Machine(Ledger, Deposit, Mistaken, Ask, Wait, check_determinism=False)
"""

RAISES = [
    *(f"throw({error})" for error in ("paxos.CommandFailed('no')", "KeyError()", "Unprintable()")),
    *(f"throw({error}())" for error in ("KeyboardInterrupt", "asyncio.CancelledError")),
    *(f"throw({error}())" for error in ("StopIteration", "GeneratorExit", "BaseException")),
    "throw(paxos.MachineIncompatible('no'))",
    "sys.exit(1)",
    "recurse()",
]
RETURNS = [
    f"return {junk}"
    for junk in ("datetime(2030, 1, 1)", "'soon'", "float('nan')", "[1]", "s", "object()", "2**70")
]
MUTATES = [
    "s.money.setdefault('new', 1)",
    "s.money.clear()",
    "s.money['a'] = Decimal(1)",
    "s.money[1] = 1",
    "s.money = None",
    "s.money = {k: v for k, v in s.money.items() if k != 'c'}",
    "s.entries.append(5)",
    "s.entries.pop()",
    "s.entries[0].cents = 5",
    "s.entries = s.money",
    "heapq.heappush(s.heap, 0.5)",
    "s.total = str(s.total)",
    "s.totl = 1",
    "s.extra += 1",
    "object.__setattr__(s, 'hidden', 1)",
    "del s.money",
]
MEMBERS = [
    "extra: int = 0",
    "extra = 0",
    "extra = {}",
    "extra: int",
    "extra: int = field(default=0, init=False)",
    "extra: InitVar[int] = 0",
    "extra: set[int] = field(default_factory=set)",
    "def __post_init__(s): s.extra = 0",
    "def __post_init__(s): s.total *= 100",
    "def __post_init__(s): assert not s.total",
    "def __init__(s): Base.__init__(s)",
    "extra = functools.cached_property(lambda s: len(s.money))",
    "extra = property(lambda s: s.total, lambda s, value: setattr(s, 'fired', value))",
]
RECORDS = ["pass", "object.__setattr__(self, 'cents', self.cents * 100)", "assert self.cents < 2"]
HOOKS = ("apply", "query", "watch", "needs", "due", "pass_time")

bodies = st.lists(
    st.one_of(map(st.sampled_from, (MUTATES, RAISES, RETURNS))), min_size=1, max_size=2
).map("; ".join)
CORRECT = dict.fromkeys((*HOOKS, "member", "record"), "pass") | {
    "slots": "",
    "base_options": "",
    "decorator": "@dataclass",
}
mistakes = st.fixed_dictionaries(
    {},
    optional={
        **dict.fromkeys(HOOKS, bodies),
        "member": st.sampled_from(MEMBERS),
        "record": st.sampled_from(RECORDS),
        "slots": st.just(", slots=True"),
        "base_options": st.sampled_from(["(slots=True)", "(kw_only=True)", "(eq=False)"]),
        "decorator": st.sampled_from(["", "@dataclass(slots=True)"]),
    },
)
_numbers = count()


def states(fleet):
    return [repr(typed_state(fleet, node)) for node in sorted(fleet.replicas)]


def typed_state(fleet, node):
    state = fleet.machine[node].state
    names = ("money", "entries", "heap", "total", "fired", "extra", "totl", "hidden")
    return {name: getattr(state, name, None) for name in names}


def succeeds(fleet, command):
    fleet.write(encode(command, Encoding.EXACT))
    answers = [answer for _, _, answer in fleet.replies if isinstance(answer, Results)]
    return answers[-1].results[0].status == Status.DONE


def exercise(app):
    fleet = Fleet(app.machine, app.machine, app.machine)
    for name in "acad":
        assert succeeds(fleet, app.Deposit(name))
        before = states(fleet)
        leader = fleet.replicas[fleet.leader].executor
        leader.query("m", encode(app.Ask(), Encoding.EXACT))
        leader.watch("m", encode(app.Wait(), Encoding.EXACT))
        try:
            list(fleet.machine[fleet.leader].command_needs(typed.request_bytes(app.Mistaken())))
        except BaseException:  # noqa: BLE001 - whatever it raises, it must change nothing
            event("needs fails")
        assert states(fleet) == before
        if name == "c" and succeeds(fleet, app.Mistaken()):
            event("the command succeeds")
        elif name == "c":
            assert states(fleet) == before
    slots = fleet.replicas[fleet.leader].executor.applied_through
    fleet.run(5.0)
    assert fleet.replicas[fleet.leader].executor.applied_through < slots + 10, "a timer spins"
    before = states(fleet)
    assert before == [before[0]] * 3
    fleet.snapshot_all()
    fleet.deploy(app.machine)
    assert states(fleet) == before
    assert succeeds(fleet, app.Deposit("z"))


@pytest.mark.slow
@given(mistakes)
@example({})
@example({"apply": "object.__setattr__(s, 'hidden', 1)"})
@example({"due": "return datetime(2030, 1, 1)"})
@example({"pass_time": "s.money.clear(); sys.exit(1)"})
def test_buggy_state_machine_is_rejected_at_creation_or_fails_only_one_call(mistakes):
    app = types.ModuleType(f"ledger_{next(_numbers)}")
    sys.modules[app.__name__] = app
    try:
        try:
            exec(SOURCE.format(**CORRECT | mistakes), vars(app))
            app.machine()
        except TypeError:
            assert mistakes.keys() - set(HOOKS), "only a class definition can be refused"
            event("refused at creation")
            return
        exercise(app)
    finally:
        del sys.modules[app.__name__]


def test_creating_a_machine_does_not_consult_the_request_classes_of_others(monkeypatch):
    consulted = []

    class Unrelated(typed.Command):
        @classmethod
        def __subclasshook__(cls, other):
            consulted.append(other)
            return NotImplemented

    app = types.ModuleType(f"ledger_{next(_numbers)}")
    monkeypatch.setitem(sys.modules, app.__name__, app)
    exec(SOURCE.format(**CORRECT), vars(app))
    app.machine()
    assert issubclass(app.Deposit, typed.Command)
    assert not issubclass(app.Ask, typed.Command)
    assert consulted == []
