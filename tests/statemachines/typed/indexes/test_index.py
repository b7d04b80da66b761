"""Declared indexes: their mistakes, costs and life cycle. test_programs.py checks their answers."""

import gc
from collections import Counter
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from enum import Enum, IntEnum
from typing import Any, NamedTuple

import pytest
from pydantic import SecretStr, TypeAdapter

from benchmarks.support.call_counter import CallCounter
from paxos import CommandFailed, Stamp, typed
from paxos.core.state_machine import RetryLater
from statemachines.typed.indexes import packed_index
from statemachines.typed.store import index_entries
from statemachines.typed.values import stepwise
from tests.statemachines.typed.requests.test_pending_fields import ask, query_of, switch
from tests.statemachines.typed.store.test_objects import Replica

START = datetime(2026, 1, 1, tzinfo=UTC)


@dataclass
class Address:
    city: str


@dataclass
class Order:
    email: str
    created: datetime = START
    tags: list[str] = field(default_factory=list)
    notes: set[str] = field(default_factory=set)
    address: Address | None = None

    @property
    def domain(self):
        return self.email.partition("@")[2]


@dataclass
class Shop(typed.State):
    orders: dict[int, Order] = field(default_factory=dict)
    views: Counter[int] = field(default_factory=Counter)
    by_email = typed.Index("orders", "email", "created")
    by_date = typed.Index[Order]("orders", "created")
    by_tag = typed.Index("orders", "tags")


def make_orders(count):
    return {
        i: Order(f"user{i % 10}@example.org", START + timedelta(seconds=i), ["all", f"tag{i % 3}"])
        for i in range(count)
    }


def shop_with(count):
    replica = Replica(Shop)
    replica.machine.state = Shop(make_orders(count), Counter(range(count)))
    return replica


def state_with(index, annotation=dict[int, Order], factory=dict, base=typed.State):
    fields = [("orders", annotation, field(default_factory=factory))]
    return make_dataclass("Store", fields, bases=(base,), namespace={"index": index})


# --- mistakes ---


@pytest.mark.parametrize(
    ("names", "message"),
    [
        (("email",), "Store has no field 'email'. The first argument names the dictionary"),
        (("orders", "mail"), "Order has no field 'mail'. Its fields are: email, created"),
        (("orders", "domain"), "takes fields, not properties"),
        (("orders", "-created"), "pass reverse=True"),
        (("orders", "email.length"), "str is not a record"),
        (("orders", "address"), "name a field of it, such as 'address.city'"),
        (("orders",), "each value is a record of Order: name a field"),
        (("orders", "tags", "notes"), "each pair from tags and notes: declare one index for each"),
    ],
)
def test_index_that_does_not_fit_the_records_is_refused(names, message):
    with pytest.raises(TypeError, match=f"the index Store.index.*{message}"):
        typed.Machine(state_with(typed.Index(*names)))


def test_index_needs_a_dictionary_of_a_transactional_state():
    with pytest.raises(TypeError, match="only a dict, defaultdict or typed"):
        typed.Machine(state_with(typed.Index("orders", "email"), list[Order], list))
    with pytest.raises(TypeError, match="needs a state that derives from"):
        typed.Machine(state_with(typed.Index("orders"), dict[int, str], base=object))
    with pytest.raises(TypeError, match="To sort by a computed value, store it in a field"):
        typed.Index("orders", lambda order: order.email)


@pytest.mark.parametrize(
    ("option", "advice"), [("unique", r"\.count\("), ("descending", "reverse=True")]
)
def test_index_with_an_option_says_what_to_do_instead(option, advice):
    with pytest.raises(TypeError, match=f"has no {option}=.*{advice}"):
        typed.Index("orders", "email", **{option: True})


class Category(NamedTuple):
    parent: "Category | None"


@pytest.mark.parametrize(
    ("annotation", "message"),
    [
        (dict[SecretStr, str], "the key has a secret"),
        (dict[int, tuple[str, SecretStr]], "the value has a secret"),
        (dict[int, Category], "the value has the recursive type Category"),
    ],
)
def test_index_of_values_without_a_safe_order_is_refused(annotation, message):
    with pytest.raises(TypeError, match=message):
        typed.Machine(state_with(typed.Index("orders"), annotation))


