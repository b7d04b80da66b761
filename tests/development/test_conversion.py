"""The conversion of a typed snapshot to edited classes."""

from collections import Counter
from dataclasses import field, make_dataclass
from decimal import Decimal
from enum import Enum
from typing import Any, Literal

import pydantic
import pytest

from statemachines import typed
from statemachines.typed.conversion import convert_snapshot
from statemachines.typed.values.encoding import Mismatch


def record(name="Item", /, **fields):
    """Return a frozen dataclass. A field is an annotation, or a pair of that and a default."""
    specs = [(n, *f) if type(f) is tuple else (n, f) for n, f in fields.items()]
    return make_dataclass(name, specs, frozen=True)


def convert(old, value, new, factories=(dict, dict), bases=(typed.State, typed.State)):
    """Store a value in a field of the type ``old``, and read it from one of the type ``new``."""
    before, after = (
        typed.Machine(
            make_dataclass(
                "Box",
                [("data", each, field(default_factory=factory))],
                bases=(base,) if base else (),
            )
        )
        for each, factory, base in zip((old, new), factories, bases, strict=True)
    )
    before.state = before._active.generation.layout.cls(value)
    schemas = (each._active.generation.describe() for each in (before, after))
    after.restore(convert_snapshot(list(before.snapshot()), *schemas))
    return after.state.data


def convert_item(old, value, new):
    return convert(dict[int, old], {1: value}, dict[int, new])[1]


Color, Reds, Shade = Enum("Color", "RED BLUE"), Enum("Color", "RED"), Enum("Shade", "DARK")
Priced, Raised = record(cents=(int, 900)), record(cents=(int, 1000))
Noted = record(cents=(int, 900), note=(str, ""))
Card, Cash, Tipped = (
    record("Card", n=int),
    record("Cash", n=int),
    record("Card", n=int, tip=(int, 0)),
)


@pytest.mark.parametrize(
    ("old", "value", "new", "expected"),
    [
        (int, 1, int | Priced, 1),
        (int | None, 1, int, 1),
        (Literal["a", "b"], "a", str, "a"),
        (Color, Color.RED, Reds, Reds.RED),
        (Color | Shade, Shade.DARK, Reds | Shade, Shade.DARK),
        (Priced, Priced(), Raised, Raised(900)),
        (Noted, Noted(5), Priced, Priced(5)),
        (list[Priced], [Priced()], tuple[Raised, ...], (Raised(900),)),
        (tuple[int, Priced], (1, Priced()), tuple[int, Raised], (1, Raised(900))),
        (set[Priced], {Priced()}, set[Raised], {Raised(900)}),
        (dict[Priced, int], {Priced(): 1}, dict[Raised, int], {Raised(900): 1}),
        (list[int], [], list[str], []),
        (Card | Cash, Card(1), Tipped | Cash, Tipped(1)),
        (tuple[Any, Priced], ({"a": 1}, Priced()), tuple[Any, Noted], ({"a": 1}, Noted())),
    ],
)
def test_value_that_keeps_its_meaning_is_converted(old, value, new, expected):
    assert convert_item(old, value, new) == expected


@pytest.mark.parametrize(
    ("old", "value", "new"),
    [
        (int, 1, Decimal),
        (int | None, None, int),
        (str, "RED", Color),
        (Color, Color.BLUE, Reds),
        (Noted, Noted(5, "gift"), Priced),
        (Priced, Priced(), record(price=(int, 1000))),
        (Priced, Priced(), record(cents=(str, "9.00"))),
        (list[int], [1, 1], set[int]),
        (tuple[int, int], (1, 2), tuple[int, int, int]),
        (Card | Cash, Cash(1), Card),
    ],
)
def test_value_that_would_be_lost_or_misread_is_refused(old, value, new):
    with pytest.raises(Mismatch, match=r"state\.data\[\]"):
        convert_item(old, value, new)


def test_changed_default_inside_a_default_is_kept():
    old, new = record("Box", item=(Priced, Priced())), record("Box", item=(Raised, Raised()))
    assert convert_item(old, old(), new) == new(Raised(900))


def test_changed_default_of_the_state_is_kept():
    assert convert(int, 5, int, (lambda: 5, lambda: 6)) == 5
    assert convert(dict[str, int], {}, dict[str, int], (dict, lambda: {"a": 1})) == {}


def test_dictionary_becomes_a_counter():
    assert convert(dict[str, int], {"a": 2}, Counter[str], (dict, Counter)) == Counter(a=2)


@pytest.mark.parametrize("bases", [(None, None), (None, typed.State), (typed.State, None)])
def test_list_is_converted_with_or_without_the_base_class(bases):
    assert convert(list[Priced], [Priced()], list[Raised], (list, list), bases) == [Raised(900)]


def test_pydantic_model_remembers_which_fields_were_set():
    old = pydantic.create_model("Item", n=(int, 0), tags=(list[str], []))
    new = pydantic.create_model("Item", n=(int, 0), tags=(list[str], []), note=(str, ""))
    value = old(n=0)
    value.tags.append("a")
    converted = convert_item(old | None, value, new | None)
    assert (converted.tags, converted.model_fields_set) == (["a"], {"n"})
