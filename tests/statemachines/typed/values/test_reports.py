"""An error report has a short text of the state, and a command has the complete one."""

import io
import logging
import pprint
import traceback
from collections import Counter, defaultdict
from dataclasses import dataclass, field

import pytest
import rich.console
import rich.traceback
import sentry_sdk
import structlog

from paxos import Stamp, typed
from statemachines.typed.requests.base import decode_request_result

COUNT = 300


@dataclass
class User:
    email: str


@dataclass
class Shop(typed.State):
    users: dict[int, User] = field(default_factory=dict)
    emails: dict[int, str] = field(default_factory=dict)
    groups: defaultdict[int, list[str]] = field(default_factory=lambda: defaultdict(list))
    visits: Counter[str] = field(default_factory=Counter)
    queue: typed.SortedMap[int, User] = field(default_factory=typed.SortedMap)
    history: list[str] = field(default_factory=list)
    banned: set[str] = field(default_factory=set)
    total: int = 7
    token: str = field(default="hidden", repr=False)


def make_shop(count=COUNT):
    shop = Shop()
    for number in reversed(range(count)):
        shop.emails[number] = email = f"{number}@example.org"
        shop.users[number], shop.queue[number] = User(email), User(email)
        shop.groups[number].append(email)
        shop.visits[email] += 1
        shop.history.append(email)
        shop.banned.add(email)
    return shop


def run(function, count=COUNT):
    @dataclass(frozen=True)
    class Run(typed.Command[Shop, str]):
        def apply(self, shop, at):
            return function(shop)

    machine = typed.Machine(Shop, Run, check_determinism=False)
    machine.state = make_shop(count)
    return decode_request_result(Run(), machine.apply(typed.request_bytes(Run()), Stamp(1, 0, 0)))


def containers_of(shop):
    views = shop.visits.keys(), shop.users.values(), shop.emails.items(), shop.queue.items()
    return shop.users, shop.emails, shop.groups, shop.visits, shop.queue, *views


def fail(shop):
    containers, banned = containers_of(shop), shop.banned  # noqa: F841 - for the report
    raise ValueError("a bug")


def log(message, *arguments):
    return logging.makeLogRecord({"msg": message, "args": arguments}).getMessage()


def report_to_logging(error):
    frames = traceback.walk_tb(error.__traceback__)
    return log("%r", [dict(frame.f_locals) for frame, _ in frames])


def report_to_sentry(error):
    events = []

    class MemoryTransport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.append(envelope.get_event())

    client = sentry_sdk.Client(transport=MemoryTransport(), default_integrations=False)
    with sentry_sdk.new_scope() as scope:
        scope.set_client(client)
        sentry_sdk.capture_exception(error)
    client.close()
    return str(events)


def report_to_rich(error):
    console = rich.console.Console(file=io.StringIO(), width=400)
    details = type(error), error, error.__traceback__
    console.print(rich.traceback.Traceback.from_exception(*details, show_locals=True))
    return console.file.getvalue()


def report_to_structlog(error):
    transform = structlog.tracebacks.ExceptionDictTransformer(locals_max_string=10**6)
    return str(transform((type(error), error, error.__traceback__)))


def report_to_traceback(error):
    return "".join(traceback.TracebackException.from_exception(error, capture_locals=True).format())


REPORTERS = [
    report_to_logging,
    report_to_sentry,
    report_to_rich,
    report_to_structlog,
    report_to_traceback,
]


def assert_is_short(text):
    assert f"users=<{COUNT} items>" in text
    assert text.count("@example.org") <= 40  # rich shows ten items of a dictionary by itself


@pytest.mark.parametrize("report", REPORTERS)
def test_report_from_within_a_command_is_short(report):
    def catch(shop):
        try:
            fail(shop)
        except ValueError as error:
            return report(error)

    assert_is_short(run(catch))


@pytest.mark.parametrize("report", REPORTERS)
def test_report_of_a_crashed_command_is_short(report):
    with pytest.raises(ValueError, match="a bug") as caught:
        run(fail)
    assert_is_short(report(caught.value))


def test_report_shows_small_fields_but_not_hidden_ones():
    text = run(lambda shop: log("%s", shop), count=1)
    assert text.startswith("Shop(users={0: User(email='0@example.org')}, ")
    assert text.endswith("history=['0@example.org'], banned={'0@example.org'}, total=7)")


def test_report_uses_the_states_own_repr(monkeypatch):
    run(str)
    monkeypatch.setattr(Shop, "__repr__", lambda shop: f"a shop with {shop.users}")
    assert run(lambda shop: log("%s", shop)) == f"a shop with <{COUNT} items>"


@pytest.mark.parametrize("convert", [repr, str, "{}".format, sentry_sdk.trace(lambda v: f"{v!r}")])
def test_command_gets_the_complete_text_even_while_it_handles_an_error(convert):
    def describe(shop):
        try:
            fail(shop)
        except ValueError:
            return str([*map(convert, containers_of(shop)), convert(shop).count("@")])

    assert run(describe) == describe(make_shop())


def test_pprint_still_sorts_a_dictionary_field():
    assert run(lambda shop: pprint.pformat(shop.emails)) == pprint.pformat(make_shop().emails)


def test_request_from_within_logging_gets_the_complete_text():
    class Message:
        def __str__(self):
            return run(lambda shop: repr(shop.users))

    assert log(Message()) == repr(make_shop().users)