def test_cursor_visits_keys_of_different_classes_that_have_equal_fields():
    user, group = (make_dataclass(name, [("id", int)], frozen=True) for name in ("User", "Group"))
    red, also_red = (Enum(name, "RED").RED for name in ("Color", "Wine"))
    annotation = dict[user | group | type(red) | type(also_red), str]
    replica = Replica(state_with(typed.Index("orders"), annotation))
    replica.write(lambda s: s.orders.update(dict.fromkeys([user(1), group(1), red, also_red], "a")))
    pages = [replica.machine.state.index.page(limit=1)]
    while pages[-1].next:
        pages.append(replica.machine.state.index.page(limit=1, after=pages[-1].next))
    assert len(pages) == 4


def test_annotated_index_is_refused():
    @dataclass
    class Store(typed.State):
        orders: dict[int, Order] = field(default_factory=dict)
        by_email: Any = typed.Index("orders", "email")  # noqa: RUF009 - the mistake

    with pytest.raises(TypeError, match=r"no type annotation: write `by_email = typed.Index\("):
        typed.Machine(Store)


@pytest.mark.parametrize("is_plain", [False, True])
@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda s: s.by_email.find(5), "cannot look up 5: email is str"),
        (lambda s: s.by_date.find(start=date(2026, 1, 1)), "created is datetime"),
        (lambda s: s.by_date.count(stop=datetime(2027, 1, 1)), "created has a time zone"),
        (lambda s: s.by_date.find(prefix=2026), "prefix must be a string"),
        (lambda s: s.by_date.find(START, 1, 2), "too many values .* which has: created"),
        (lambda s: s.by_email.scan("a"), r"write scan\(prefix=\(value,\)\)"),
        (
            lambda s: s.by_tag.page("tag0", limit=1, after=s.by_tag.page("all", limit=1).next),
            "cursor is invalid",
        ),
        (lambda s: "a" in s.by_email, r"not a dictionary: use find\(value\)"),
        (lambda s: s.by_email["a"], "not a dictionary"),
        (lambda s: list(s.by_email), "not a dictionary"),
        (lambda s: setattr(s, "by_email", {}), "cannot be assigned: change orders"),
        (lambda s: s.by_date.find(offset=-1), "must not be negative"),
        (lambda s: s.by_date.page(limit=0), "at least 1"),
        (lambda s: s.by_date.page(limit=1, after="undefined"), "cursor is invalid"),
        (lambda s: s.by_date.page(limit=1, after="ü"), "cursor is invalid"),
        (lambda s: s.by_date.page(limit=1, after=s.by_date.page(limit=1).next[:-2]), "invalid"),
        (lambda s: s.by_date.page(limit=1, after=s.by_tag.page(limit=1).next), "invalid"),
    ],
)
def test_lookup_that_would_find_the_wrong_records_is_rejected(call, message, is_plain):
    run = (lambda each: each(Shop(make_orders(3)))) if is_plain else shop_with(3).write
    with pytest.raises(CommandFailed, match=message):
        run(call)


def test_none_and_nan_are_in_no_range():
    state = state_with(typed.Index("orders"), dict[str, float | None])(
        {"unset": None, "low": 1, "high": 2.5, "nan": float("nan")}
    )
    assert state.index.find_keys(stop=2) == ["low"]
    assert [key for key, _ in state.index.scan(2, None)] == ["high"]
    assert state.index.find_keys() == ["unset", "low", "high", "nan"]
    assert (state.index.first(None), state.index.last(1)) == (("unset", None), ("low", 1))


def test_cursor_survives_a_restore_and_the_deletion_of_its_record():
    replica = shop_with(5)
    cursor = replica.read(lambda s: s.by_date.page(limit=2).next).strip("'")
    replica.write(lambda s: [s.orders.pop(0), s.orders.pop(1)])
    replica.machine.restore(list(replica.machine.snapshot()))
    page = replica.machine.state.by_date.page(limit=2, after=cursor)
    assert (page.items, page.total) == ([make_orders(5)[2], make_orders(5)[3]], 3)


# --- costs ---


def reject_after_pop(shop):
    shop.orders.pop(next(iter(shop.orders)))
    raise CommandFailed("no")


def calls_of(run, function):
    def attempt():
        try:
            run(function)
        except CommandFailed as error:
            assert str(error) == "no"

    attempt()
    with CallCounter() as counter:
        attempt()
    return counter.calls


