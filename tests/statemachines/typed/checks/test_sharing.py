"""Which queries may run in a thread without a declaration."""

from __future__ import annotations

import sys
from textwrap import indent
from types import ModuleType

import pytest

from paxos import typed

TEMPLATE = """
import collections, contextlib, csv, dataclasses, datetime, decimal, enum, functools, hashlib, heapq
import html.parser, io, itertools, json, logging, math, operator, random, re, statistics, sys
import threading, types, typing, urllib.parse, uuid
from dataclasses import dataclass, field
import pydantic
from paxos import CommandFailed, typed
from paxos.tasks import task

LOCK = threading.Lock()
Record = Result = int

def locked(value=0):
    with LOCK:
        return value

{setup}

@dataclass
class Shop(typed.State):
    orders: dict[int, Record] = field(default_factory=dict)

@dataclass(frozen=True)
class Report(typed.Query[Shop, Result]):
    key: str = ""

    def answer(self, shop):
{body}
"""

IN_HELPER = "LOCK in locked"
IN_ANSWER = "X in Report.answer"
MODEL = "class {}(pydantic.BaseModel, frozen=True):\n  n: {}\n"
FROZEN = "@dataclass(frozen=True)\nclass F:\n  n: int = 0\n"

CACHED = "@functools.lru_cache(8)\ndef X(n=0){}: return {}"
NESTED = "X = {'de': {'rate': 7, 'tiers': [{'min': 1}]}}"

