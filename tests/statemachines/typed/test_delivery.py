"""Typed requests, results and rejections arrive intact, even if the two sides' classes differ."""

import sys
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Annotated, NamedTuple

import pydantic
import pytest
from hypothesis import given

import paxos
from jepsen_like.harness.typed_strategies import value_strategy
from paxos import CommandFailed, RequiredPermission, Stamp, typed
from paxos.core.acl import AccessControlList
from paxos.core.config import FEATURE
from paxos.core.serving.sessions import SessionTable
from paxos.errors import RequestFailed
from paxos.upgrade.authorizer import OldAuthorizer
from statemachines.typed.codec.defaults import make_default_adder, make_default_resolver
from statemachines.typed.codec.serialization import form_of
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.requests.rejections import ERROR_CLASS_SEPARATOR
from tests.upgrade.old_schemas import at_level


@dataclass
class Empty(typed.State):
    pass


class DirectConnection:
    """A connection that calls one machine, at a feature level."""

    def __init__(self, machine, feature=FEATURE):
        self.machine, self.at, self.commands = machine, Stamp(1, 0, 0), 0
        self.at.feature = feature
        at_level(machine, feature)

    def execute(self, name, command):
        self.commands += 1
        return self._reply(self.machine.apply, command, self.at)

    def query(self, name, query, level):
        return self._reply(self.machine.query, query)

    def watch_once(self, name, query):
        return self._reply(self.machine.watch, query)

    def _reply(self, method, *arguments):
        try:
            return 1, method(*arguments)
        except CommandFailed as error:
            raise RequestFailed(str(error), 1) from None


def client_of(*requests, state=Empty, feature=FEATURE):
    return typed.BlockingClient(DirectConnection(typed.Machine(state, *requests), feature), "m")


def record(name, **defaults):
    fields = [(key, int, field(default=value)) for key, value in defaults.items()]
    return make_dataclass(name, fields, frozen=True)


def echo(kind, annotation, seen=None, **default):
    """Return a request class that returns its only field."""

    @dataclass(frozen=True)
    class Echo(kind[Empty, annotation]):
        value: annotation = field(**default)

        def apply(self, state, at):
            return self.answer(state)

        def answer(self, state):
            if seen is not None:
                seen.append(self.value)
            return self.value

    return Echo


def call(client, request):
    methods = {typed.Command: client.submit, typed.Query: client.read, typed.Watch: client.watch}
    return next(method for kind, method in methods.items() if isinstance(request, kind))(request)


KINDS = pytest.mark.parametrize("kind", [typed.Command, typed.Query, typed.Watch])


@KINDS
@pytest.mark.parametrize("value", [60, 600, 5])
def test_field_value_is_preserved_when_client_and_replica_defaults_differ(kind, value):
    client = client_of(echo(kind, int, default=60))
    assert call(client, echo(kind, int, default=600)(value)) == value


@dataclass(frozen=True)
class Other:
    name: str


SHAPES = {
    "record": (lambda r: r, lambda v: v),
    "optional": (lambda r: r | None, lambda v: v),
    "tuple": (lambda r: tuple[int, tuple[r, ...]], lambda v: (1, (v, v))),
    "dict": (lambda r: dict[r, list[r]], lambda v: {v: [v]}),
    "set": (lambda r: frozenset[r], lambda v: frozenset([v])),
    "union": (lambda r: Other | r | tuple[int, ...] | int, lambda v: v),
    "tagged": (lambda r: r | record("Twin", seconds=1), lambda v: v),
}


@KINDS
@pytest.mark.parametrize(("annotate", "wrap"), SHAPES.values(), ids=SHAPES)
@pytest.mark.parametrize("value", [60, 600, 5])
def test_nested_record_round_trips_when_client_and_replica_defaults_differ(
    kind, annotate, wrap, value
):
    theirs, ours, seen = record("Limit", seconds=60), record("Limit", seconds=600), []
    client = client_of(echo(kind, annotate(theirs), seen))
    assert call(client, echo(kind, annotate(ours))(wrap(ours(value)))) == wrap(ours(value))
    assert seen == [wrap(theirs(value))]


def test_default_nested_record_keeps_the_clients_field_defaults():
    theirs, ours = record("Limit", seconds=60), record("Limit", seconds=600)
    client = client_of(echo(typed.Command, theirs, default=theirs()))
    assert client.submit(echo(typed.Command, ours, default=ours())()) == ours(600)


