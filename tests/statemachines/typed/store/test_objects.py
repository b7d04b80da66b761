"""A ``typed.State`` holds ordinary objects, and refuses what a restart could not bring back."""

# ruff: noqa: F401 - the commands in strings use these names

import contextlib
import contextvars
import copy
import decimal
import functools
import gc
import heapq
import itertools
import json
import logging
import sys
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from fractions import Fraction
from zoneinfo import ZoneInfo

import pydantic
import pytest

import paxos
from paxos import CommandFailed, Stamp, typed
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.store import cells
from statemachines.typed.values.switches import Switched
from tests.core.serving.deployments import Fleet
from tests.statemachines.typed.store.auctions import (
    AT,
    Auction,
    Award,
    Bid,
    Patch,
    Recurse,
    User,
    auction,
)
from tests.upgrade.old_schemas import at_level, schema_at, with_old_rules

REPEATED_HOUR = datetime(2026, 10, 25, 0, 30, tzinfo=UTC).astimezone(ZoneInfo("Europe/Berlin"))
UNCACHED_BERLIN = ZoneInfo.no_cache("Europe/Berlin")  # it comes back as the cached one


@dataclass
class Seat:
    holder: str | None = None
    visits: dict[datetime, int] = field(default_factory=dict)


@dataclass
class Show:
    seats: list[Seat] = field(default_factory=lambda: [Seat(), Seat()])
    sold: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    queue: deque[str] = field(default_factory=lambda: deque(maxlen=2))


@dataclass(frozen=True)
class Plan:
    rows: tuple[str, ...] = ("a", "b")

    @functools.cached_property
    def free(self):
        return list(self.rows)


@dataclass
class Hall(typed.State):
    shows: dict[str, Show] = field(default_factory=lambda: {"first": Show()})
    names: list[str] = field(default_factory=list)
    spare: list[str] = field(default_factory=list)
    money: dict[str, int] = field(default_factory=dict)
    rates: dict[float, int] = field(default_factory=dict)
    readings: dict[datetime, int] = field(default_factory=dict)
    groups: defaultdict[str, defaultdict[str, int]] = field(
        default_factory=lambda: defaultdict(lambda: defaultdict(int))
    )
    recent: OrderedDict[str, int] = field(default_factory=OrderedDict)
    users: dict[str, User] = field(default_factory=dict)
    plans: list[Plan] = field(default_factory=lambda: [Plan()])
    log: typed.SortedMap[tuple[str, int], Seat] = field(default_factory=typed.SortedMap)
    on_call: str = ""
    total: Decimal = Decimal(0)


class Replica:
    """A machine whose command and query call any function."""

    def __init__(self, state=Hall):
        def call(state):
            return repr(self.function(state))

        @dataclass(frozen=True)
        class Do(typed.Command[state, str]):
            def apply(self, state, at):
                return call(state)

        @dataclass(frozen=True)
        class Ask(typed.Query[state, str]):
            def answer(self, state):
                return call(state)

        self.machine, self._do, self._ask = typed.Machine(state, Do, Ask), Do(), Ask()

    def write(self, function):
        self.function = function
        return from_bytes(self.machine.apply(typed.request_bytes(self._do), AT))

    def read(self, function):
        self.function = function
        return from_bytes(self.machine.query(typed.request_bytes(self._ask)))

    def restart(self):
        self.machine.restore(list(self.machine.snapshot()))


def code(source):
    return lambda state: exec(source, globals() | {"s": state})


def test_nested_records_change_in_place_and_survive_a_restart():
    change = code(
        "s.shows['first'].seats[1].holder = 'ann'; s.shows['first'].sold['ann'] += 1\n"
        "s.shows['first'].queue.extend('abc'); s.groups['a']['b'] += 1\n"
        "s.recent.update(x=1, y=2); s.recent.move_to_end('x'); s.log['ann', 1] = Seat('ann')"
    )
    replica, plain = Replica(), Hall()
    for _ in range(2):
        replica.write(change)
        change(plain)
        replica.restart()
    assert replica.machine.state == plain
    assert replica.read(lambda s: s.shows) == repr(plain.shows)