SHARING = {
    "cached buffer": (CACHED.format("", "io.StringIO()"), "X()", IN_ANSWER),
    "cached document": (CACHED.format("", "json.loads('[]')"), "X()", IN_ANSWER),
    "cached table": (CACHED.format("", "{}"), "X()", IN_ANSWER),
    "cached helper's list": ("def f(): return []\n" + CACHED.format("", "f()"), "X()", IN_ANSWER),
    "cached use of a lock": (CACHED.format(" -> int", "locked()"), "X()", IN_HELPER),
    "nested assignment": (NESTED, "X['de']['rate'] += 1", IN_ANSWER),
    "nested alias": (NESTED, "a = X[self.key]\nb = a['tiers']\nb.sort()", IN_ANSWER),
    "nested extension": (NESTED, "a = X['de']['tiers']\na += [1]", IN_ANSWER),
    "nested loop": (NESTED, "for k, v in X.items(): v.clear()", IN_ANSWER),
    "nested argument": (NESTED, "heapq.heapify(X['de']['tiers'])", IN_ANSWER),
    "nested lock": ("X = {1: [LOCK]}", "X[1][0].acquire()", IN_ANSWER),
    "cyclic table": ("X = [[]]\nX.append(X)", "X[0][0]", IN_ANSWER),
    "lock": ("", "with LOCK: pass", "LOCK in Report.answer"),
    "helper": ("", "locked()", IN_HELPER),
    "lambda": ("", "sorted(shop.orders, key=lambda n: locked(n))", IN_HELPER),
    "table of functions": ("X = {'a': locked}", "X[self.key]()", IN_HELPER),
    "partial": ("X = functools.partial(map, locked)", "X([])", IN_HELPER),
    "partial keyword": ("X = functools.partial(sorted, key=locked)", "X([])", IN_HELPER),
    "assigned item": ("X = {}", "X[1] = 2", IN_ANSWER),
    "incremented item": ("X = {1: 1}", "X[1] += 2", IN_ANSWER),
    "deleted item": ("X = {1: 1}", "del X[1]", IN_ANSWER),
    "assigned slice": ("X = []", "X[:] = [1]", IN_ANSWER),
    "setdefault": ("X = {}", "X.setdefault(1, 2)", IN_ANSWER),
    "alias": ("X = []", "x = X\nx.append(1)", IN_ANSWER),
    "argument": ("X = []", "heapq.heappush(X, 1)", IN_ANSWER),
    "nested list": ("X = {1: []}", "X[1].append(1)", IN_ANSWER),
    "list in a tuple": ("X = ([],)", "X[0].append(1)", IN_ANSWER),
    "bound method": ("X = [].append", "X(1)", IN_ANSWER),
    "defaultdict": ("X = collections.defaultdict(int)", "X[1]", IN_ANSWER),
    "iterator": ("X = itertools.count()", "next(X)", IN_ANSWER),
    "buffer": ("X = io.StringIO()", "X.write('')", IN_ANSWER),
    "parser": ("X = html.parser.HTMLParser()", "X.feed('')", IN_ANSWER),
    "cache": ("X = functools.cache(abs)", "X(1)", IN_ANSWER),
    "thread local": ("X = threading.local()", "X.a", IN_ANSWER),
    "lazy global": ("X = None", "global X\nX = X or {}", IN_ANSWER),
    "unbound global": ("", "X", IN_ANSWER),
    "random": ("", "random.random()", "random.random in Report.answer"),
    "module attribute": ("", "json.cache = 1", "json in Report.answer"),
    "module as a value": ("", "getattr(sys, 'modules')", "sys in Report.answer"),
    "globals": ("", "globals()['LOCK']", "globals in Report.answer"),
    "function's globals": ("", "self.answer.__globals__", "__globals__ in Report.answer"),
    "local import": ("", "import tables", "import tables in Report.answer"),
    "standard output": ("X = contextlib.redirect_stdout", "X(None)", IN_ANSWER),
    "mutable default": ("def f(memo={}): pass", "f()", "a default argument of f"),
    "closure": ("def f(x): return lambda: x.pop()\nX = f([])", "X()", "x in f.<locals>.<lambda>"),
    "nonlocal": (
        "def f(x):\n  def g():\n    nonlocal x\n    x += 1\n  return g\nX = f(0)",
        "X()",
        "x in f.<locals>.g",
    ),
    "function attribute": ("def X(): pass\nX.calls = 0", "X.calls += 1", IN_ANSWER),
    "class variable": ("class C: memo = {}", "C()", "C.memo"),
    "special class variable": ("class C: __memo__ = {}", "C().__memo__", "C.__memo__"),
    "rebound class variable": ("class C: n = 0", "c = C\nc.n = 1", "C.n"),
    "aliased class": ("class C: pass", "c = C\nc.n = 1", "c.n in Report.answer"),
    "aliased dataclass": (FROZEN, "c = F\nc.n += 1", "c.n in Report.answer"),
    "function's dictionary": ("def X(): pass", "X.__dict__.setdefault('memo', {})", IN_ANSWER),
    "log handler": ("", "logging.getLogger().addHandler(None)", "addHandler in Report.answer"),
    "new class variable": ("", "type(self).memo = {}", "memo in Report.answer"),
    "callback": ("class C(json.JSONEncoder):\n  def default(self, o): locked()", "C()", IN_HELPER),
    "base class": ("class B:\n  def f(self): locked()\nclass C(B): pass", "C()", IN_HELPER),
    "metaclass": (
        "class M(type):\n  def __call__(c): locked()\nC = M('C', (), {})",
        "C()",
        IN_HELPER,
    ),
    "made class": ("C = types.new_class('C')\nC.f = locked", "C()", IN_HELPER),
    "generic alias": (
        "class C(typing.Generic[typing.AnyStr]): f = locked\nX = C[str]",
        "X()",
        IN_HELPER,
    ),
    "context manager": ("@contextlib.contextmanager\ndef f(): yield locked()", "f()", IN_HELPER),
    "decorating context manager": (
        "@contextlib.contextmanager\ndef f(): yield locked()\n@f()\ndef X(): pass",
        "X()",
        IN_ANSWER,
    ),
    "dispatch": ("X = functools.singledispatch(abs)\nX.register(str, locked)", "X(1)", IN_HELPER),
    "enum with a list": ("class E(enum.Enum): A = []", "E.A.value.pop()", "E.A"),
    "frozen with a list": (FROZEN + "X = F([])", "X.n.pop()", IN_ANSWER),
    "frozen and lazy": (
        FROZEN + "  t = functools.cached_property(list)\nX = F()",
        "X.t",
        IN_ANSWER,
    ),
    "frozen but forced": (
        FROZEN + "X = F()",
        "object.__setattr__(X, 'n', 1)",
        "__setattr__ in Report.answer",
    ),
    "record's property": (FROZEN + "  p = property(locked)\nRecord = F", "pass", IN_HELPER),
    "record's cached method": (
        FROZEN + "  __str__ = functools.cache(repr)\nRecord = F",
        "pass",
        "F.__str__",
    ),
    "result's constructor": (FROZEN + "  __post_init__ = locked\nResult = F", "pass", IN_HELPER),
    "validator": (
        MODEL.format("M", "typing.Annotated[int, pydantic.AfterValidator(locked)]"),
        "M(n=1)",
        IN_HELPER,
    ),
    "serializer": (
        MODEL.format("M", "typing.Annotated[int, pydantic.PlainSerializer(locked)]"),
        "M(n=1)",
        IN_HELPER,
    ),
    "called task": ("@task\ndef X() -> None: pass", "X()", IN_ANSWER),
    "Prometheus": (
        "import prometheus_client as p\nX = p.Counter('a', '', registry=None)",
        "X.inc()",
        IN_ANSWER,
    ),
    "library function": ("from markdown import markdown as X", "X('')", IN_ANSWER),
}

