"""Operators on two dictionary fields give the results of an ordinary dataclass."""

import operator
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field, fields
from functools import partial
from itertools import product

import pytest

from paxos import typed
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.values.switches import Switched


@dataclass
class Stock(typed.State):
    """All fields have the same key. Otherwise a comparison would not get as far as the values."""

    plain: dict[str, int] = field(default_factory=lambda: {"tea": 1})
    decoded: dict[str, int | list[int]] = field(default_factory=lambda: {"tea": 1})
    lists: dict[str, list[int]] = field(default_factory=lambda: {"tea": [1]})
    groups: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list, tea=[1]))
    totals: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int, tea=2))
    counts: Counter[str] = field(default_factory=lambda: Counter(tea=1))
    ordered: typed.SortedMap[str, list[int]] = field(
        default_factory=lambda: typed.SortedMap({"tea": [1]})
    )


OPERATIONS = {
    "equal": operator.eq,
    "unequal": operator.ne,
    "union": operator.or_,
    "items": lambda left, right: left.items() == right.items(),
    "left copied": lambda left, right: dict(left) == right,
    "right copied": lambda left, right: left == dict(right),
}


@pytest.fixture
def store():
    return ObjectStore(StateLayout(Stock), Stock())


def outcome(operation, names, state):
    """Return the result's ``repr``, which shows its class too."""
    try:
        return repr(operation(*(getattr(state, name) for name in names)))
    except TypeError:
        return "unsupported"


@pytest.mark.parametrize("is_old", [True, False])
@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=list(OPERATIONS))
def test_every_pair_of_fields_behaves_like_ordinary_dictionaries(store, operation, is_old):
    for names in product([each.name for each in fields(Stock)], repeat=2):
        call = partial(outcome, operation, names)
        assert store.read(call) == call(Stock()), names
        with Switched(old_values=is_old, old_lookups=is_old):
            assert store.write(call) == call(Stock()), names


@pytest.mark.parametrize("other", [defaultdict(int), OrderedDict()], ids=["default", "ordered"])
def test_union_with_a_subclass_of_dict_has_that_class_from_level_10_on(store, other):
    def classes(state):
        return {type(state.plain | other), type(state.lists | other)}

    assert store.write(classes) == classes(Stock()) == {type(other)}
    with Switched(old_values=True, old_lookups=True):
        assert store.write(classes) == {dict}
