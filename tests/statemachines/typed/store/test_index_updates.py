"""What a command pays for its indexes, and that the savings hide no change."""

import weakref
from dataclasses import dataclass, field
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from paxos import Stamp, typed
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.store import index_entries
from tests.statemachines.typed.indexes.test_index import Address, Order, Shop, shop_with
from tests.statemachines.typed.store.test_objects import Replica


@pytest.fixture
def computed(monkeypatch):
    """The names of the indexes whose entries were computed from stored records."""
    names, make_entries = set(), index_entries._make_entries

    def record(indexes, stored):
        names.update(each.spec.label.removeprefix("Shop.") for each in indexes if stored)
        return make_entries(indexes, stored)

    monkeypatch.setattr(index_entries, "_make_entries", record)
    return names


def test_commit_computes_only_the_indexes_whose_fields_have_changed(computed):
    replica = shop_with(3)
    computed.clear()
    replica.write(lambda s: s.orders[0].notes.add("fragile"))
    assert computed == set()
    replica.write(lambda s: (s.orders[0].notes.clear(), s.orders[1].tags.clear()))
    assert computed == {"by_tag"}
    assert replica.machine.state.by_tag.find_keys("all") == [0, 2]


def test_change_to_the_other_time_of_a_repeated_hour_moves_the_record():
    first = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    replica = Replica(Shop)
    replica.write(lambda s: s.orders.update({1: Order("a", first), 2: Order("b", first)}))
    replica.write(lambda s: setattr(s.orders[1], "created", first.replace(fold=1)))
    assert replica.machine.state.by_date.find_keys() == [2, 1]


@dataclass
class Imports(typed.State):
    orders: dict[int, Order] = field(default_factory=dict)
    by_email = typed.Index("orders", "email")
    by_city = typed.Index("orders", "address.city")
    by_tag = typed.Index("orders", "tags")


def import_orders(state, keys):
    for key in keys:
        assert not any(
            each.count(f"v{key}") for each in (state.by_email, state.by_city, state.by_tag)
        )
        state.orders[key] = Order(f"v{key}", tags=[f"v{key}"], address=Address(f"v{key}"))


def set_email(order):
    order.email = "new"


@pytest.mark.parametrize(
    ("keep", "change", "index"),
    [
        (lambda s: s.orders[0], set_email, "by_email"),
        (lambda s: s.orders, lambda orders: set_email(orders[0]), "by_email"),
        (lambda s: s.orders, lambda orders: set_email(next(iter(dict.values(orders)))), "by_email"),
        (lambda s: s.orders.values(), lambda all_: set_email(next(iter(all_))), "by_email"),
        (lambda s: s.orders, lambda orders: set_email(orders.copy()[0]), "by_email"),
        (lambda s: s.orders, lambda orders: set_email({**orders}[0]), "by_email"),
        (lambda s: s, lambda s: set_email(s.by_tag.find("v0")[0]), "by_email"),
        (lambda s: weakref.ref(s.orders[0]), lambda ref: set_email(ref()), "by_email"),
        (lambda s: vars(s.orders[0]), lambda fields: fields.update(email="new"), "by_email"),
        (lambda s: s.orders[0].tags.append, lambda append: append("new"), "by_tag"),
        (lambda s: s.orders[0].address, lambda each: setattr(each, "city", "new"), "by_city"),
        (
            lambda s: weakref.ref(s.orders[0].address),
            lambda ref: setattr(ref(), "city", "new"),
            "by_city",
        ),
    ],
)
def test_lookup_sees_a_change_to_a_record_from_long_before(keep, change, index):
    def command(state):
        import_orders(state, [0])
        kept = keep(state)
        import_orders(state, range(1, 80))
        change(kept)
        return getattr(state, index).find_keys("new")

    assert Replica(Imports).write(command) == "[0]"


@dataclass(frozen=True)
class User:
    email: str
    tags: list[str]
    aliases: tuple[str, ...] = ()
    address: Address | None = None

    def __post_init__(self):
        object.__setattr__(self, "email", self.email.lower())


@dataclass(frozen=True)
class Guest:
    email: str
    tags: tuple[str, ...]


@dataclass
class Site(typed.State):
    guests: dict[int, Guest] = field(default_factory=dict)
    guests_by_email = typed.Index("guests", "email")
    users: dict[int, User] = field(default_factory=dict)
    by_email = typed.Index("users", "email")
    by_email_and_tag = typed.Index("users", "email", "tags")


def run_command(function):
    @dataclass(frozen=True)
    class Do(typed.Command[Site, int]):
        def apply(self, site, at):
            return function(site)

    machine = typed.Machine(Site, Do, check_determinism=False)
    return from_bytes(machine.apply(typed.request_bytes(Do()), Stamp(1, 0, 0)))


def test_import_of_immutable_records_reads_each_twice_at_most(monkeypatch):
    def command(site):
        for key in range(100):
            if not site.guests_by_email.count(f"u{key % 50}"):
                site.guests[key] = Guest(f"u{key}", ())
        return len(site.guests)

    reads = []
    (email,) = Site.guests_by_email._spec_for(Site).attributes
    monkeypatch.setattr(email, "read", lambda user: reads.append(user) or user.email)
    assert run_command(command) == 50
    assert 50 <= len(reads) <= 100


def test_lookup_sees_a_change_to_the_list_of_a_frozen_record():
    def command(site):
        site.users[1] = user = User("a", [])
        before = site.by_email_and_tag.count("a", "new")
        user.tags.append("new")
        return before, site.by_email_and_tag.count("a", "new")

    assert Replica(Site).write(command) == "(0, 1)"


def test_forced_change_of_a_frozen_field_is_indexed_by_the_commit():
    def command(site):
        site.users[1] = user = User("a", [])
        site.by_email.count("a")
        object.__setattr__(user, "email", "b")
        return site.by_email.count("b")

    replica = Replica(Site)
    assert replica.write(command) == "1"
    assert replica.read(lambda site: site.by_email.counts()) == "{'b': 1}"


set_field = object.__setattr__


class Renaming:
    def __init__(self, user):
        self.user = user
        object.__setattr__(self.user, "email", "b")


@pytest.mark.parametrize(
    "force",
    [
        lambda user: object.__setattr__(user, "email", "b"),
        lambda user: set_field(user, "email", "b"),
        lambda user, set_field=set_field: set_field(user, "email", "b"),
        lambda user: vars(user).update(email="b"),
        lambda user: user.__dict__.update(email="b"),
        lambda user: user.__init__("b", []),
        lambda user, reset=User.__init__: reset(user, "b", []),
        Renaming,
    ],
)
def test_lookup_in_a_large_command_sees_a_forced_change(force):
    def command(site):
        site.users.update({key: User(f"u{key}", []) for key in range(2, 1100)})
        site.users[1] = user = User("a", [])
        site.by_email.count("a")
        force(user)
        return site.by_email.count("b")

    assert run_command(command) == 1