def test_initial_items_stay_deleted_after_a_restart():
    replica = Replica()
    replica.write(lambda s: (s.shows.clear(), s.plans.clear()))
    replica.restart()
    assert replica.read(lambda s: (s.shows, s.plans)) == "({}, [])"


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("s.spare = s.names", r"spare: this list is also stored in Hall.names"),
        (
            "s.shows['b'] = s.shows['first']",
            r"shows\['b'\]: this Show is also stored in Hall.shows",
        ),
        ("s.shows['first'].seats = [Seat()] * 2", "this Seat is also stored in"),
        ("s.log['a', 1] = s.shows['first'].seats[0]", "this Seat is also stored in"),
        ("s.shows['first'].seats[0].visits = s.readings", "this dict is also stored in"),
        ("s.shows['first'].seats[0].holder = 5", "Seat.holder: 5 is not str"),
        ("s.shows['first'].seats[0].hodler = 'ann'", "Seat.hodler is not a field"),
        ("s.plans[0].free.pop()", "Plan.free is not a field"),
        ("s.money = Counter()", "this Counter would come back as a dict"),
        ("s.shows['first'].sold = {}", "is not a defaultdict"),
        ("s.shows['first'].sold = defaultdict(lambda: 1)", "another factory"),
        ("s.groups = defaultdict(dict)", "another factory"),
        ("s.groups.default_factory = None", "default_factory of Hall.groups cannot be changed"),
        ("s.rates[float('nan')] = 1", "does not equal its stored copy"),
        (
            "s.shows['first'].seats[0].visits[REPEATED_HOUR.replace(tzinfo=UNCACHED_BERLIN)] = 1",
            "does not equal its stored copy",
        ),
        ("dict.__setitem__(s.rates, 1.0, 1)", "changed without its methods"),
        ("s.log['a', 'b'] = Seat()", r"log\[\('a', 'b'\)\]: 'b' is not int"),
        ("for k in s.money: s.money[k + 'x'] = s.money.pop(k)", "changed during a loop over it"),
        ("repr(dict.get(s.shows, 'first'))", r"pass it a copy, dict\(state.field\)"),
        ("pydantic.TypeAdapter(dict[str, Show]).dump_json(s.shows)", "pass it a copy"),
    ],
)
def test_inexact_change_fails_the_command_even_if_it_catches_the_error(source, message):
    def change(state):
        state.money["ann"] = 1
        with contextlib.suppress(Exception):
            code(source)(state)

    replica = Replica()
    before = replica.read(repr), list(replica.machine.snapshot())
    with pytest.raises(typed.StateError, match=message):
        replica.write(change)
    assert (replica.read(repr), list(replica.machine.snapshot())) == before


def test_decoded_record_has_its_attributes_in_field_order():
    @dataclass
    class Transfer:
        source: str
        target: str = "bank"

    @dataclass
    class Ledger(typed.State):
        transfers: list[Transfer] = field(default_factory=lambda: [Transfer("ann")])

    def copy_first(state):
        return Transfer(*vars(state.transfers[0]).values())

    assert Replica(Ledger).write(copy_first) == repr(Transfer("ann"))


def test_attribute_that_hides_a_class_attribute_fails_the_command():
    @dataclass
    class Share:
        ratio = None

    @dataclass
    class Fund(typed.State):
        share: Share = field(default_factory=Share)

    with pytest.raises(typed.StateError, match=r"Share\.ratio is not a field"):
        Replica(Fund).write(lambda s: setattr(s.share, "ratio", Fraction(1, 2)))


def test_cache_of_a_custom_descriptor_does_not_outlive_its_call():
    class CachedList:
        def __get__(self, record, cls):
            return self if record is None else record.__dict__.setdefault("seen", [])

    @dataclass(frozen=True)
    class Page:
        seen = CachedList()

    @dataclass
    class Book(typed.State):
        pages: list[Page] = field(default_factory=lambda: [Page()])

    replica = Replica(Book)
    with pytest.raises(typed.StateError, match=r"Page\.seen is not a field"):
        replica.write(lambda s: s.pages[0].seen.append(1))
    assert replica.write(lambda s: s.pages[0].seen) == "[]"


@dataclass(frozen=True)
class Rule:
    limit: int = 0

    def __post_init__(self):
        checks = {"upper": [lambda value: value <= self.limit], "ratio": float("nan")}
        object.__setattr__(self, "checks", checks)


@dataclass
class Policy(typed.State):
    rules: dict[str, Rule] = field(default_factory=dict)
    fallback: Rule = Rule()


