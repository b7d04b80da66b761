"""The state, requests, results and tasks accept the same types, and return a value as it was."""

import copy
import json
import sys
from collections import OrderedDict
from dataclasses import dataclass, field, make_dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Generic, NotRequired, TypedDict, TypeVar

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import HttpUrl, SecretStr

from jepsen_like.harness.typed_strategies import value_strategy
from paxos import CommandFailed, Stamp, typed
from paxos.core.state_machine import RetryLater
from paxos.logging.format_bytes import format_bytes, format_differing_bytes
from paxos.tasks import task
from statemachines.common.requests import RequestInvalid
from statemachines.typed.codec.compatibility import find_conflict, find_difference, intersect
from statemachines.typed.codec.serialization import form_of
from statemachines.typed.requests.base import Encoding, decode_request_result, encode
from statemachines.typed.requests.idempotency import make_key_wrapper
from statemachines.typed.schema import schema_of, validator
from statemachines.typed.values.encoding import Mismatch, from_bytes, to_bytes
from statemachines.typed.values.nesting import DEPTH_MAX, call_with_stack
from tests.statemachines.typed import ordinary_types as types
from tests.statemachines.typed.ordinary_types import VALUES, Comment, Link

T = TypeVar("T")

AT = Stamp(1, 0, 0)


def qualified(annotation):
    """Return an annotation whose quoted names are those of the module that defines the types."""
    return typed.values.annotations.resolve(annotation, types.__name__, {})


class Service:
    """A machine and a task that hold values of one annotation."""

    def __init__(self, annotation):
        annotation = qualified(annotation)
        fields = [("items", dict[int, annotation], field(default_factory=dict))]
        self.state = make_dataclass("Store", fields, bases=(typed.State,))

        @dataclass(frozen=True)
        class Put(typed.Command[self.state, annotation]):
            value: annotation

            def apply(self, state, at):
                state.items[1] = self.value
                return self.value

        @dataclass(frozen=True)
        class Get(typed.Query[self.state, annotation]):
            def answer(self, state):
                return state.items[1]

        @task
        def echo(value: annotation) -> annotation:
            return value

        self.put, self.get, self.echo = Put, Get, echo
        self.machine = self.new_machine()

    def new_machine(self):
        machine = typed.Machine(self.state, self.put, self.get)
        machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True))
        return machine

    def copies(self, value):
        """Return what a command, the live and the restored state, and a task make of a value."""
        put, get = self.put(value), self.get()
        command = make_key_wrapper(put, "key", 1)(encode(put, Encoding.EXACT))
        result = self.machine.apply(command, AT)
        restored = self.new_machine()
        restored.restore(self.machine.snapshot())
        spec = self.echo.call(value).spec
        return [
            decode_request_result(put, result),
            *(
                decode_request_result(get, each.query(encode(get, Encoding.EXACT)))
                for each in (self.machine, restored)
            ),
            self.echo._decode_arguments(spec.payload, spec.details)["value"],
            self.echo._decode_result(*self.echo._encode_result(value)),
        ]


def assert_same(copies, value):
    for each in copies:
        assert call_with_stack(lambda each=each: each == value and repr(each) == repr(value))


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=lambda each: str(each)[-40:])
def test_value_comes_back_from_the_state_a_request_a_result_and_a_task(annotation, value):
    assert_same(Service(annotation).copies(value), value)


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=lambda each: str(each)[-40:])
def test_schema_accepts_the_value_and_is_compatible_with_itself(annotation, value):
    serializer = form_of(qualified(annotation))
    schema = json.loads(json.dumps(serializer.schema))
    common = intersect(intersect(schema, schema), schema)
    for each in (schema, common):
        validator(each)(from_bytes(to_bytes(serializer.pack(value))), "value")
    assert not find_difference(schema, serializer.schema, "")
    assert not find_conflict(schema, common, "")
    assert not find_conflict(common, schema, "")