@KINDS
def test_field_unknown_to_the_replica_is_accepted_only_at_its_default(kind):
    ours = record("Limit", seconds=60, tries=1)
    client = client_of(echo(kind, record("Limit", seconds=60)))
    assert call(client, echo(kind, ours)(ours(5))) == ours(5)
    with pytest.raises(typed.RequestNotKnown):
        call(client, echo(kind, ours)(ours(5, 2)))


def test_changed_default_is_preserved_despite_a_field_unknown_to_the_replica():
    ours = record("Limit", seconds=600, tries=1)
    client = client_of(echo(typed.Command, record("Limit", seconds=60)))
    assert client.submit(echo(typed.Command, ours)(ours())) == ours()


def test_result_is_unchanged_on_a_replica_with_additional_fields():
    old = echo(typed.Command, record("Limit", seconds=60))
    new = echo(typed.Command, record("Limit", seconds=60, tries=1))
    machines = [typed.Machine(Empty, old), typed.Machine(Empty, new, version=2)]
    schema = machines[0].common_schema(1, [each.describe() for each in machines], b"", True)
    at = Stamp(1, 0, 0)
    at.feature = FEATURE
    command = encode(old(old.__annotations__["value"]()), Encoding.EXACT)
    for machine in machines:
        machine.adopt(1, schema)
    assert machines[0].apply(command, at) == machines[1].apply(command, at)


Inner = record("Inner", a=1, b=2)
Nested = tuple[
    Inner | Other | None, dict[Inner, frozenset[Inner]], list[Inner | record("Twin", a=1)]
]


@pytest.mark.slow
@given(value_strategy(Nested))
def test_adding_and_resolving_defaults_round_trips(value):
    form = form_of(Nested)
    plain = form.pack(value)
    assert make_default_resolver(form.schema)(make_default_adder(form.schema)(plain)) == plain
    assert form.unpack(make_default_adder(form.schema, "")(plain)) == value


def test_permission_hook_of_a_format_2_command_does_not_run_below_feature_level_8():
    @dataclass(frozen=True)
    class Guarded(typed.Command[Empty, None]):
        def needs(self, state):
            return RequiredPermission("write", str(1 / 0))

        def apply(self, state, at):
            pass

    authorizer = OldAuthorizer(
        {"m": typed.Machine(Empty, Guarded)}, SessionTable(1), AccessControlList()
    )
    command = encode(Guarded(), Encoding.EXACT)
    with pytest.raises(ZeroDivisionError):
        authorizer.check_command("ann", "m", command, Stamp(1, 0, 0))
    authorizer.acl.feature = 7
    authorizer.check_command("ann", "m", command, Stamp(1, 0, 0))


# --- constructors ---------------------------------------------------------------------------------


@dataclass(frozen=True)
class Money:
    cents: int = 1
    notes: list[str] = field(default_factory=list)

    def __post_init__(self):
        object.__setattr__(self, "cents", self.cents * 100)
        object.__setattr__(self, "currency", "EUR")
        self.notes.append("converted")


@dataclass(frozen=True)
class OwnInit:
    cents: int

    def __init__(self, cents):
        object.__setattr__(self, "cents", cents * 100)


class Pair(NamedTuple):
    cents: int


class ScaledPair(Pair):
    def __new__(cls, cents):
        return super().__new__(cls, cents * 100)


class Price(pydantic.BaseModel, frozen=True, populate_by_name=True):
    cents: Annotated[int, pydantic.Field(gt=0, lt=1000, alias="Cents")]
    rate: Decimal = Decimal(1)
    tags: tuple[str, ...] = pydantic.Field(default_factory=tuple)

    @pydantic.field_validator("cents")
    @classmethod
    def to_cents(cls, value):
        return value * 100


class Bill(pydantic.BaseModel, frozen=True):
    cents: int
    price: Price | None = None


@KINDS
@pytest.mark.parametrize("made", [Money, OwnInit, ScaledPair, Price])
def test_constructor_converts_a_value_once(kind, made):
    seen = []
    request = echo(kind, made, seen)
    sent = made(cents=60)
    assert [call(client_of(request), request(sent)), *seen] == [sent, sent]
    assert seen[0].cents == 6000


def test_decoded_record_has_the_attributes_that_its_constructor_derives():
    request = echo(typed.Command, Money)
    assert client_of(request).submit(request(Money(6))).currency == "EUR"


def test_command_from_an_older_release_reruns_its_constructors_on_replay():
    seen = []
    request = echo(typed.Command, OwnInit, seen)
    typed.Machine(Empty, request).apply(typed.request_bytes(request(OwnInit(6))), Stamp(1, 0, 0))
    assert seen[0].cents == 60_000


@dataclass(frozen=True)
class Positive:
    cents: int

    def __post_init__(self):
        if self.cents < 1:
            raise CommandFailed("not positive")


