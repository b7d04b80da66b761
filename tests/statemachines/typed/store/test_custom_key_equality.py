"""A key with its own ``__eq__`` finds the stored item, however the command spells the key."""

from dataclasses import dataclass, field

import pytest

from paxos import typed
from tests.statemachines.typed.store.test_objects import Replica


@dataclass(frozen=True)
class Name:
    text: str

    def __eq__(self, other):
        return isinstance(other, Name) and self.text.lower() == other.text.lower()

    def __hash__(self):
        return hash(self.text.lower())


class Nickname(Name):
    """Equals a ``Name``, but cannot be stored as one."""


@dataclass
class User:
    city: str


@dataclass
class Directory(typed.State):
    visits: dict[Name, int] = field(default_factory=lambda: {Name("Ann"): 1})
    users: dict[Name, User] = field(default_factory=lambda: {Name("Ann"): User("Oslo")})
    by_city = typed.Index("users", "city")


EACH_SPELLING = pytest.mark.parametrize(
    "key", [Name("Ann"), Name("ANN"), Nickname("ann")], ids=repr
)


@EACH_SPELLING
def test_equal_key_updates_and_deletes_the_stored_item(key):
    replica = Replica(Directory)
    replica.write(lambda state: state.visits.update({key: 2}))
    assert replica.read(lambda state: state.visits) == repr({Name("Ann"): 2})
    assert replica.write(lambda state: state.visits.pop(key)) == "2"
    assert replica.read(lambda state: state.visits) == "{}"


@EACH_SPELLING
def test_index_keeps_the_stored_key(key):
    def entries(state):
        return state.by_city.counts(), state.by_city.find_keys()

    def move(state):
        state.users[key].city = "Rome"
        return entries(state)

    replica = Replica(Directory)
    assert replica.write(move) == replica.read(entries) == repr(({"Rome": 1}, [Name("Ann")]))
    replica.write(lambda state: state.users.pop(key))
    assert replica.read(entries) == "({}, [])"


def test_update_without_an_index_does_not_compare_the_other_keys(monkeypatch):
    replica = Replica(Directory)
    replica.write(lambda state: state.visits.update({Name("Bob"): 1}))
    compared, equals = set(), Name.__eq__
    monkeypatch.setattr(Name, "__eq__", lambda a, b: compared.add(a.text) or equals(a, b))
    replica.write(lambda state: state.visits.update({Name("Bob"): 2}))
    assert compared == {"Bob"}