@pytest.mark.parametrize("annotation", [each for each, _ in VALUES], ids=lambda e: str(e)[-40:])
@settings(max_examples=10)
@given(data=st.data())
def test_generated_value_comes_back(annotation, data):
    value, serializer = (
        data.draw(value_strategy(qualified(annotation))),
        form_of(qualified(annotation)),
    )
    assert serializer.unpack(from_bytes(to_bytes(serializer.pack(value)))) == value


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (Any, {"a": (1,)}, "tuple is not a scalar, a list or a dict"),
        (Any, types.Color.RED, "Color is not a scalar"),
        (Any, [Comment("a")], "name its type in the annotation"),
        (dict, {1: 2}, "only str keys"),
        (dict[str, Any], OrderedDict(), r"convert it with dict\("),
        (types.Json, [b""], "bytes is not"),
        (types.Options, {}, "Options needs the key 'name'"),
        (types.Options, {"name": "a", "retry": 1}, "Options has no key 'retry'"),
        (types.LabeledBox, {"item": 1, "color": types.Color.RED}, "item: 1 is not Decimal"),
        (types.Page[int], types.Page(["a"]), "Page.items: 'a' is not int"),
        (HttpUrl, "https://a.example", r"convert it with HttpUrl\("),
        (dict[str, Any] | Comment, {"": ["Comment", {"text": ""}]}, "another alternative"),
    ],
)
def test_value_that_would_change_is_refused(annotation, value, text):
    service = Service(annotation)
    with pytest.raises(RequestInvalid, match=text):
        typed.request_bytes(service.put(value))
    with pytest.raises(TypeError, match=text):
        service.echo.call(value)


@dataclass
class Growing(Generic[T]):
    inner: "Growing[list[T]] | None"


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (types.Page, r"T has no value.*Page\[Article\]"),
        (Growing[int], "only with the same type arguments"),
        (frozenset[types.Badge], "must be immutable"),
        (list["Missing"], "'Missing' is not defined"),  # noqa: F821
    ],
)
def test_invalid_annotation_is_refused_with_the_reason(annotation, text):
    with pytest.raises(TypeError, match=text):
        Service(annotation)


def test_generic_model_without_arguments_comes_back_equal():
    value = types.Envelope(body=1)
    assert Service(types.Envelope[int]).copies(value) == [value] * 5


def test_result_type_may_be_quoted_or_come_from_a_generic_base():
    class Listing(typed.Query[Any, types.Page[T]]): ...

    @dataclass(frozen=True)
    class Comments(Listing["Comment"]):
        def answer(self, state): ...

    data = to_bytes({"items": [{"text": "a"}]})
    assert decode_request_result(Comments(), data) == types.Page([Comment("a")])


def test_shared_part_of_a_json_value_is_refused_in_the_state():
    shared, machine = [], Service(Any).machine
    with pytest.raises(typed.StateError, match="also stored in"):
        machine.state = type(machine.state).__mro__[1]({1: {"a": shared, "b": [shared]}})


# --- depth ----------------------------------------------------------------------------------------

