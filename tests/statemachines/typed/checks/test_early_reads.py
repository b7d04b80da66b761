"""A command that may read a field before its migration gets a warning, and still runs."""

from dataclasses import dataclass, field, replace

import pytest

from paxos import Stamp, typed
from statemachines.typed.checks.findings import log_once


@dataclass
class OldUser:
    email: str = ""


@dataclass
class User(OldUser):
    domain: str = ""
    is_banned: bool = False


def fill_in_place(state, at):
    for user in state.users.values():
        user.domain = user.email


def fill_by_keyword(state, at):
    state.users = {key: replace(user, domain=user.email) for key, user in state.users.items()}


def define(record, read, **options):
    @dataclass
    class Users(typed.State):
        users: dict[int, record] = field(default_factory=dict)

    @dataclass(frozen=True)
    class Check(typed.Command[Users, bool]):
        def apply(self, state, at):
            return bool(read(state.users.setdefault(1, record()), at))

    return typed.Machine(Users, Check, **options), Check


@pytest.mark.parametrize("fill", [fill_in_place, fill_by_keyword])
@pytest.mark.parametrize(
    ("read", "count"),
    [
        (lambda user, at: user.domain, 1),
        (lambda user, at: at.version >= 2 and user.domain, 0),
        (lambda user, at: user.is_banned, 0),
        (lambda user, at: user.email, 0),
    ],
    ids=["filled", "guarded", "not filled", "old"],
)
def test_only_an_unguarded_use_of_a_filled_field_is_logged(caplog, fill, read, count):
    log_once.cache_clear()
    old, _ = define(OldUser, lambda user, at: False)
    new, check = define(User, read, version=2, migrate=fill)
    for _ in range(2):
        new.adopt(1, old.common_schema(1, [old.describe()], b"", True))
    assert len(caplog.messages) == caplog.text.count("Check names the field domain") == count
    assert new.apply(typed.request_bytes(check()), Stamp(1, 0, 0)) == b"\xc2"  # False