SELF_CONTAINED = {
    "cached number": (CACHED.format("", "X(n - 1) if n else decimal.Decimal(7)"), "X(1)"),
    "cached pattern": (CACHED.format("", "re.compile(str(n))"), "X(1)"),
    "cached settings": (FROZEN + CACHED.format("", "F()"), "X().n"),
    "cached with an annotation": (CACHED.format(" -> int", "sum([n, 1])"), "X(1)"),
    "nested lookup": (NESTED, "return X[self.key]['rate'] * X.get(1, {}).get('rate', 0)"),
    "nested variable": (NESTED, "a = X[self.key]\nreturn a['rate'] + len(a['tiers'])"),
    "nested loops": (NESTED, "return [(k, t['min']) for k, v in X.items() for t in v['tiers']]"),
    "scan": ("", "return sum(n for n in shop.orders.values() if n)"),
    "sort": ("", "return sorted(shop.orders.items(), key=operator.itemgetter(1))"),
    "constants": ("X = (1, 'a', decimal.Decimal(1), frozenset({2}), re.compile('a'))", "return X"),
    "lookup": ("X = {'a': 1}", "return X[self.key.lower()], X.get(1), 1 in X, [n for n in X]"),
    "generator over a table": ("X = [1]", "return any(n for n in X)"),
    "large table": ("X = set(range(100_000))", "return 1 in X"),
    "read-only tables": ("P = types.MappingProxyType\nX = P({1: P({1: 2})})", "return len(X[1])"),
    "recursion": ("def f(n, step=1): return n and f(n - step)", "return f(3)"),
    "own closure": ("", "n = 0\ndef f():\n  nonlocal n\n  n += 1\nf()"),
    "own containers": ("", "c = collections.Counter()\nc[1] += 1\ncollections.defaultdict(list)"),
    "export": (
        "",
        "csv.writer(io.StringIO()), csv.DictWriter, json.dumps(dataclasses.asdict(self))",
    ),
    "numbers": (
        "",
        "statistics.median([math.pi, decimal.ROUND_UP, heapq.nlargest, functools.reduce])",
    ),
    "dates": ("", "datetime.datetime.fromisoformat(self.key).astimezone(datetime.UTC)"),
    "texts": (
        "",
        "hashlib.sha256(), urllib.parse.quote(''), re.sub('', '', '', flags=re.I), str.lower",
    ),
    "logging": ("log = logging.getLogger('shop')", "log.info('report')"),
    "rejection": ("class Gone(CommandFailed): pass", "raise Gone(type(self).__name__)"),
    "suppress": ("", "with contextlib.suppress(KeyError): pass"),
    "own instance": ("class C:\n  def __init__(self): self.rows = []", "C().rows.append(1)"),
    "enum": ("class Record(enum.StrEnum): A = 'a'", "return Record.A.value"),
    "flag": ("class E(enum.IntFlag): A = 1", "return E.A"),
    "named tuple": ("class Record(typing.NamedTuple): n: int = 0", "return Record(1)"),
    "typed dict": ("class Result(typing.TypedDict): n: int", "return Result(n=1)"),
    "frozen settings": (FROZEN + "X = F()", "return X.n"),
    "record": (
        "@dataclass(slots=True, order=True)\nclass Record:\n  at: datetime.datetime\n"
        "  id: uuid.UUID | None\n  tags: set[str] = field(default_factory=set)\n"
        "  def clear(self): self.tags = set()",
        "pass",
    ),
    "page": ("Result = typed.Page[int]", "return typed.SortedMap(shop.orders).page(limit=1)"),
    "model": (
        MODEL.format("Record", "int = pydantic.Field(1, gt=0)") + "  u: pydantic.HttpUrl",
        "Record().model_dump()",
    ),
    "enqueued task": (
        "@task\ndef f() -> None: locked()\n" + FROZEN + "  def g(self): f.enqueue()",
        "F()",
    ),
}


@pytest.fixture
def load(monkeypatch, tmp_path):
    def load(setup, body):
        module = ModuleType("reports")
        monkeypatch.setitem(sys.modules, "reports", module)
        source = TEMPLATE.format(setup=setup, body=indent(body, " " * 8))
        (path := tmp_path / "reports.py").write_text(source)
        exec(compile(source, path, "exec", dont_inherit=True), vars(module))
        return module, typed.Machine(module.Shop, module.Report, check_determinism=False)

    return load


@pytest.mark.parametrize(("setup", "body", "name"), SHARING.values(), ids=SHARING)
def test_shared_object_is_named(load, setup, body, name):
    _, machine = load(setup, body)
    declaration = "class Report(..., background=True)"
    assert machine._place_query(b"Report") == (False, "Report", name, declaration)


@pytest.mark.parametrize(("setup", "body"), SELF_CONTAINED.values(), ids=SELF_CONTAINED)
def test_self_contained_query_may_run_in_a_thread(load, setup, body):
    placement = load(setup, body)[1]._place_query(b"Report")
    assert (placement.shared_object, placement.allows_thread) == ("", True)


def test_global_that_is_bound_later_changes_the_verdict(load):
    module, machine = load("X = None", "return X and X.acquire()")
    assert machine._place_query(b"Report").allows_thread
    module.X = module.LOCK
    assert not machine._place_query(b"Report").allows_thread


def test_check_does_not_wake_a_lazy_object(load):
    setup = "USES = []\nclass Lazy:\n  def __getattribute__(self, n): USES.append(n)\nX = Lazy()"
    module, machine = load(setup, "return X.limit")
    module.USES.clear()
    assert machine._place_query(b"Report").shared_object == IN_ANSWER
    assert module.USES == []