NESTINGS = {
    "list": (Comment, Comment("a"), lambda inner: Comment("a", [inner]), DEPTH_MAX // 2 - 1),
    "optional": (Link, Link(1), lambda inner: Link(1, inner), DEPTH_MAX - 1),
    "union": (types.Term, 1, types.Multiply, DEPTH_MAX // 3),
    "untagged": (types.Negate, 1, lambda inner: types.Negate(inner, True), DEPTH_MAX),
    "model": (
        types.Folder,
        types.Folder(),
        lambda e: types.Folder(entries=[e]),
        DEPTH_MAX // 2 - 1,
    ),
    "events": (types.Scroll, {"kind": "click"}, lambda e: {"kind": "scroll", "cause": e}, 449),
    "any": (Any, types.NOON, lambda inner: {"a": inner}, DEPTH_MAX),
}


def nest(name, extra=0):
    annotation, value, wrap, count = NESTINGS[name]
    for _ in range(count + extra):
        value = wrap(value)
    return annotation, value


@pytest.mark.parametrize("name", NESTINGS)
def test_deepest_value_comes_back(name):
    annotation, value = nest(name)
    assert_same(Service(annotation).copies(value), value)


@pytest.mark.parametrize("extra", [2, 200, 20_000])
@pytest.mark.parametrize("name", NESTINGS)
def test_deeper_value_is_refused(name, extra):
    annotation, value = nest(name, extra)
    with pytest.raises(Mismatch, match=f"more than {DEPTH_MAX} levels"):
        form_of(annotation).pack(value)


def test_conversion_does_not_depend_on_the_stack_that_is_left():
    annotation, value = nest("list")
    serializer = form_of(annotation)

    def convert_at(depth):
        return convert_at(depth - 1) if depth else serializer.unpack(serializer.pack(value))

    assert_same([convert_at(sys.getrecursionlimit() - 100)], value)


def test_value_that_contains_itself_is_refused():
    comment, items = Comment("a"), []
    comment.replies.append(comment)
    items.append(items)
    for annotation, value in ((Comment, comment), (Any, items), (types.Json, items)):
        with pytest.raises(RequestInvalid, match="contains itself"):
            typed.request_bytes(Service(annotation).put(value))


def test_replica_rejects_a_request_that_is_too_deep():
    command = to_bytes(("Put", {"value": None}))[:-1] + b"\x91" * 900 + b"\xc0"
    with pytest.raises(CommandFailed, match="nested too deeply"):
        Service(Any).machine.apply(command, AT)


# --- secrets and URLs -----------------------------------------------------------------------------


def test_secret_is_in_no_error_or_log_text():
    service = Service(types.Account)
    command = typed.request_bytes(service.put(types.ACCOUNT))
    other = command.replace(b"hunter2", b"hunter3")
    texts = [format_bytes(command), *format_differing_bytes(command, other)]
    for convert, value in (
        (form_of(Comment).unpack, from_bytes(command)),
        (form_of(SecretStr).pack, "hunter2"),
        (form_of(str).pack, SecretStr("hunter2")),
    ):
        with pytest.raises(Mismatch) as caught:
            convert(value)
        texts.append(str(caught.value))
    assert [each for each in texts if "hunter" in each] == []


def test_commands_with_different_secrets_cannot_share_a_key():
    service = Service(SecretStr)
    service.copies(SecretStr("a"))
    with pytest.raises(CommandFailed, match="another command"):
        service.copies(SecretStr("b"))


def test_set_of_secrets_is_sorted():
    serializer = form_of(frozenset[SecretStr], decoding=typed.values.records.Decoding.STATE)
    secrets = [*map(SecretStr, "abcdefgh")]
    assert list(serializer.unpack(serializer.pack(frozenset(secrets)))) == secrets


@pytest.mark.parametrize("text", ["https://A.example", "https://a b/"])
def test_url_keeps_a_text_that_this_pydantic_would_change_or_reject(text):
    serializer = form_of(HttpUrl)
    url = serializer.unpack(text)
    assert (str(url), serializer.pack(url), url) == (text, text, serializer.unpack(text))
    assert str(copy.deepcopy(url)) == text


# --- versions -------------------------------------------------------------------------------------


@dataclass
class Remark:
    text: str
    replies: "list[Remark]" = field(default_factory=list)


@dataclass
class Voted:
    text: str
    replies: "list[Voted]" = field(default_factory=list)
    votes: int = 0


@dataclass
class Signed:
    text: str
    author: str
    replies: "list[Signed]" = field(default_factory=list)


@dataclass
class Flat:
    text: str


class Name(TypedDict):
    name: str


class Nick(Name):
    nick: NotRequired[str]


class FullName(Name):
    nick: str


@pytest.mark.parametrize(
    ("old", "new", "conflict", "difference"),
    [
        (Comment, Remark, "", ""),
        (Comment, Voted, "", "the field x.votes is new"),
        (Flat, Comment, "", "the field x.replies is new"),
        (Comment, Comment | None, "", "has changed"),
        (Voted, Comment, "x.votes was removed", "x.votes was removed"),
        (Comment, Signed, "x.author is new and has no default", "x.author is new"),
        (types.Page[int], types.Page[str], "from int to str", "from int to str"),
        (types.Page[str], types.Names, "", ""),
        (Name, Nick, "", "the field x.nick is new"),
        (Name, FullName, "x.nick is new and is required", "x.nick is new"),
        (Nick, FullName, "x.nick is now required", "x.nick is now required"),
        (dict[str, int], dict[str, Any], r"to dict[str, Any]", "to dict[str, Any]"),
        (str, SecretStr, "from str to SecretStr", "from str to SecretStr"),
        (str, HttpUrl, "from str to URL", "from str to URL"),
    ],
)
def test_change_of_a_type_is_found(old, new, conflict, difference):
    for find, expected in ((find_conflict, conflict), (find_difference, difference)):
        found = find(schema_of(old), schema_of(new), "x")
        assert expected in found if expected else not found


@pytest.mark.parametrize(
    ("old", "added"),
    [
        (Enum("Color", "RED") | dict[str, Any], str),
        (Path | list[Any], str),
        (dict[int, int], list[Any]),
        (frozenset[int], list[Any]),
    ],
)
def test_alternative_that_would_decode_the_values_of_another_needs_a_migration(old, added):
    assert find_conflict(schema_of(old), schema_of(old | added), "x")
    assert not find_conflict(schema_of(old), schema_of(old | float), "x")


def test_fingerprint_of_the_code_leaves_out_the_classes_of_libraries():
    classes = list(command_machine(HttpUrl | SecretStr | Flat)[0]._replicated_code())
    assert Flat in classes
    assert HttpUrl not in classes
    assert SecretStr not in classes


def command_machine(annotation, version=1):
    @dataclass
    class Empty(typed.State):
        pass

    @dataclass(frozen=True)
    class Post(typed.Command[Empty, str]):
        value: annotation

        def apply(self, state, at):
            return repr(self.value)

    return typed.Machine(Empty, Post, version=version), Post


def test_new_field_of_a_recursive_record_is_disabled_until_every_member_has_it():
    (old, _), (new, post) = command_machine(Comment), command_machine(Voted)
    schema = old.common_schema(1, [old.describe(), new.describe()], b"", True)
    unused, used = (post(Voted("a", [Voted("b", votes=votes)])) for votes in (0, 1))
    for machine in (old, new):
        machine.adopt(1, schema)
        assert b"text='b'" in machine.apply(encode(unused, Encoding.EXACT), AT)
        with pytest.raises(CommandFailed, match=r"Post\.value\.replies has no field 'votes'"):
            machine.apply(encode(used, Encoding.EXACT), AT)
    assert (old.disabled(), new.disabled()) == ([], ["Post.value"])
    new.adopt(1, new.common_schema(1, [new.describe()], schema, True))
    assert b"votes=1" in new.apply(encode(used, Encoding.EXACT), AT)


@pytest.mark.parametrize(
    ("old", "new", "value", "read"),
    [
        (Comment, Voted, Comment("a", [Comment("b")]), lambda each: each.replies[0].votes),
        (Name, Nick, {"name": "a"}, lambda each: len(each.get("nick", ""))),
    ],
)
def test_query_cannot_read_a_new_field_before_its_migration(old, new, value, read):
    before, state = Service(old), Service(new).state
    before.copies(value)

    @dataclass(frozen=True)
    class Read(typed.Query[state, int]):
        def answer(self, state):
            return read(state.items[1])

    machine = typed.Machine(state, Read, version=2, migrate=lambda state, at: None)
    machine.adopt(1, before.machine.common_schema(1, [before.machine.describe()], b"", True))
    machine.restore(before.machine.snapshot())
    with pytest.raises(RetryLater):
        machine.query(typed.request_bytes(Read()))
    machine.migrate(AT.at_version(2))
    assert from_bytes(machine.query(typed.request_bytes(Read()))) == 0