def test_derived_attribute_without_equality_is_accepted_until_it_changes():
    replica = Replica(Policy)
    replica.write(code("s.rules['a'] = Rule(5)"))
    assert replica.read(lambda s: s.rules["a"].checks["upper"][0](5)) == "True"
    for change in ("['upper'].clear()", "['ratio'] = 1.0", "['upper'][0] = 1", ".pop('ratio')"):
        with pytest.raises(typed.StateError, match=r"Rule\.checks is not a field"):
            replica.write(code(f"s.rules['a'].checks{change}"))


def test_key_with_a_stale_cache_does_not_fail_the_snapshot():
    @dataclass
    class Bookings(typed.State):
        by_plan: dict[Plan, int] = field(default_factory=dict)

    replica = Replica(Bookings)
    replica.write(code("s.by_plan[Plan()] = 1"))
    replica.read(lambda s: next(iter(s.by_plan)).free.pop())
    replica.restart()
    assert replica.machine.state.by_plan == {Plan(): 1}


def test_stored_strings_have_the_same_identity_before_and_after_a_restart():
    replica = Replica()
    replica.write(code("n = 'ann' + 'e'; s.names += [n, n]; s.on_call = n; s.money[n] = 1"))
    replica.write(code("s.names.append(s.names[0])"))

    def count_objects(state):
        return len(set(map(id, [*state.names, state.on_call, *state.money])))

    running = replica.write(count_objects)
    replica.restart()
    assert running == replica.write(count_objects) == "5"


def test_key_in_a_repeated_hour_is_found_again_and_survives_a_rollback():
    replica = Replica()
    for _ in range(2):
        replica.write(code("s.readings[REPEATED_HOUR] = s.readings.get(REPEATED_HOUR, 0) + 1"))
    with pytest.raises(CommandFailed):
        replica.write(code("s.readings[REPEATED_HOUR] = -1; raise CommandFailed('no')"))
    assert replica.read(lambda s: list(s.readings.values())) == "[2]"


def test_context_of_one_call_does_not_affect_the_next():
    replica, variable = Replica(), contextvars.ContextVar("variable", default=0)
    replica.read(lambda s: (setattr(decimal.getcontext(), "prec", 2), variable.set(1)))
    assert (
        replica.write(lambda s: (Decimal("123.4") + 1, variable.get())) == "(Decimal('124.4'), 0)"
    )
    assert decimal.getcontext().prec == 28


def test_calls_use_the_decimal_context_of_the_machines_creation():
    with decimal.localcontext(prec=3):
        replica = Replica()
    assert replica.write(lambda s: Decimal(1) / 3) == "Decimal('0.333')"


def test_query_cannot_change_a_nested_value_but_can_read_a_missing_default():
    replica = Replica()
    replica.write(code("s.log['a', 1] = Seat(); s.users['a'] = User()"))
    before = list(replica.machine.snapshot())
    for source in (
        "s.users['a'].tags.append('x')",
        "s.log['a', 1].holder = 'x'",
        "s.log.popitem()",
    ):
        with pytest.raises(typed.StateError, match="can be changed only by a command"):
            replica.read(code(source))
    assert replica.read(lambda s: (s.groups["a"]["b"], s.shows["first"].sold["c"])) == "(0, 0)"
    assert replica.read(lambda s: len(s.groups)) == "0"
    assert list(replica.machine.snapshot()) == before


def test_objects_that_outlive_their_call_cannot_change_the_state():
    replica, kept = Replica(), []
    replica.write(lambda s: kept.extend([s.shows, s.shows["first"], s.names]))
    before = replica.read(repr)
    kept[1].seats.clear()
    kept[2].append("ann")
    for use in (lambda: kept[0]["first"], kept[0].clear):
        with pytest.raises(typed.StateError):
            use()
    assert replica.write(repr) == before


def test_stored_pydantic_model_keeps_its_set_fields():
    replica = Replica()
    replica.write(code("s.users['a'] = User(is_admin=False); s.users['a'].tags.append('x')"))
    replica.restart()
    user = replica.machine.state.users["a"]
    assert (user.model_fields_set, user.tags) == ({"is_admin"}, ["x"])


def test_state_outside_a_call_works_with_json_and_copy():
    state = Replica().machine.state
    assert json.dumps([state.money, state.groups, state.names]) == "[{}, {}, []]"
    assert state.groups["missing"] == {}
    assert copy.deepcopy(state) == Hall()


def test_heap_operation_decodes_and_encodes_only_the_new_item():
    built = []

    @dataclass(frozen=True, order=True)
    class Timer:
        due: int

        def __post_init__(self):
            built.append(self.due)

    @dataclass
    class Timers(typed.State):
        heap: list[Timer] = field(default_factory=list)

    replica = Replica(Timers)
    replica.write(lambda s: s.heap.extend(map(Timer, range(1, 500))))
    built.clear()
    replica.write(lambda s: heapq.heappush(s.heap, Timer(0)))
    assert built == [0, 0]


