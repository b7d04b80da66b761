"""The checks that follow a command's data flow: new sets in fields, and reads of new fields."""

import importlib.util
import json
import sys

import pytest

from paxos import typed
from paxos.core.config import FEATURE
from paxos.core.errors import MachineIncompatible

HEADER = """
import functools
from collections import defaultdict
from dataclasses import dataclass, field, replace
from typing import NotRequired, TypedDict
import pydantic
from paxos import typed
"""
CLUB = """
@dataclass
class Team:
    members: set[str] = field(default_factory=set)
    tags: frozenset[str] = frozenset()
    numbers: set[int] = field(default_factory=set)
    roles: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    captain: str = ""
    def elect(self):
        self.captain = next(iter(self.members))
    @classmethod
    def of(cls, names):
        return cls(set(names))

@dataclass
class League:
    best: Team = field(default_factory=Team)

class Model(pydantic.BaseModel):
    members: set[str] = set()

@dataclass
class App(typed.State):
    teams: dict[str, Team] = field(default_factory=dict)
    automatic: defaultdict[str, Team] = field(default_factory=lambda: defaultdict(Team))
    leagues: list[League] = field(default_factory=list)
    models: dict[str, Model] = field(default_factory=dict)
    groups: dict[str, set[str]] = field(default_factory=dict)
    lazy: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    def team(self, name):
        if name not in self.teams:
            self.teams[name] = Team()
        return self.teams[name]

def first(items):
    return next(iter(items))

@dataclass(frozen=True)
class Do(typed.Command[App, str]):
    members: set[str]
    def apply(self, s, at):
        names = self.members
        {apply}
"""
USERS = """
class Options(TypedDict):
    color: str
    size: NotRequired[int]  # new

@dataclass
class User:
    email: str
    options: Options
    domain: str = ""  # new
    @property
    def host(self):
        return self.domain

@dataclass
class App(typed.State):
    users: dict[int, User] = field(default_factory=dict)
    taken: dict[str, int] = field(default_factory=dict)  # new
    fees: int = 0  # new
    by_email = typed.Index("users", "email")
    by_domain = typed.Index("users", "domain")  # new
    def has(self, email, is_new=True):
        return email in self.taken if is_new else False
    def due(self):
        {due}
    def pass_time(self, at):
        {pass_time}

def logged(function):
    @functools.wraps(function)
    def wrapper(*arguments, **options):
        return function(*arguments, **options)
    return wrapper

@logged
def count(s):
    return len(s.taken)

def is_new(at):
    return at.version >= SECOND

SECOND = 2
LATER = (2, 3)
HANDLERS = dict(a=count)

@dataclass(frozen=True)
class Do(typed.Command[App, str]):
    domain: str
    def needs(self, s):
        {needs}
    @logged
    def apply(self, s, at):
        {apply}
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load_module(name, source, **bodies):
        bodies = dict.fromkeys(("apply", "needs", "due", "pass_time"), "pass") | bodies
        path = tmp_path / f"{name}.py"
        indented = {key: body.replace("\n", "\n        ") for key, body in bodies.items()}
        path.write_text(HEADER + source.format(**indented))
        spec = importlib.util.spec_from_file_location(name, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        return module.App, module.Do

    return load_module


@pytest.mark.parametrize(
    "body",
    [
        "t = s.teams.setdefault('a', Team()); t.members.update(names)\n"
        "t.captain = t.captain or next(iter(t.members))",
        "t = s.teams['a'] = Team(); t.members |= names; t.captain = t.members.pop()",
        "t = s.team('a')\nfor n in names: t.members.add(n)\nt.elect()",
        "t = s.teams.get('a') or Team(); t.members.update(names); return first(t.members)",
        "s.teams['a'] = Team.of(names)\nfor k, t in s.teams.items(): t.elect()",
        "s.teams['a'] = Team(set(names)); s.teams['a'].members.pop()",
        "s.teams['a'].members = set(names); t = s.teams['a']; return list(t.members)[at.slot]",
        "t = s.team('a'); t.tags |= set(names); return ','.join(t.tags)",
        "t = replace(s.teams['a'], tags=frozenset(names)); return str(t.tags)",
        "t = Team(); t.roles['a'].update(names); return first(t.roles['a'])",
        "s.leagues.append(League()); t = s.leagues[-1].best; t.members.update(names); t.elect()",
        "t = Team(set(names)); return first(t.members).upper()",
        "t = Team(set(names)); return sorted(t.members, key=len)",
        "t = Team(set(names)); del s.teams[first(t.members)]",
        "t = s.teams['a'] = Team(set(names))\nfor m in t.members: t.captain = m",
        "t = s.automatic['a']; t.members.update(names); t.elect()",
        "s.groups.setdefault('a', set()).update(names); return first(s.groups['a'])",
        "s.models['a'] = Model(members=names); return first(s.models['a'].members)",
        "m = s.models.setdefault('a', Model()); m.members.update(names); return str(m.members)",
        "return first(Model.model_validate({'members': names}).members)",
        "return first(s.models['a'].model_copy(update={'members': set(names)}).members)",
    ],
)
def test_order_of_a_new_set_in_a_field_is_reported(load, body):
    with pytest.warns(RuntimeWarning, match="is a set, whose order differs"):
        typed.Machine(*load("club", CLUB, apply=body))


@pytest.mark.parametrize(
    "body",
    [
        "t = s.team('a'); t.members.update(names); return sorted(t.members)[0] + first(names)",
        "t = s.team('a'); t.members.add('b'); t.elect()",
        "t = s.team('a'); t.numbers.update(range(9)); return first(t.numbers)",
        "t = s.teams['a']; t.members.update(names); t.elect(); t.members = set(names)",
        "s.teams['a'] = Team(names); s.teams['a'].elect()",
        "t = Team(); t.members = names; t.elect()",
        "t = Team(set(names)); s.teams['a'].elect(); s.teams['b'] = t",
        "if not s.teams:\n  s.teams['a'] = Team(set(names))\n  return ''\ns.teams['a'].elect()",
        "s.groups['a'] = set(names); return [f'{key}' for key in s.groups]",
        "s.lazy['a'].update(names); return first(s.lazy['a'])",
    ],
)
def test_sorted_set_or_single_item_is_not_reported(load, body):
    assert typed.Machine(*load("club", CLUB, apply=body)).nondeterminism == []


def deploy(load, level=FEATURE, migrate=lambda state, at: None, **bodies):
    """Return a machine with the code of version 2 that runs version 1, and its schema."""
    lines = [each for each in USERS.splitlines() if not each.endswith("# new")]
    old = typed.Machine(*load("old_users", "\n".join(lines)))
    new = typed.Machine(*load("new_users", USERS, **bodies), version=2, migrate=migrate)
    new.adopt(1, schema := old.common_schema(1, [old.describe()], b"", True, level))
    return new, schema


@pytest.mark.parametrize(
    "body",
    [
        "if 'a' in s.taken: return ''\nif at.version >= 2: s.taken['a'] = 1",
        "if at.version >= 2: s.fees = 1\nreturn s.fees",
        "if at.version >= 1: return s.fees",
        "if at.version >= 2 or self.domain: return s.fees",
        "taken = s.taken; return len(taken)",
        "s.fees += 1; return s.fees",
        "del s.taken['a']",
        "while True:\n  if s.users: break\nreturn s.fees",
        "with suppress(KeyError): return s.users[1]\nreturn s.fees",
        "return s.has('a')",
        "return count(s)",
        "from new_users import count as size\nreturn size(s)",
        "return HANDLERS[self.domain](s)",
        "return getattr(s, 'fees')",
        "return vars(s)['fees']",
        "return any(u.domain == self.domain for u in s.users.values())",
        "return max(s.users.values(), key=lambda u: u.domain)",
        "return s.users[1].host",
        "return s.users[1].options.get('size')",
        "return s.by_domain.count('a')",
        "return s.by_email.find('a')[0].domain",
        "match s.users[1]:\n  case User(domain='a'): return ''",
        "seen = False\nfor u in s.users:\n  if seen: return s.fees\n  seen = True",
    ],
)
def test_command_that_reads_a_new_field_before_the_switch_is_refused(load, body):
    with pytest.raises(MachineIncompatible, match=r"new_users.py, line \d+.*at.version > 1"):
        deploy(load, apply=body)


@pytest.mark.parametrize("hook", ["needs", "due", "pass_time"])
def test_hook_that_reads_a_new_field_before_the_switch_is_refused(load, hook):
    with pytest.raises(MachineIncompatible, match=rf"reads App.fees .*\.{hook}\)"):
        deploy(load, **{hook: "return s.fees" if hook == "needs" else "return self.fees"})


@pytest.mark.parametrize(
    "body",
    [
        "if at.version >= 2: return count(s)",
        "if at.version < 2: return ''\nreturn s.fees",
        "if at.version in (2, 3): return s.fees",
        "if at.version in (SECOND, 3) or at.version in LATER: return s.fees",
        "if self.domain:\n  assert at.version > 1\n  return s.fees",
        "with s.guard():\n  if at.version < 2: return ''\nreturn s.fees",
        "match at.version:\n  case v if v >= 2: return s.fees",
        "if at.version < 2:\n  match self.domain:\n    case _: return ''\nreturn s.fees",
        "if at.version < 2:\n  while True:\n    if s.users: return ''\nreturn s.fees",
        "def call(**options): return s.has('a', **options)\nreturn call(is_new=at.version > 1)",
        "if is_new(at) and s.fees: return s.users[1].host",
        "if 'a' in s.taken and at.version > 1: return s.fees",
        "old = not at.version > 1; taken = s.taken; return 0 if old else len(taken)",
        "return s.has('a', at.version >= 2)",
        "match at.version:\n  case 1: return ''\n  case _: return s.fees",
        "for u in s.users.values():\n  if at.version == 1: continue\n  return u.domain",
        "s.fees += 1 if at.version >= 2 else 0; s.taken.pop('a', None)",
        "s.users[1] = replace(s.users[1], email=self.domain); return s.users[1]",
        "return s.users[1].options['color'], s.by_email.count('a')",
        "return s.fees  # paxos: deterministic",
    ],
)
def test_command_that_does_not_depend_on_a_new_field_before_the_switch_runs(load, body):
    deploy(load, apply=body)


def test_check_ends_although_call_paths_are_exponential(load):
    helpers = [f"def f{n}(s): return {f'f{n + 1}(s), ' * 8}" for n in range(12)]
    with pytest.raises(MachineIncompatible, match=r"reads App\.taken"):
        deploy(load, apply="\n".join([*helpers, "f0(s)", "return count(s)"]))


@pytest.mark.parametrize(
    ("start", "step"),
    [("s.users[1]", "replace(x, email='a')"), ("set()", "x | {'a'}")],
)
def test_check_ends_although_each_branch_doubles_the_objects(load, start, step):
    with pytest.raises(MachineIncompatible, match=r"reads App\.fees"):
        deploy(load, apply=f"x = {start}\n" + f"if self.domain: x = {step}\n" * 40 + "s.fees")


def test_long_chain_of_branches_does_not_crash_the_check(load):
    deploy(load, apply="if self.domain: pass\n" + "elif s.users: pass\n" * 300)


def test_new_field_without_a_migration_may_be_read(load):
    deploy(load, migrate=None, apply="return s.fees")


def test_deployment_that_began_at_level_10_keeps_running_after_the_upgrade(load):
    machine, schema = deploy(load, level=10, apply="return s.fees")
    machine.adopt(1, machine.common_schema(1, [machine.describe()], schema, True, 11))
    assert json.loads(machine.common_schema(2, [machine.describe()], b"", True, 11))["level"] == 11
