"""Hooks of typed machines (timers, watches, permissions, ``skip_numbers``), and their clients."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import importlib
from dataclasses import dataclass, field
from typing import Any

import pytest
import trio

import paxos
import statemachines.typed
from paxos import typed
from paxos.core.state_machine import Ownership, RequiredPermission, pass_time
from statemachines.typed.codec.serialization import to_bytes
from statemachines.typed.requests.base import NOT_KNOWN

AT = paxos.Stamp(1, 0, 0)


@dataclass
class Seats:
    held: dict[str, int] = field(default_factory=dict)
    ticket: int = 0

    def due(self) -> int | None:
        return min(self.held.values(), default=None)

    def pass_time(self, at: paxos.Stamp) -> None:
        self.held = {seat: until for seat, until in self.held.items() if until > at.time}

    def skip_numbers(self, least: int) -> None:
        self.ticket = max(self.ticket, least)


@dataclass(frozen=True)
class Hold(typed.Command[Seats, int]):
    seat: str
    microseconds: int = 1

    def __post_init__(self) -> None:
        if not self.seat:
            raise ValueError("no seat")

    def needs(self, seats: Seats):
        yield RequiredPermission("write", self.seat)
        if self.seat in seats.held:
            yield Ownership("ann", self.seat)

    def apply(self, seats: Seats, at: paxos.Stamp) -> int:
        seats.held[self.seat] = at.time + self.microseconds
        seats.ticket += 1
        return seats.ticket


@dataclass(frozen=True)
class Tickets(typed.Query[Seats, int]):
    needs: int = 0  # a field, not a hook

    def answer(self, seats: Seats) -> int:
        return seats.ticket


@dataclass(frozen=True)
class Free(typed.Watch[Seats, bool], name="Vacant"):
    seat: str

    def needs(self, seats: Seats):
        return RequiredPermission("read", self.seat)

    def answer(self, seats: Seats) -> bool | None:
        return None if self.seat in seats.held else False


def machine() -> typed.Machine[Seats]:
    return typed.Machine(Seats, Hold, Tickets, Free)


def test_timer_fires_when_due_and_completes_a_watch() -> None:
    seats, watch = machine(), typed.request_bytes(Free("a"))
    seats.apply(typed.request_bytes(Hold("a", 10)), AT)
    seats.restore(seats.snapshot())
    pass_time(seats, paxos.Stamp(2, 0, 9))
    assert (seats.due(), seats.watch(watch)) == (10, None)
    pass_time(seats, paxos.Stamp(3, 0, 10))
    assert (seats.due(), seats.watch(watch)) == (None, to_bytes(False))


def test_skip_numbers_is_delegated_to_the_state_hook() -> None:
    seats = machine()
    seats.skip_numbers(100)
    assert seats.apply(typed.request_bytes(Hold("a")), AT) == to_bytes(101)


def test_requests_declare_their_permissions() -> None:
    seats, hold = machine(), typed.request_bytes(Hold("a"))
    assert list(seats.command_needs(hold)) == [RequiredPermission("write", "a")]
    seats.apply(hold, AT)
    assert list(seats.command_needs(hold)) == [
        RequiredPermission("write", "a"),
        Ownership("ann", "a"),
    ]
    assert list(seats.query_needs(typed.request_bytes(Free("a")))) == [
        RequiredPermission("read", "a")
    ]
    assert list(seats.query_needs(typed.request_bytes(Tickets()))) == [RequiredPermission("read")]


@pytest.mark.parametrize(
    "data", [b"", to_bytes(("Hold", {})), to_bytes(("Hold", {"seat": ""})), to_bytes(("New", {}))]
)
def test_undecodable_request_requires_permission_on_the_whole_state_machine(data: bytes) -> None:
    assert list(machine().command_needs(data)) == [RequiredPermission("write")]
    assert list(machine().query_needs(data)) == [RequiredPermission("read")]


def state_with(**members: Any) -> type:
    return dataclasses.make_dataclass("State", [], namespace=members)


def test_non_hook_attributes_with_a_hook_name_are_ignored() -> None:
    with_field = dataclasses.make_dataclass("State", [("due", int, 5)])
    helpers = state_with(due=lambda self, invoice: 1, watch=lambda self, user: 1)
    for state in (with_field, helpers, state_with(due=property(lambda self: 1))):
        assert typed.Machine(state).due() is None


@pytest.mark.parametrize(
    "members",
    [
        {"due": lambda self: 1},
        {"pass_time": lambda self, at: None},
        {"due": lambda self: 1, "pass_time": lambda self: None},
        {"skip_numbers": lambda self: None},
    ],
)
def test_incomplete_hook_gives_a_warning(members: dict[str, Any]) -> None:
    with pytest.warns(UserWarning, match="the replica never calls State"):
        assert typed.Machine(state_with(**members)).due() is None


@pytest.mark.parametrize(
    ("members", "text"),
    [
        ({"command_needs": lambda self, data: []}, r"define needs\(self, state\)"),
        ({"apply_all": lambda self, commands, at: []}, "define apply on each typed.Command"),
        ({"watch": lambda self, query: None}, "define a typed.Watch"),
    ],
)
def test_low_level_method_on_a_state_is_rejected_with_the_typed_alternative(
    members: Any, text: str
) -> None:
    with pytest.raises(TypeError, match=text):
        typed.Machine(state_with(**members))


# --- clients --------------------------------------------------------------------------------------


def test_paxos_typed_is_an_importable_module() -> None:
    assert importlib.import_module("paxos.typed") is paxos.typed is statemachines.typed


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "aio"])
def test_async_client_has_watches_timeouts_and_bounded_staleness(run: Any) -> None:
    async def main() -> None:
        async with paxos.open_local({"seats": machine}, replicas=1) as client:
            seats = typed.Client(client, "seats")
            assert await seats.submit(Hold("a"), timeout=60) == 1
            assert await seats.watch(Free("a")) is False  # the timer fires in an idle cluster
            assert await seats.submit(Hold("a", 10**12)) == 2
            with pytest.raises(paxos.RequestRefused):
                await seats.watch(Free("a"), timeout=0.01)
            assert await seats.read(Tickets(), max_age=1) == 2
            assert await seats.read(Tickets(), max_age=1, timeout=60) == 2

    run(main)


def test_blocking_client_supports_watches_and_reports_an_unknown_request() -> None:
    machines = {"seats": machine, "empty": lambda: typed.Machine(Seats)}
    with paxos.blocking.open_local(machines, replicas=1) as client:
        seats = typed.BlockingClient(client, "seats")
        assert seats.submit(Hold("a"), timeout=60) == 1
        assert seats.watch(Free("a"), timeout=60) is False
        assert seats.read(Tickets(), max_age=1) == seats.read(Tickets(), timeout=60) == 1
        assert repr(seats).startswith("<typed.BlockingClient for 'seats' on ")
        empty = typed.BlockingClient(client, "empty")
        for call, request in (
            (empty.submit, Hold("a")),
            (empty.read, Tickets()),
            (empty.watch, Free("a")),
        ):
            with pytest.raises(typed.RequestNotKnown, match=type(request).__name__):
                call(request)


class MinimalConnection:
    """A third-party connection, with only the methods that release 0.3.0 required."""

    def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        raise paxos.RequestFailed(f"{NOT_KNOWN}: Hold has no field 'row'", 7)

    def query(self, machine: str, query: bytes, level: str = "linearizable") -> tuple[int, bytes]:
        return 1, to_bytes(3)


def test_unknown_request_error_names_the_field_and_possible_causes() -> None:
    with pytest.raises(paxos.RequestFailed) as caught:
        typed.BlockingClient(MinimalConnection(), "seats").submit(Hold("a"))
    error = copy.copy(caught.value)
    assert (type(error), error.slot) == (typed.RequestNotKnown, 7)
    assert error.reason.startswith(NOT_KNOWN)
    assert str(error) == (
        "state machine 'seats' does not know Hold: Hold has no field 'row'. Nothing was applied."
        " Either Hold is not listed in typed.Machine(...), or not every member runs code that knows"
        " it and its fields yet, or they belong to a version that is not in force; see"
        " `paxos status`"
    )


def test_unknown_request_with_a_key_names_the_field() -> None:
    with pytest.raises(typed.RequestNotKnown, match="Hold has no field 'row'"):
        typed.BlockingClient(MinimalConnection(), "seats").submit(Hold("a"), key="k")


def test_client_on_a_minimal_connection_reads_but_rejects_a_timeout_option() -> None:
    seats = typed.BlockingClient(MinimalConnection(), "seats")
    assert seats.read(Tickets()) == 3
    with pytest.raises(TypeError, match=r"timeout requires read\(\)"):
        seats.read(Tickets(), timeout=1)


@pytest.mark.parametrize(
    ("method", "argument", "text"),
    [
        ("submit", Tickets(), "Tickets is a Query: call read(Tickets(...))"),
        ("read", Hold("a"), "Hold is a Command: call submit(Hold(...))"),
        ("read", Free("a"), "Free is a Watch: call watch(Free(...))"),
        ("submit", Hold, "Hold is a class, not an instance: call submit(Hold(...))"),
        ("watch", b"a", "watch() takes a typed.Watch, not b'a'"),
    ],
)
def test_wrong_kind_of_request_is_rejected_before_it_is_sent(method, argument, text) -> None:
    with pytest.raises(TypeError) as caught:
        getattr(typed.BlockingClient(MinimalConnection(), "seats"), method)(argument)
    assert str(caught.value) == text
