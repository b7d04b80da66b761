"""``typed.SortedMap``, alone and as a field of a state."""

import random
from collections import namedtuple
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos import CommandFailed, typed
from statemachines.common import key_index
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.store.object_store import ObjectStore

keys = st.integers(0, 40)


@dataclass
class Log(typed.State):
    entries: typed.SortedMap[int, list[int]] = field(default_factory=typed.SortedMap)


@given(st.dictionaries(keys, keys), st.none() | keys, st.none() | keys)
def test_scan_yields_the_range_in_either_direction(items, start, stop):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_index, "_BLOCK_KEYS_MAX", 4)
        entries = typed.SortedMap(items)
    ordered = sorted(items.items())
    in_range = [(k, v) for k, v in ordered if (start or 0) <= k < (99 if stop is None else stop)]
    assert list(entries.scan(start, stop)) == in_range
    assert list(entries.scan(start, stop, reverse=True)) == in_range[::-1]
    assert (entries.first(), entries.last()) == (
        min(ordered, default=None),
        max(ordered, default=None),
    )


def test_scan_continues_after_the_map_has_changed():
    entries, seen = typed.SortedMap(dict.fromkeys((1, 3, 5))), []
    for key, _ in entries.scan():
        seen.append(key)
        del entries[key]
        if key == 1:
            del entries[3]
            entries[4] = entries[0] = None
    assert (seen, list(entries)) == ([1, 4, 5], [0])


def test_tuple_prefix_selects_a_range():
    index = typed.SortedMap(dict.fromkeys([("ann", 2), ("bob", 1), ("ann", 1), ("anna", 1)]))
    assert [key for key, _ in index.scan(("ann",), ("ann\0",))] == [("ann", 1), ("ann", 2)]


@pytest.mark.parametrize("key", [None, float("nan"), (1, float("nan")), "text"])
def test_key_without_an_order_is_refused_and_changes_nothing(key):
    entries = typed.SortedMap({1: 1})
    with pytest.raises((TypeError, ValueError)):
        entries[key] = 2
    assert (list(entries.items()), len(entries)) == ([(1, 1)], 1)


def test_field_matches_a_dictionary_through_commits_rollbacks_and_restores(monkeypatch):
    monkeypatch.setattr(key_index, "_BLOCK_KEYS_MAX", 4)
    rng, model, store = random.Random(1), {}, ObjectStore(StateLayout(Log), Log())

    def change(entries, steps):
        for key, is_deletion in steps:
            entries.pop(key, None) if is_deletion else entries.setdefault(key, []).append(key)

    def fail(state, steps):
        change(state.entries, steps)
        raise CommandFailed("no")

    for _ in range(300):
        steps = [(rng.randrange(30), rng.random() < 0.5) for _ in range(rng.randrange(12))]
        if rng.random() < 0.4:
            with pytest.raises(CommandFailed):
                store.write(fail, steps)
        else:
            store.write(lambda state, steps: change(state.entries, steps), steps)
            change(model, steps)
        if rng.random() < 0.1:
            store = ObjectStore.restore(store.layout, store.snapshot())
        assert store.read(lambda state: list(state.entries.scan())) == sorted(model.items())
        assert store.read(lambda state: len(state.entries)) == len(model)


def test_scan_of_tuple_keys_takes_a_named_tuple_or_only_the_first_item():
    sales, key = typed.SortedMap({("a", 1): 1, ("b", 2): 2}), namedtuple("Key", "store day")
    assert list(sales.scan(key("b", 0))) == list(sales.scan("b")) == [(("b", 2), 2)]
