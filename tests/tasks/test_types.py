"""The types of parameters and results."""

from __future__ import annotations

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, NotRequired, TypedDict

import pytest
from pydantic import BaseModel

from paxos.tasks import task


class Event(TypedDict):
    name: str
    tags: list[str]
    extra: NotRequired[dict[str, Any]]


class Patch(BaseModel):
    name: str = ""
    active: bool = True


@dataclass
class Cart:
    items: list[str] = field(default_factory=list)


def deliver(annotation: Any, value: Any) -> Any:
    def function(value: Any) -> None: ...

    function.__annotations__["value"] = annotation
    spec = task(function).call(value).spec
    return task(function)._decode_arguments(spec.payload, spec.details)["value"]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[str, Any], {"a": [1, {"b": None}], "c": Decimal("1.0"), "d": b""}),
        (dict, {"a": []}),
        (list[Event] | None, [{"name": "a", "tags": ["b"]}, {"name": "", "tags": [], "extra": {}}]),
        (Cart, Cart(["a"])),
        (dict[int, Any], {1: []}),
        (Cart | dict[str, Any], Cart()),
    ],
)
def test_value_arrives_unchanged(annotation: Any, value: Any) -> None:
    assert repr(deliver(annotation, value)) == repr(value)


def test_model_keeps_its_set_fields() -> None:
    assert deliver(Patch, Patch(active=True)).model_dump(exclude_unset=True) == {"active": True}


def test_nested_model_and_result_keep_their_set_fields() -> None:
    @task
    def echo(patches: list[Patch]) -> list[Patch]:
        return patches

    patches = [Patch(name=""), Patch()]
    for arrived in (
        deliver(list[Patch], patches),
        echo._decode_result(*echo._encode_result(patches)),
    ):
        assert [each.model_fields_set for each in arrived] == [{"name"}, set()]


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (dict[str, Any], {"a": (1,)}, "a scalar, a list or a dict"),
        (dict[str, Any], {"a": {1: 2}}, "str keys"),
        (Event, {"name": "a"}, "Event"),
        (Event, {"name": 1, "tags": []}, "not str"),
    ],
)
def test_value_that_would_change_is_refused(annotation: Any, value: Any, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        deliver(annotation, value)


@pytest.mark.parametrize(
    ("annotation", "value", "stored"),
    [
        (Any, {"b": [1], "a": None}, b"\x82\xa1b\x91\x01\xa1a\xc0"),
        (
            dict[str, Event],
            {"a": {"tags": [], "name": ""}},
            b"\x81\xa1a\x82\xa4tags\x90\xa4name\xa0",
        ),
        (list[Any] | dict[str, str], [], b"\x90"),
        (dict[str, str] | list[Any], {}, b"\x90"),
    ],
)
def test_json_value_has_the_stored_form_of_release_0_8(
    annotation: Any, value: Any, stored: bytes
) -> None:
    def function() -> None: ...

    function.__annotations__["return"] = annotation
    assert task(function)._encode_result(value)[0] == stored
    assert repr(task(function)._decode_result(stored)) == repr(value)
