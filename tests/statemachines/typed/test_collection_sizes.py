"""A rehearsal warns about each collection that the migration makes smaller."""

import re
from collections import Counter, deque
from dataclasses import dataclass, field, make_dataclass
from typing import Any

import pytest

from paxos import Stamp, typed
from statemachines.typed.interface import rehearsal_warnings
from statemachines.typed.unfilled_fields import REHEARSED_ITEMS_MAX


@dataclass
class Order:
    lines: list[int] = field(default_factory=list)
    tags: tuple[str, ...] = ("new",)


def losses(annotation, old, new, *, new_annotation=None, new_name="data", bases=(typed.State,)):
    """Return the path and both sizes in each warning about a migration from ``old`` to ``new``."""
    first, second = (
        make_dataclass("Shop", [(name, kind, field(default_factory=type(value)))], bases=bases)
        for name, kind, value in [
            ("data", annotation, old),
            (new_name, new_annotation or annotation, new),
        ]
    )
    previous = typed.Machine(first)
    machine = typed.Machine(second, version=2, previous=previous, migrate=lambda *_: second(new))
    machine.adopt(1, previous.common_schema(1, [previous.describe()], b"", True))
    machine.state = first(old)
    list(machine.rehearse(2, Stamp(1, 0, 0)))
    pattern = r"Shop\.(\S+) loses items .* from (\d+) to (\d+).*"
    return [re.sub(pattern, r"\1 \2 \3", text) for text in rehearsal_warnings(machine)]


@pytest.mark.parametrize(
    ("annotation", "old", "new", "path"),
    [
        (dict[str, int], {"A": 1, "a": 2}, {"a": 2}, "data"),
        (list[int], [1, 1], [1], "data"),
        (set[int], {1, 2}, {1}, "data"),
        (deque[int], deque([1, 2]), deque([1]), "data"),
        (Counter[str], Counter("ab"), Counter("a"), "data"),
        (typed.SortedMap[int, int], typed.SortedMap({1: 1, 2: 2}), typed.SortedMap({1: 1}), "data"),
        (Order, Order([1, 2]), Order([1]), "data.lines"),
        (dict[str, Order], {"a": Order([1, 2])}, {"b": Order([1])}, "data[].lines"),
        (list[Order], [Order(tags=("new", "b"))], [Order(), Order(tags=())], "data[].tags"),
        (list[Order], [Order([1]), Order([2])], [Order([1])], "data"),
        (dict[int, dict[int, int]], {1: {1: 1, 2: 2}}, {1: {1: 1}}, "data[]"),
        (dict[int, list[int] | None], {1: [1], 2: [2]}, {1: [1], 2: None}, "data[]"),
        (dict[int, tuple[int, set[int]]], {1: (1, {1, 2})}, {1: (1, {1})}, "data[]"),
        (dict[int, Any], {1: {"a": [1, 2]}}, {1: {"a": [1]}}, "data[][]"),
    ],
)
def test_collection_that_shrinks_is_named_once(annotation, old, new, path):
    assert losses(annotation, old, new) == [f"{path} 2 1"]
    assert losses(annotation, old, old) == []


def test_collection_that_grows_or_gets_new_keys_is_not_named():
    assert losses(dict[str, list[int]], {"A": [1], "B": [2]}, {"a": [1, 2], "b": [], "c": []}) == []


def test_renamed_or_retyped_collection_is_compared():
    assert losses(list[int], [1, 1], {1}, new_annotation=set[int]) == ["data 2 1"]
    assert losses(list[int], [1, 1], [1], new_name="numbers") == ["numbers 2 1"]


def test_plain_state_is_compared():
    assert losses(dict[int, int], {1: 1, 2: 2}, {1: 1}, bases=()) == ["data 2 1"]


def test_dictionary_beyond_the_sample_is_counted_exactly():
    size = 3 * REHEARSED_ITEMS_MAX
    old = {key: [0] * (key // 1000) for key in range(size)}
    kind = dict[int, list[int]]
    assert losses(kind, old, dict(list(old.items())[:-1])) == [f"data {size} {size - 1}"]
    assert losses(kind, dict(reversed(old.items())), old) == []
    (loss,) = losses(kind, old, old | {1500: []})
    assert loss.startswith("data[] ")
