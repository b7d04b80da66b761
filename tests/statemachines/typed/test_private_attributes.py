"""The objects that stand in for a state's values have no attributes that would hide an item."""

from collections import defaultdict
from dataclasses import dataclass, field

import jinja2
import pytest

from paxos import typed
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.values.switches import Switched


@dataclass
class Report(typed.State):
    counts: dict[str, int] = field(default_factory=lambda: {"removed": 3})
    lists: dict[str, list[int]] = field(default_factory=dict)
    totals: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    ordered: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)
    items: list[int] = field(default_factory=list)


def public_names(value):
    names = {*dir(value), *dir(type(value))}
    return {name for name in names if not name.startswith("_") and hasattr(value, name)}


def names_by_field(state):
    return public_names(state), {name: public_names(each) for name, each in vars(state).items()}


@pytest.fixture
def store():
    return ObjectStore(StateLayout(Report), Report())


def test_state_and_its_fields_have_the_public_names_of_ordinary_objects(store):
    assert store.write(names_by_field) == names_by_field(store.state) == names_by_field(Report())


def test_template_finds_the_item_from_level_10_on(store):
    def render(state):
        return jinja2.Template("{{ counts.removed }}").render(counts=state.counts)

    assert store.write(render) == "3"
    with Switched(old_values=True, old_lookups=True):
        assert store.write(render) == "{}"
