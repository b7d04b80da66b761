"""A client refuses a request with too many items before it encodes it. A replica accepts it."""

from dataclasses import dataclass
from typing import Any

import pytest

from paxos import RequestInvalid, Stamp, typed
from statemachines.typed.requests import size_limits
from statemachines.typed.values.encoding import from_bytes


@dataclass
class Empty(typed.State):
    pass


@dataclass
class Box:
    cells: list[int]


def define(annotation):
    @dataclass(frozen=True)
    class Load(typed.Command[Empty, int]):
        value: annotation

        def apply(self, state, at):
            return len(self.value)

    return Load


def repeated(value, depth):
    for _ in range(depth):
        value = [value] * 10_000
    return value


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[list[list[list[int]]]], repeated(0, 4)),
        (list[list[Box]], repeated(Box([0] * 10_000), 2)),
        (list[list[frozenset[int]]], repeated(frozenset(range(10_000)), 2)),
        (dict[str, list[list[list[int]]]] | None, {"a": repeated(0, 3)}),
        (Any, repeated(None, 4)),
    ],
    ids=["lists", "records", "sets", "dictionary", "JSON"],
)
def test_request_that_would_take_days_to_encode_is_refused(annotation, value):
    with pytest.raises(RequestInvalid, match=r"Load has more than 2,500,000 items.*split it"):
        typed.request_bytes(define(annotation)(value))


@pytest.mark.slow
def test_largest_number_of_collections_is_accepted_and_one_more_is_refused():
    load = define(list[list[list[int]]])
    lists = [[[]] * 9_999] * 24 + [[[]] * 9_997]  # with the outer list and the command, 250,000
    typed.request_bytes(load(lists))
    with pytest.raises(RequestInvalid, match="more than 250,000 collections and records"):
        typed.request_bytes(load([*lists, []]))


def test_replica_applies_a_logged_command_above_the_limits(monkeypatch):
    load = define(list[list[int]])
    logged = typed.request_bytes(load([[1, 2]] * 5))
    monkeypatch.setattr(size_limits, "CONTAINERS_MAX", 3)
    with pytest.raises(RequestInvalid):
        typed.request_bytes(load([[1, 2]] * 5))
    assert from_bytes(typed.Machine(Empty, load).apply(logged, Stamp(1, 0, 0))) == 5


def test_value_of_a_class_that_cannot_be_replicated_gets_the_serializers_error():
    @dataclass
    class Unresolved:
        part: "Missing"  # noqa: F821

    with pytest.raises(RequestInvalid, match="is not Box"):
        typed.request_bytes(define(list[Box])([Unresolved(1)]))
