"""Texts that a command can make of a dictionary field, and store, are those of release 0.8.0."""

import pprint
from dataclasses import dataclass, field
from datetime import time

import pytest

from paxos import typed
from tests.statemachines.typed.store.test_objects import Replica, code


@dataclass
class Visits(typed.State):
    by_name: dict[str, int] = field(default_factory=lambda: {"bob": 1, "ann": 2})
    by_hour: dict[time, int] = field(default_factory=lambda: {time(10): 1, time(9): 2})


@pytest.mark.parametrize("name", ["by_name", "by_hour"])
def test_pprint_sorts_a_dictionary_of_numbers(name):
    def render(state):
        return pprint.pformat(getattr(state, name))

    assert Replica(Visits).write(render) == repr(render(Visits()))


@pytest.mark.parametrize(
    ("expression", "name"),
    [
        ("by_name", "Table"),
        ("by_hour", "Table"),
        ("by_name.keys()", "_Keys"),
        ("by_name.values()", "_Values"),
        ("by_name.items()", "_Items"),
    ],
)
def test_type_error_has_the_released_class_name(expression, name):
    with pytest.raises(TypeError, match=f"'{name}' object is not an iterator"):
        Replica(Visits).write(code(f"next(s.{expression})"))
