"""Nondeterministic commands are caught before they are acknowledged, and ``at`` replaces them."""

# ruff: noqa: F401 - the commands in strings use these modules

import contextlib
import datetime
import decimal
import functools
import hashlib
import itertools
import json
import linecache
import logging
import logging.handlers
import os
import pathlib
import random
import re
import secrets
import socket
import time
import uuid
from dataclasses import dataclass, field
from datetime import UTC
from datetime import datetime as DateTime
from typing import ClassVar

import httpx
import pydantic
import pytest

import paxos
from paxos import Stamp, typed
from paxos.cluster.machines import MachineInvalid
from paxos.tasks import task
from paxos.testing.processes import free_base_port
from statemachines.typed.checks.network import uses_network
from tests.core.serving.deployments import Fleet

LOG = logging.getLogger(__name__)
SEEN, COUNTER, RNG = set(), itertools.count(), random.Random(1)
MAKERS, PRICES, WORD = {"id": uuid.uuid4}, {"tea": 2}, re.compile(r"\w+")


class Clock:
    def read(self):
        return time.time()


class LazyProxy:
    @property
    def __class__(self):
        raise RuntimeError("working outside of a request")


CLOCK, REQUEST, COLORS = Clock(), LazyProxy(), {"red", "green"}


class Money(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def check(cls, value):
        return abs(value)


class Tagged(pydantic.BaseModel):
    tags: frozenset[str]


class Dated(pydantic.BaseModel):
    day: str

    @pydantic.field_validator("day")
    @classmethod
    def fill(cls, value):
        return value or str(datetime.date.today())


@dataclass(frozen=True)
class Order:
    number: int = 0

    def age(self):
        return time.monotonic()

    def __hash__(self):
        return hash(self.number)


@dataclass
class Shop(typed.State):
    orders: dict[str, Order] = field(default_factory=dict)
    ids: list[uuid.UUID] = field(default_factory=list)
    tags: frozenset[str] = frozenset()
    cache: ClassVar[dict[str, int]] = {"a": 1}

    def touch(self):
        return DateTime.now(UTC)

    def remember(self):
        self.cache["b"] = 2


@functools.cache
def token():
    return secrets.token_hex()


def unique(items):
    return list(set(items))


@task
def mail(address: str) -> None:
    SESSION.post(address)


class Api(httpx.Client):
    pass


class Mailer:
    def __init__(self):
        self.session = httpx.Client(verify=False)

    def send(self):
        self.session.post("/")


SESSION, MAILER, REMOTE_LOG = httpx.Client(verify=False), Mailer(), logging.Logger("remote")
REMOTE_LOG.addHandler(logging.handlers.SocketHandler("127.0.0.1", 0))  # nothing is logged to it


def machine_with(body, **options):
    source = "def apply(self, state, at):\n    " + body.replace("\n", "\n    ")
    namespace = dict(globals())
    linecache.cache["shop.py"] = (len(source), None, f"{source}\n".splitlines(True), "shop.py")
    exec(compile(source, "shop.py", "exec"), namespace)

    @dataclass(frozen=True)
    class Do(typed.Command[Shop, None]):
        key: uuid.UUID = field(default_factory=uuid.uuid4)
        apply = namespace["apply"]

        @classmethod
        def get(cls):  # only clients call it
            return cls(uuid.uuid4())

    @dataclass(frozen=True)
    class Ask(typed.Query[Shop, float]):
        def answer(self, state):
            return time.time()

    return typed.Machine(Shop, Do, Ask, **options)


@pytest.mark.parametrize(
    ("body", "finding"),
    [
        ("pass\nuuid.uuid4()", r"shop.py, line 3, in apply: uuid.uuid4 is random: use at.uuid\(\)"),
        ("MAKERS['id']()", "MAKERS is random"),
        ("random.randint(0, 9)", "random.randint is random: use at.random"),
        ("random.random()", "at.random"),
        ("random.Random().random()", r"random.Random\(\) is random"),
        ("RNG.choice('ab')", "RNG is random"),
        ("os.urandom(4)", "at.random"),
        ("secrets.choice('ab')", "at.random"),
        ("token()", "in token: secrets.token_hex is random"),
        ("int(time.time())", "time.time reads a clock: use at.now"),
        ("[time.time_ns() for _ in 'a']", "at.now"),
        ("time.gmtime()", "at.now"),
        ("datetime.datetime.now()", "at.now"),
        ("datetime.date.today()", "at.now"),
        ("DateTime.utcnow()", "at.now"),
        ("import time as t\nt.time()", "at.now"),
        ("from time import monotonic\nmonotonic()", "at.now"),
        ("CLOCK.read()", "in Clock.read"),
        ("Clock().read()", "in Clock.read"),
        ("state.touch()", "in Shop.touch"),
        ("state.orders['a'].age()", "in Order.age"),
        ("at.now.astimezone()", "host's time zone"),
        ("DateTime.fromtimestamp(at.calendar // 10**6)", "host's time zone"),
        ("datetime.date.fromtimestamp(int(at.time))", "host's time zone"),
        ("Dated(day='')", "in Dated.fill"),
        ("return list(set(state.orders))", r"line 2, in apply: set.state.orders. is a set.*sorted"),
        ("names = {o for o in state.orders}\nreturn ','.join(names)", "line 3.*names is a set"),
        ("for key in state.orders.keys() - {'a'}: state.ids.append(key)", "is a set"),
        ("for tag in set(state.tags): state.orders[tag] = Order()", r"set\(state.tags\) is a set"),
        ("return [tag.upper() for tag in {'a'} | state.tags]", "is a set"),
        ("state.tags = frozenset('ab')\nstate.ids += state.tags", "state.tags is a set"),
        ("return min(set(state.orders), key=len)", "is a set"),
        ("for key in set(state.orders):\n  if key: return key", "is a set"),
        ("for key in set(state.orders):\n  if key: break\nstate.ids.append(key)", "is a set"),
        ("keys = []\nfor key in set(state.orders): keys.append(key)\nreturn keys[:3]", "is a set"),
        ("state.orders['a'] = Order(unique(state.ids))", "in unique: set.items. is a set"),
        ("mail.enqueue(str(set(state.orders)))", "is a set"),
        ("return [*Money(cents=1).model_fields_set]", "is a set"),
        ("return set(state.orders).union('a').pop()", "is a set"),
        ("return tuple(COLORS)", "COLORS is a set"),
        ("os.environ.get('X')", "os.environ depends on the host"),
        ("os.getenv('X')", "depends on the host"),
        ("open('x')", "open does I/O"),
        ("os.path.exists('x')", "does I/O"),
        ("pathlib.Path('x').read_text()", "does I/O"),
        ("tagged = Tagged(tags=state.tags)\nreturn ''.join(tagged.tags)", "tagged.tags is a set"),
        ("mail('a')", r"mail\(...\) runs the task on every replica.*mail.enqueue"),
        ("send = mail\nsend(*'a')", "runs the task"),
        ("httpx.Client().post('/')", "httpx.Client does I/O.*enqueue"),
        ("httpx.put('/')", "httpx.put does I/O"),
        ("SESSION.post('/')", "SESSION does I/O"),
        ("unique(SESSION)", "SESSION does I/O"),
        ("MAILER.send()", "in Mailer.send: self.session does I/O"),
        ("Api().get('/')", "Api does I/O"),
        ("import http.client\nhttp.client.HTTPConnection('a')", "HTTPConnection does I/O"),
        ("from smtplib import SMTP\nSMTP()", "line 3.*SMTP does I/O"),
        ("import xmlrpc.client as rpc\nrpc.ServerProxy('a')", "does I/O"),
        ("import urllib.request\nurllib.request.urlopen('a')", "does I/O"),
        ("from http import client\nclient.HTTPSConnection('a')", "does I/O"),
        ("import socket\nsocket.socket()", "does I/O"),
        ("hash('a') % 3", "hash differs between processes"),
        ("next(COUNTER)", "COUNTER is not a field of the state"),
        ("SEEN.add(1)", "SEEN is not a field"),
        ("PRICES['tea'] += 1", "PRICES is not a field"),
        ("global WORD\nWORD = 1", "WORD is not a field"),
        ("Shop.count = 1", "Shop is not a field"),
        ("state.cache.clear()", "state.cache is not a field"),
        ("state.remember()", "self.cache is not a field"),
        ("object.__setattr__(state.orders['a'], 'number', 1)", "changes a frozen record"),
    ],
)
def test_scan_names_the_line_and_the_replacement(body, finding):
    with pytest.warns(RuntimeWarning, match=finding):
        machine_with(body)
    assert machine_with(body, check_determinism=False).nondeterminism == []


@pytest.mark.parametrize(
    "body",
    [
        "LOG.warning('x %s', self); logging.info('x'); logging.getLogger('a').exception('b')",
        "WORD.match('a'); re.sub('a', 'b', 'c')",
        "with decimal.localcontext() as context: context.prec = 5",
        "decimal.getcontext().prec = 4; decimal.Decimal(1).quantize(decimal.Decimal('0.1'))",
        "json.loads(json.dumps({})); hashlib.sha256(b'').hexdigest()",
        "Money(cents=1).model_dump_json(); Money.model_validate({}); pydantic.TypeAdapter(int)",
        "random.Random(at.slot).random(); uuid.uuid5(uuid.NAMESPACE_DNS, 'a'); uuid.UUID(int=1)",
        "DateTime.fromisoformat('2020-01-01').astimezone(UTC); time.gmtime(0); datetime.time(1)",
        "at.now.date(); at.now.time(); at.uuid(); at.random.random(); at.time",
        "state.orders.get('a'); state.orders['b'] = Order(1); state.ids.append(self.key)",
        "prices = dict(PRICES); prices['tea'] = PRICES['tea'] + state.cache['a']; prices.clear()",
        "state.orders[WORD.pattern] = PRICES.get('a'); secrets.compare_digest('a', 'b')",
        "REQUEST.logger.info('a')",
        "DateTime.fromtimestamp(at.time, UTC); DateTime.fromtimestamp(int(at.time), tz=UTC)",
        "sorted(set(state.orders)); len(list(state.tags)); any(t for t in state.tags)",
        "for key in state.orders.keys() - state.tags: del state.orders[key]",
        "state.tags = frozenset(tag.lower() for tag in state.tags) | {*COLORS}",
        "names = set(state.orders); names = sorted(names); state.ids.extend(names)",
        "state.ids.append(state.tags); 'a' in COLORS; [each for each in state.ids]",
        "for tag in state.tags: state.orders[tag] = Order()",
        "return [tag for tag in state.tags | {'a'}], min(state.tags, key=len), str(state.tags)",
        "raise paxos.CommandFailed(', '.join(set(state.orders) - state.tags))",
        "names = list(set(state.orders)); LOG.info(str(names)); names.sort(); return names",
        "return sorted(unique(state.ids)), len(list(set(state.ids))), list(set(range(9)) - {1})",
        "for key in set(state.orders): state.orders[key] = Order(state.orders[key].number)",
        "for key in set(state.orders): state.orders[key].tags.append(1)",
        "return min(set(state.orders), key=lambda name: (len(name), name))",
        "names = set(state.orders)\nif len(names) == 1: return names.pop()",
        "mail.enqueue('a'); mail.options(priority=1).enqueue('a'); unique([mail])",
        "import urllib.parse, ipaddress; urllib.parse.quote('a'); ipaddress.ip_network('::/0')",
        "import http, email.utils; http.HTTPStatus(200).phrase; email.utils.parseaddr('a')",
        "import email.message, socket; email.message.EmailMessage(); socket.inet_aton('0')",
        "httpx.URL('/').host; httpx.codes.OK; httpx.HTTPError('a'); SESSION.max_redirects",
        "import jinja2, jsonschema, yaml; jinja2.Template(''); jsonschema.validate; yaml.safe_load",
        "import structlog; structlog.get_logger().info('a'); REMOTE_LOG.info('a')",
        "started = time.monotonic()  # paxos: deterministic",
        "return list(set(state.orders))  # noqa # paxos: deterministic, because it has one key",
        "os.path.join('a', 'b'); pathlib.PurePosixPath('a').name; print(id(self))",
    ],
)
def test_scan_accepts_deterministic_code(body):
    assert machine_with(body).nondeterminism == []


def test_library_that_picks_its_connection_from_a_table_or_has_a_driver_uses_the_network():
    library = {"__name__": "pools", "socket": socket, "paramstyle": "qmark"}
    exec(
        "class Pool:\n  def open(self): socket.create_connection(self)\n"
        "POOLS = {'http': Pool}\n"
        "def request(scheme): POOLS[scheme]()\n"
        "def connect(): pass\n"
        "def parse(address): socket.inet_aton(address)",
        library,
    )
    assert [uses_network(library[n]) for n in ("request", "connect", "parse")] == [
        True,
        True,
        False,
    ]


def test_scan_accepts_fields_that_are_named_like_file_methods():
    @dataclass(frozen=True)
    class Entry:
        is_file: bool

    class Usage(pydantic.BaseModel):
        read_bytes: int

    @dataclass
    class Disk(typed.State):
        entries: dict[str, Entry] = field(default_factory=dict)
        usage: Usage | None = None

    @dataclass(frozen=True)
    class Count(typed.Command[Disk, int]):
        write_bytes: int

        def apply(self, state, at):
            return state.entries["a"].is_file + state.usage.read_bytes + self.write_bytes

    assert typed.Machine(Disk, Count).nondeterminism == []


def test_scan_covers_timers_migrations_and_default_factories():
    @dataclass
    class Timed(typed.State):
        day: datetime.date = field(default_factory=datetime.date.today)

        def due(self):
            return None

        def pass_time(self, at):
            random.random()

    with pytest.warns(RuntimeWarning):
        machine = typed.Machine(Timed, version=2, migrate=lambda state, at: os.getpid())
    for part in ("date.today", "pass_time: random.random", "os.getpid"):
        assert part in "\n".join(machine.nondeterminism)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:shop.py:RuntimeWarning")
def test_node_refuses_a_new_machine_and_runs_a_deployed_one(tmp_path):
    def open_node(**machines):
        url = f"tcp://127.0.0.1:{port}"
        return paxos.blocking.open_node(data=tmp_path, url=url, peers=[], machines=machines)

    port, body = free_base_port(1), "uuid.uuid4()"
    refusal = "(?s)line 2, in apply: uuid.uuid4.*check_determinism=False"
    with pytest.raises(MachineInvalid, match=refusal), open_node(shop=machine_with(body)):
        pass
    with open_node(shop=machine_with(body, check_determinism=False)):
        pass
    with open_node(shop=machine_with(body)) as node:
        assert node.is_running
    added = {"shop": machine_with(body), "audit": machine_with(body)}
    with pytest.raises(MachineInvalid, match="'audit' is not deterministic"), open_node(**added):
        pass
    with (
        pytest.raises(MachineInvalid, match=refusal),
        paxos.blocking.open_local({"shop": lambda: machine_with(body)}),
    ):
        pass


@dataclass(frozen=True)
class Hidden(typed.Command[Shop, int]):
    """Calls ``uuid4`` in a way that the scan cannot see."""

    function: str = "uuid4"

    def apply(self, state, at):
        state.ids.append(getattr(uuid, self.function)())
        return len(state.ids)


@dataclass(frozen=True)
class Draw(typed.Command[Shop, tuple[list[uuid.UUID], float, DateTime]]):
    drained: list[int] = field(default_factory=list)

    def apply(self, state, at):
        while self.drained:
            state.ids.append(uuid.UUID(int=self.drained.pop()))
        state.ids += [at.uuid(), at.uuid()]
        return state.ids, at.random.random(), at.now


@pytest.mark.parametrize("replicas", [1, 3])
def test_open_local_fails_a_command_whose_two_runs_differ(replicas):
    machines = {"m": lambda: typed.Machine(Shop, Hidden, Draw)}
    with paxos.blocking.open_local(machines, replicas) as client:
        shop = typed.BlockingClient(client, "m")
        with pytest.raises(typed.StateError, match=r"Hidden is not deterministic.*in Shop.ids"):
            shop.submit(Hidden())
        shop.submit(Draw([1, 2]))
        ids, _, _ = shop.submit(Draw())
    assert len(set(ids)) == len(ids) == 6


@pytest.mark.slow
def test_open_local_fails_a_command_that_connects_but_not_one_that_logs():
    @dataclass(frozen=True)
    class Connect(typed.Command[Shop, None]):
        function: str = "create_connection"

        def apply(self, state, at):
            with contextlib.suppress(Exception):
                getattr(socket, self.function)(address).close()

    @dataclass(frozen=True)
    class Log(typed.Command[Shop, None]):
        def apply(self, state, at):
            logger.warning("a")

    machines = {"m": lambda: typed.Machine(Shop, Connect, Log)}
    with socket.create_server(("127.0.0.1", 0)) as server:
        address, logger = server.getsockname(), logging.Logger("remote")
        logger.addHandler(handler := logging.handlers.SocketHandler(*address))
        with contextlib.closing(handler), paxos.blocking.open_local(machines) as client:
            shop = typed.BlockingClient(client, "m")
            with pytest.raises(typed.StateError, match=r"Connect uses the network.*enqueue"):
                shop.submit(Connect())
            server.setblocking(False)
            with pytest.raises(BlockingIOError):
                server.accept()
            shop.submit(Log())
            assert handler.sock is not None


def test_timer_migration_and_command_of_one_slot_get_different_uuids():
    @dataclass
    class Timed(Shop):
        def due(self):
            return 0 if len(self.ids) % 2 == 0 else None

        def pass_time(self, at):
            self.ids += [at.uuid(), at.uuid()]

    def deployed(**options):
        return lambda: typed.Machine(Timed, Draw, **options)

    fleet = Fleet(deployed(), deployed(), deployed())
    fleet.write(typed.request_bytes(Draw()))
    fleet.deploy(
        deployed(version=2, migrate=lambda state, at: state.ids.extend([at.uuid(), at.uuid()]))
    )
    fleet.write(typed.request_bytes(Draw([1])))
    assert fleet.versions() == [2, 2, 2]
    first, second, third = (machine.state.ids for machine in fleet.machine.values())
    assert first == second == third
    assert len(set(first)) == len(first) > 8


def test_query_and_command_can_return_the_whole_state():
    @dataclass(frozen=True)
    class Add(typed.Command[Shop, Shop]):
        def apply(self, state, at):
            state.orders["a"] = Order(1)
            return state

    @dataclass(frozen=True)
    class Dump(typed.Query[Shop, Shop]):
        def answer(self, state):
            return state

    with paxos.blocking.open_local({"m": lambda: typed.Machine(Shop, Add, Dump)}) as client:
        shop = typed.BlockingClient(client, "m")
        assert shop.submit(Add()) == shop.read(Dump()) == Shop({"a": Order(1)})