def test_replica_validates_a_request_but_not_a_stored_value():
    lax = make_dataclass("Positive", [("cents", int)], frozen=True)
    with pytest.raises(CommandFailed, match="not positive"):
        client_of(echo(typed.Command, Positive)).submit(echo(typed.Command, lax)(lax(0)))
    assert form_of(Positive).unpack({"cents": 0}).cents == 0


@pytest.mark.parametrize("base", [object, typed.State])
@pytest.mark.parametrize(
    "value", [OwnInit(6), ScaledPair(6), Price(cents=60), Bill(cents=1, price=Price(cents=60))]
)
def test_stored_record_is_unchanged_by_snapshot_and_restore(base, value):
    @dataclass
    class Shop(base):
        items: dict[type(value), type(value)] = field(default_factory=dict)
        last: type(value) | None = None

    machine = typed.Machine(Shop)
    machine.state = Shop({value: value}, value)
    machine.restore(machine.snapshot())
    assert machine.state == Shop({value: value}, value)


def test_pydantic_model_that_could_lose_data_is_refused():
    class Open(pydantic.BaseModel, frozen=True, extra="allow"):
        cents: int

    class Private(pydantic.BaseModel, frozen=True):
        _cents: int = 0

    class Root(pydantic.RootModel[int], frozen=True):
        pass

    for made, why in (
        (Open, "extra"),
        (Private, "private"),
        (Root, "Root"),
    ):
        with pytest.raises(TypeError, match=why):
            form_of(made)


# --- rejections -----------------------------------------------------------------------------------


class Refusal(CommandFailed):
    pass


class NoFunds(Refusal):
    def __init__(self, account, missing):
        super().__init__()
        self.account, self.missing, self.source = account, missing, sys

    def __str__(self):
        return f"{self.account} lacks {self.missing} in {self.source.__name__}"


def raising(kind, error):
    @dataclass(frozen=True)
    class Fail(kind[Empty, int]):
        def apply(self, state, at):
            raise error()

        def answer(self, state):
            raise error()

    return Fail


@KINDS
def test_rejection_preserves_its_class_message_and_plain_attributes(kind):
    request = raising(kind, lambda: NoFunds("ann", Decimal(5)))
    with pytest.raises(NoFunds) as caught:
        call(client_of(request), request())
    error = caught.value
    assert isinstance(error, RequestFailed)
    assert (error.account, error.missing, error.slot) == ("ann", Decimal(5), 1)
    assert str(error) == error.reason == "ann lacks 5 in sys"


def test_rejection_keeps_its_arguments():
    request = raising(typed.Command, lambda: Refusal("ann", 5))
    with pytest.raises(Refusal) as caught:
        client_of(request).submit(request())
    assert (caught.value.args, str(caught.value)) == (("ann", 5), "('ann', 5)")


def test_exception_class_unknown_to_the_client_is_raised_as_its_base_class():
    made = type("OnlyOnTheReplica", (Refusal,), {})
    request = raising(typed.Command, lambda: made("no"))
    connection = DirectConnection(typed.Machine(Empty, request))
    with pytest.raises(RequestFailed) as sent:
        connection.execute("m", encode(request(), Encoding.EXACT))
    made.__name__ = "Renamed"

    def fail(name, command):
        raise sent.value

    connection.execute = fail
    with pytest.raises(Refusal, match=r"^no$") as caught:
        typed.BlockingClient(connection, "m").submit(request())
    assert not isinstance(caught.value, made)


def test_rejection_is_an_instance_of_every_exception_class_with_its_name():
    copies = [type("SoldOut", (CommandFailed,), {}) for _ in range(2)]
    request = raising(typed.Command, copies[0])
    with pytest.raises(copies[1]) as caught:
        client_of(request).submit(request())
    assert isinstance(caught.value, copies[0])


@pytest.mark.parametrize(
    "text", ["", "no", f"a{ERROR_CLASS_SEPARATOR}b", f"a{ERROR_CLASS_SEPARATOR}", "kpCA"]
)
def test_plain_rejection_keeps_its_text(text):
    request = raising(typed.Command, lambda: CommandFailed(text))
    with pytest.raises(paxos.CommandFailed) as caught:
        client_of(request).submit(request())
    assert (type(caught.value), str(caught.value)) == (RequestFailed, text)


def test_older_client_receives_only_the_rejection_message():
    request = raising(typed.Command, lambda: Refusal("no"))
    with pytest.raises(Refusal, match=r"^no$"):
        typed.Machine(Empty, request).apply(typed.request_bytes(request()), Stamp(1, 0, 0))