@pytest.mark.parametrize(
    ("source", "path"),
    [
        ("s.names.extend(['a'] * (cells.SLOW_LIST_ITEMS + 1))", "names"),
        ("s.shows['first'].seats += [Seat('a' * 20) for _ in range(1000)]", "shows"),
        ("s.plans += [Plan(('a' * 20,))] * 1000", "plans"),
    ],
)
def test_field_that_has_grown_slow_is_logged_once(source, path, caplog):
    replica = Replica()
    with caplog.at_level(logging.WARNING, "paxos"):
        replica.write(code("s.names.append('a'); s.shows['first'].seats.append(Seat())"))
        assert caplog.messages == []
        replica.write(code(source))
        replica.write(code(source))
    (message,) = caplog.messages
    assert message.startswith(f"Hall.{path} has grown slow")
    assert "typed.SortedMap" in message


def test_replaced_state_is_freed_without_the_garbage_collector():
    replica = Replica()
    replica.write(code("s.money['a'] = 1; s.names.append('a')"))
    table = weakref.ref(replica.machine._store._cells["money"].table)
    gc.disable()
    try:
        replica.restart()
        assert table() is None
    finally:
        gc.enable()


def test_every_unsupported_field_is_reported_at_once():
    @dataclass
    class Cached:
        @functools.cached_property
        def total(self):
            return 0

    @dataclass
    class Team:
        members: set[str]
        score: complex

    @dataclass
    class League(typed.State):
        tags: set[list[str]] = field(default_factory=set)
        teams: dict[str, Team] = field(default_factory=dict)
        cached: Cached | None = None
        index: typed.SortedMap[int | str, int] = field(default_factory=typed.SortedMap)

    with pytest.raises(TypeError) as caught:
        typed.Machine(League)
    for part in ("tags: the items of a set", "Team.score", "total would cache", "has no order"):
        assert part in str(caught.value)


# --- the switch at feature level 9 ---------------------------------------------------------------


def award(fleet):
    return from_bytes(fleet.write(typed.request_bytes(Award())))


def test_recursion_depth_of_a_command_is_fixed():
    fleet = Fleet(lambda: typed.Machine(Auction, Recurse))
    # The interpreter optimizes the store's code after a few calls.
    results = {fleet.write(typed.request_bytes(Recurse())) for _ in range(30)}
    assert list(map(from_bytes, results)) == [892]


def test_field_with_initial_items_is_added_by_a_version():
    @dataclass
    class Larger(Auction):
        fees: dict[str, int] = field(default_factory=lambda: {"base": 5})

    fleet = Fleet(auction, auction, auction)
    award(fleet)
    fleet.deploy(lambda: typed.Machine(Larger, Award, version=2), 1)
    assert list(fleet.machine[1].snapshot()) == list(fleet.machine[2].snapshot())
    fleet.deploy(lambda: typed.Machine(Larger, Award, version=2))
    assert fleet.versions() == [2, 2, 2]
    assert fleet.machine[2].state.fees == {"base": 5}


# --- pydantic's set fields -----------------------------------------------------------------------


@pytest.mark.parametrize("fields", [{}, {"is_admin": False}, {"tags": []}, {"is_admin": True}])
def test_pydantic_model_arrives_and_returns_with_its_set_fields(fields):
    command = Patch(User(**fields))
    with paxos.blocking.open_local({"m": lambda: typed.Machine(Auction, Patch)}) as client:
        seen, returned = typed.BlockingClient(client, "m").submit(command)
    assert seen == sorted(returned.model_fields_set) == sorted(fields)
    result = typed.Machine(Auction, Patch).apply(typed.request_bytes(command), AT)
    assert from_bytes(result)[0] == tuple(fields)


def test_plain_state_keeps_the_set_fields_of_a_model_in_its_snapshot():
    class Flags(pydantic.BaseModel, frozen=True):
        is_admin: bool = False

    @dataclass
    class Plain:
        users: dict[str, Flags] = field(default_factory=dict)

    machine = typed.Machine(Plain)
    machine.state = Plain({"ann": Flags(is_admin=False)})
    machine.restore(list(machine.snapshot()))
    assert machine.state.users["ann"].model_fields_set == {"is_admin"}