@pytest.fixture(scope="module")
def shops():
    return shop_with(1000), shop_with(8000)


@pytest.mark.uncounted
@pytest.mark.parametrize(
    "function",
    [
        lambda s: s.by_date.page(limit=5, offset=len(s.orders) - 5).total,
        lambda s: s.by_tag.page("tag1", limit=5, reverse=True).total,
        lambda s: s.by_email.count(prefix="user"),
        lambda s: s.by_tag.counts(),
        lambda s: next(s.by_email.scan(start="user5")),
        lambda s: (s.orders[7].tags.append("new"), s.by_tag.count("new")),
        lambda s: s.views.update([3, 4]),
    ],
)
def test_calls_do_not_grow_with_the_state(shops, function):
    small, large = (calls_of(each.write, function) for each in shops)
    assert large <= small * 1.1


def test_rejected_deletion_keeps_the_order_of_a_large_table_even_for_compiled_code():
    def dump(shop):
        keys = {key for key in (0, 1) if shop.orders[key]}
        return list(TypeAdapter(dict[int, Order]).dump_python(shop.orders, include=keys))

    replica = shop_with(1000)
    for _ in range(2):
        with pytest.raises(CommandFailed, match="no"):
            replica.write(reject_after_pop)
    assert replica.write(dump) == "[0, 1]"
    assert replica.read(lambda s: list(s.orders)) == repr(list(range(1000)))
    changed = replica.write(lambda s: (s.orders.update({-1: s.orders.pop(5)}), [*s.orders])[1])
    assert changed == repr([*range(5), *range(6, 1000), -1])


@pytest.mark.parametrize(
    "scan",
    [
        lambda s: s.orders.values(),
        lambda s: (order for _, order in s.orders.items()),
        lambda s: (s.orders[key] for key in s.orders),
        lambda s: (order for _, order in s.by_date.scan()),
    ],
)
def test_query_keeps_only_the_last_records_of_a_scan(shops, scan):
    def count_kept(shop):
        before = sum(type(each) is Order for each in gc.get_objects())
        assert sum("all" in each.tags for each in scan(shop)) == 1000
        return sum(type(each) is Order for each in gc.get_objects()) - before

    assert int(shops[0].read(count_kept)) <= 256


def test_long_query_gets_one_object_for_each_record_that_it_could_compare(shops):
    def compare(shop):
        looked_up = shop.orders[700]
        scanned = max(shop.orders.values(), key=lambda order: order.created.second)
        counts = [
            sum(each is not kept for each in shop.orders.values()) for kept in (looked_up, scanned)
        ]
        counts.append(sum(order is shop.orders[key] for key, order in shop.orders.items()))
        return counts, shop.by_date.find(scanned.created)[0] is scanned

    assert shops[0].read(compare) == repr(([999, 999, 1000], True))


def test_change_by_a_query_fails_a_short_lookup_and_is_always_discarded(shops):
    replica = shops[0]
    with pytest.raises(typed.StateError, match="only by a command"):
        replica.read(lambda s: s.by_date.find(limit=2)[0].tags.append("changed"))
    replica.read(lambda s: [each.tags.append("changed") for each in s.orders.values()])
    replica.read(lambda s: [each.tags.append("changed") for each in s.by_date.find(limit=50)])
    assert replica.read(lambda s: any("changed" in o.tags for o in s.orders.values())) == "False"


def test_garbage_collector_does_not_visit_the_entries():
    replica = shop_with(1000)
    replica.write(lambda s: s.orders.update({-i: Order("new") for i in range(1, 600)}))
    gc.collect()
    gc.collect()  # each collection untracks one level of nested tuples
    trees = replica.machine._store._cells["orders"].table._index_entries._trees.values()
    assert not any(gc.is_tracked(group) for tree in trees for group in tree.groups)


def test_entries_that_are_sorted_in_many_runs_are_complete_and_in_order(monkeypatch):
    monkeypatch.setattr(stepwise, "RUN_ITEMS", 150)
    monkeypatch.setattr(packed_index, "_PIECE_ENTRIES", 7)
    state, plain = shop_with(1000).machine.state, Shop(make_orders(1000))
    assert state.by_email.find_keys() == plain.by_email.find_keys()
    assert state.by_tag.find_keys() == plain.by_tag.find_keys()


