"""Which indexes a restore takes from a cache, and which it builds."""

from dataclasses import dataclass, field, make_dataclass
from hashlib import sha256
from pathlib import PurePosixPath
from typing import NamedTuple

import pytest
from pydantic import BaseModel

from paxos import typed
from statemachines.typed.indexes import packed_index
from statemachines.typed.store import index_cache
from tests.statemachines.typed.indexes.test_index import Order, Shop, built, make_orders, shop_with
from tests.statemachines.typed.store.test_objects import Replica

__all__ = ["built"]  # a fixture


@pytest.fixture(autouse=True)
def small_caches(monkeypatch):
    monkeypatch.setattr(index_cache, "ENTRIES_MIN", 1)


def save(replica):
    return list(replica.machine.snapshot()), list(replica.machine._capture_cache() or ())


def restore(state, chunks, cache):
    """Return the replica, and the cache that it would save."""
    replica = Replica(state)
    return replica, replica.machine._restore_with_cache(chunks, cache)


def state_with(record, key=int, **indexes):
    items = ("items", dict[key, record], field(default_factory=dict))
    return make_dataclass("Items", [items], bases=(typed.State,), namespace=indexes)


def test_restore_from_a_cache_builds_nothing_and_ignores_later_commands(built):
    replica = shop_with(300)
    chunks, cache = replica.machine.snapshot(), replica.machine._capture_cache()
    replica.write(lambda s: s.orders.clear())
    built.clear()
    restored, unsaved = restore(Shop, chunks, cache)
    assert (built, unsaved) == ([], None)
    restored.write(lambda s: s.orders[7].tags.remove("all"))
    assert restored.machine.state.by_tag.find_keys("all") == [n for n in range(300) if n != 7]


def test_cache_that_is_cut_off_anywhere_gives_the_same_answers(built, monkeypatch):
    monkeypatch.setattr(packed_index, "GROUP_PAGES_MAX", 2)
    chunks, cache = save(shop_with(100))
    plain, counts = Shop(make_orders(100)), set()
    for length in range(len(cache)):
        built.clear()
        restored, unsaved = restore(Shop, chunks, cache[:length])
        for name in ("by_email", "by_date", "by_tag"):
            index = getattr(restored.machine.state, name)
            assert index.find_keys() == getattr(plain, name).find_keys()
        assert list(unsaved) == cache
        counts.add(len(built))
    assert counts == {1, 2, 3}


def test_added_index_is_built_and_cached_while_the_others_load(built):
    @dataclass
    class Larger(Shop):
        by_city = typed.Index("orders", "address.city")

    chunks, cache = save(shop_with(10))
    built.clear()
    _, unsaved = restore(Larger, chunks, cache)
    assert sorted(label.rpartition(".")[2] for label in built) == ["by_city"]
    built.clear()
    restored, unsaved = restore(Larger, chunks, unsaved)
    assert (built, unsaved, restored.machine.state.by_city.count(None)) == ([], None, 10)


def test_index_on_a_field_whose_default_has_changed_is_built():
    old, new = (make_dataclass("Item", [("size", int, size)]) for size in (1, 2))
    replica = Replica(state_with(old, by_size=typed.Index("items", "size")))
    replica.write(lambda s: s.items.update({1: old()}))
    restored, _ = restore(state_with(new, by_size=typed.Index("items", "size")), *save(replica))
    assert restored.machine.state.by_size.counts() == {2: 1}


def test_index_whose_key_was_a_named_tuple_is_built():
    old = NamedTuple("Key", [("a", int)])  # noqa: UP014 - it needs the name of the other class
    new, item = (
        make_dataclass("Key", [("a", int)], frozen=True),
        make_dataclass("Item", [("n", int)]),
    )
    replica = Replica(state_with(item, old, by_n=typed.Index("items", "n")))
    replica.write(lambda s: s.items.update({old(n): item(n) for n in range(3)}))
    restored, _ = restore(state_with(item, new, by_n=typed.Index("items", "n")), *save(replica))
    restored.write(lambda s: s.items.pop(new(0)) and None)
    assert restored.machine.state.by_n.find_keys() == [new(1), new(2)]


def test_initial_data_that_a_snapshot_omits_is_not_indexed_from_the_cache():
    def state(initial):
        views = ("views", dict[str, int], field(default_factory=lambda: {initial: 1}))
        indexes = {"by_views": typed.Index("views")}
        return make_dataclass("Views", [views], bases=(typed.State,), namespace=indexes)

    restored, _ = restore(state("b"), *save(Replica(state("a"))))
    assert restored.machine.state.by_views.find_keys() == ["b"]


class Lowered:
    def __get__(self, record, owner):
        return "" if record is None else vars(record)["name"].lower()

    def __set__(self, record, value):
        vars(record)["name"] = value


@dataclass
class WithDescriptor:
    name: str = Lowered()


@dataclass
class WithHook:
    name: str

    def __getattribute__(self, name):
        return object.__getattribute__(self, name)


@dataclass(slots=True)
class WithSlots:
    name: str


class Row(NamedTuple):
    name: str


class Model(BaseModel):
    name: str


@pytest.mark.parametrize(
    ("record", "key", "is_cached"),
    [
        (WithDescriptor, 1, False),
        (WithHook, 1, False),
        (WithSlots, PurePosixPath("a"), False),
        (WithSlots, 1, True),
        (Row, (1, "a"), True),
        (Model, "a", True),
    ],
)
def test_only_an_index_that_depends_on_no_code_is_cached(record, key, is_cached):
    annotation = tuple[int, str] if type(key) is tuple else type(key)
    replica = Replica(state_with(record, annotation, by_name=typed.Index("items", "name")))
    replica.write(lambda s: s.items.update({key: record(name="ann")}))
    assert bool(save(replica)[1]) == is_cached


def test_small_state_has_no_cache(monkeypatch):
    monkeypatch.setattr(index_cache, "ENTRIES_MIN", 41)
    assert (len(save(shop_with(10))[1]), len(save(shop_with(11))[1])) == (0, 3)


def test_format_number_is_raised_when_the_pages_change():
    replica = Replica(Shop)
    replica.machine.state = Shop(make_orders(100) | {-1: Order("")})
    digest = sha256(b"".join(save(replica)[1])).hexdigest()[:16]
    assert (index_cache.FORMAT, digest) == (1, "5dd835731c96fbc7")