# --- copies and versions ---


@pytest.fixture
def built(monkeypatch):
    """The labels of the indexes that have been built from a non-empty dictionary."""
    labels, build = [], index_entries._build

    def record(indexes, stored):
        labels.extend(each.spec.label for each in indexes if stored)
        return build(indexes, stored)

    monkeypatch.setattr(index_entries, "_build", record)
    return labels


def test_copy_for_a_slow_query_shares_the_entries_and_sees_no_later_write(built):
    replica = shop_with(10)
    built.clear()
    build = replica.machine.copy_for_queries()
    replica.write(lambda s: s.orders.clear())
    assert (build().state.by_tag.count("all"), replica.machine.state.by_tag.count()) == (10, 0)
    assert built == []


def serve_version_1(new, old):
    new.adopt(1, old.common_schema(1, [old.describe()], b"", True))
    new.restore(old.snapshot())


def test_index_of_the_next_version_is_built_at_the_start_and_not_at_the_switch(built):
    @dataclass
    class OldShop(typed.State):
        orders: dict[int, Order] = field(default_factory=dict)
        by_date = typed.Index("orders", "created")

    old = Replica(OldShop)
    old.machine.state = OldShop(make_orders(10))
    new = typed.Machine(Shop, version=2, previous=old.machine)
    built.clear()
    serve_version_1(new, old.machine)
    assert sorted(each.split(".")[-1] for each in built) == ["by_date", "by_email", "by_tag"]
    built.clear()
    new._store.write(lambda state: state.orders[3].tags.append("late"))
    switch(new)
    assert (new.state.by_tag.find_keys("late"), built) == ([3], [])


class Release(NamedTuple):
    major: int
    minor: int = 0


@pytest.mark.parametrize(
    ("old_class", "new_class", "create"),
    [
        (NamedTuple("Release", [("major", int)]), Release, lambda cls, name: cls(len(name))),
        (IntEnum("Level", "LOW HIGH"), IntEnum("Level", "HIGH LOW"), lambda cls, name: cls[name]),
    ],
)
def test_version_that_sorts_the_same_bytes_differently_gets_its_own_entries(
    old_class, new_class, create
):
    old_shop, new_shop = (
        state_with(typed.Index("orders"), dict[int, each]) for each in (old_class, new_class)
    )
    old = typed.Machine(old_shop)
    old.state = old_shop({1: create(old_class, "LOW"), 2: create(old_class, "HIGH")})
    new = typed.Machine(new_shop, version=2, previous=old)
    serve_version_1(new, old)
    switch(new)
    assert new.state.index.find_keys(create(new_class, "HIGH")) == [2]


@pytest.mark.parametrize("changes_orders", [False, True])
def test_migration_rebuilds_only_the_indexes_of_a_dictionary_that_it_changes(built, changes_orders):
    def migrate(state, at):
        state.orders[1].tags.append("tried")
        assert state.by_tag.count("tried") == 1
        state.orders[1].tags[-1:] = ["kept"] * changes_orders

    old = typed.Machine(Shop)
    old.state = Shop(make_orders(10))
    new = typed.Machine(Shop, version=2, migrate=migrate)
    serve_version_1(new, old)
    built.clear()
    new.migrate(Stamp(1, 0, 1).at_version(2))
    assert bool(built) == changes_orders
    assert new.state.by_tag.counts().keys() - {"all", "tag0", "tag1", "tag2"} == (
        {"kept"} if changes_orders else set()
    )


def test_count_by_a_field_that_a_pending_migration_fills_is_refused_until_the_switch():
    old_order = make_dataclass("Order", [("email", str)])
    old_shop = state_with(None, dict[int, old_order])
    del old_shop.index
    old = typed.Machine(old_shop)
    old.state = old_shop({1: old_order("a")})
    query = query_of(lambda self, shop: str(shop.by_tag.count("all")))
    new = typed.Machine(
        Shop, query, version=2, migrate=lambda state, at: state.orders[1].tags.append("all")
    )
    serve_version_1(new, old)
    with pytest.raises(RetryLater, match=r"not in force yet: .*Order\.tags"):
        ask(new, query)
    switch(new)
    assert ask(new, query) == "1"
