"""The application that 0.8.0 and later recorded: typed state machines, task functions and a script.

It uses what later releases are likely to change: sets, time zones, idempotency keys and enqueued
tasks. The recorded logs and results depend on this code, so its behavior must not change. All dates
are in the past, so that new time zone rules do not affect them.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import paxos
from paxos import typed
from paxos.tasks import TaskFunction, task
from paxos.testing.processes import free_base_port
from paxos.testing.replay import ReplayReport

BERLIN = ZoneInfo("Europe/Berlin")
BEFORE_CLOCK_CHANGE = datetime(2024, 10, 26, 15, tzinfo=BERLIN)
REPEATED_HOUR = datetime(2024, 10, 27, 2, 30, tzinfo=BERLIN)

SITE = "lobby/"
"""The scope of the recorded edge."""


def describe(when: datetime) -> str:
    """Return a text that tells a zone from a fixed offset, also by the time one day later."""
    return f"{when.isoformat()} {when.tzname()} fold={when.fold}, then {when + timedelta(days=1)}"


@task
def confirm(guest: str, arrival: datetime, extras: frozenset[str]) -> str:
    return f"{guest} arrives {describe(arrival)} with {sorted(extras)}"


@task(kind="rooms.clean")
def clean(rooms: set[int]) -> list[int]:
    return list(rooms)


@task
def bill(guest: str) -> str:
    return f"bill for {guest}"


def badge_task(module: str, **options: Any) -> TaskFunction[[str], str]:
    """Return a task function as if ``module`` defined it."""

    def print_badge(guest: str) -> str:
        return f"badge for {guest.title()}"

    print_badge.__module__ = module
    return task(**options)(print_badge)


TASKS = (confirm, clean, bill, badge_task("reception"))
"""What a worker runs. The recorded badge was submitted from ``front_desk``, which is gone."""

TASKS_SINCE_0_9 = (confirm, clean, bill, badge_task("reception", kind="print_badge"))
"""A call that 0.8.0 queued finds a moved function by its checksum. Later ones need ``kind``."""


@dataclass
class Booking:
    arrival: datetime
    extras: frozenset[str]
    rooms: frozenset[int]


@dataclass
class Hotel(typed.State):
    bookings: dict[str, Booking] = field(default_factory=dict)
    count: int = 0
    extras: frozenset[str] = frozenset()
    guests_by_rooms: dict[frozenset[int], str] = field(default_factory=dict)
    cleaning_order: list[int] = field(default_factory=list)
    calls: dict[datetime, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Book(typed.Command[Hotel, tuple[int, Booking]]):
    """Each application has another result, so the result shows whether a retry was applied."""

    guest: str
    arrival: datetime
    extras: set[str]
    rooms: frozenset[int]

    def apply(self, hotel: Hotel, at: paxos.Stamp) -> tuple[int, Booking]:
        booking = Booking(self.arrival, frozenset(self.extras), self.rooms)
        hotel.count += 1
        hotel.bookings[self.guest] = booking
        hotel.extras |= self.extras
        hotel.guests_by_rooms[self.rooms] = self.guest
        confirm.enqueue(self.guest, self.arrival.astimezone(BERLIN), booking.extras)
        bill.options(priority=3).enqueue(self.guest)
        if not self.rooms:
            raise paxos.CommandFailed("book at least one room")  # undoes the tasks too
        return hotel.count, booking


@dataclass(frozen=True)
class PlanCleaning(typed.Command[Hotel, list[list[int]]]):
    """The determinism scan accepts the order of a set of integers, so logs depend on it."""

    guest: str
    rooms: set[int]

    def apply(self, hotel: Hotel, at: paxos.Stamp) -> list[list[int]]:
        requested, stored = list(self.rooms), list(hotel.bookings[self.guest].rooms)
        hotel.cleaning_order += requested
        clean.enqueue(self.rooms)
        return [requested, stored, list(self.rooms | hotel.bookings[self.guest].rooms)]


@dataclass(frozen=True)
class OrderCall(typed.Command[Hotel, list[str]]):
    """A zone arrives as an offset, and one that the command attaches is stored as an offset."""

    guest: str
    when: datetime

    def apply(self, hotel: Hotel, at: paxos.Stamp) -> list[str]:
        local, booking = self.when.astimezone(BERLIN), hotel.bookings[self.guest]
        hotel.calls[local] = self.guest
        stored = booking.arrival
        booking.arrival = stored.astimezone(BERLIN)
        return [describe(each) for each in (self.when, local, stored, booking.arrival)]


@dataclass(frozen=True)
class Dump(typed.Query[Hotel, list[str]]):
    def answer(self, hotel: Hotel) -> list[str]:
        return dump(hotel)


def dump(hotel: Hotel) -> list[str]:
    return [
        f"{hotel.count} bookings with {sorted(hotel.extras)}, cleaning {hotel.cleaning_order}",
        *(f"{guest} {format_value(booking)}" for guest, booking in hotel.bookings.items()),
        *(f"rooms {sorted(rooms)} {guest}" for rooms, guest in hotel.guests_by_rooms.items()),
        *(f"call {describe(when)} {guest}" for when, guest in hotel.calls.items()),
    ]


def machine() -> typed.Machine[Hotel]:
    return typed.Machine(Hotel, Book, PlanCleaning, OrderCall, Dump)


@dataclass
class Lift:
    stops: list[int] = field(default_factory=list)
    serviced: datetime | None = None


@dataclass(frozen=True)
class Ride(typed.Command[Lift, tuple[list[int], str]]):
    """A plain state, and a set that the command builds, which the determinism scan would report."""

    floors: tuple[int, ...]
    when: datetime

    def apply(self, lift: Lift, at: paxos.Stamp) -> tuple[list[int], str]:
        lift.stops += list(set(self.floors))
        lift.serviced = self.when.astimezone(BERLIN)
        return lift.stops, describe(lift.serviced)


def lift_machine() -> typed.Machine[Lift]:
    return typed.Machine(Lift, Ride, check_determinism=False)


MACHINES = {"hotel": machine, "lift": lift_machine}


def format_value(value: object) -> str:
    """Return a result as a text that does not depend on the process's hash seed."""
    match value:
        case tuple():
            return ", ".join(map(format_value, value))
        case set() | frozenset():
            return repr(sorted(value))
        case Booking(arrival, extras, rooms):
            return f"{describe(arrival)} {sorted(extras)} {sorted(rooms)}"
    return repr(value)


def booking(number: int) -> Book:
    """Return a command with sets that are not in sorted order, and a time in a zone."""
    rooms = frozenset({32 * number + 7, 32 * number + 8, 32 * number + 17})
    extras = {"sauna", "breakfast", f"parking {number}"}
    return Book(f"guest {number}", BEFORE_CLOCK_CHANGE + timedelta(minutes=number), extras, rooms)


async def submit(
    client: paxos.Client, command: typed.Command[Any, Any], name: str = "hotel", **options: Any
) -> str:
    """Submit a command, and return its result or its error as text."""
    try:
        return format_value(await typed.Client(client, name).submit(command, **options))
    except paxos.CommandFailed as error:
        return f"failed: {error}"


async def run_round(client: paxos.Client, number: int) -> dict[str, str]:
    """Submit every kind of command, and return the results. Each round has its own guest."""
    guest, call = f"guest {number}", REPEATED_HOUR + timedelta(minutes=number)
    without_rooms = Book("nobody", BEFORE_CLOCK_CHANGE, {"minibar"}, frozenset())
    rooms = {300, 9, 64, 1, 130, 8 * number}
    return {
        "book": await submit(client, booking(number), key=guest),
        "rejected": await submit(client, without_rooms, key=f"rejected {number}"),
        "clean": await submit(client, PlanCleaning("guest 1", rooms)),
        "call": await submit(client, OrderCall(guest, call)),
        "call an hour later": await submit(client, OrderCall("guest 1", call.replace(fold=1))),
        "ride": await submit(client, Ride((17, 8, 1, 0, number), BEFORE_CLOCK_CHANGE), "lift"),
    }


async def count_enqueued(client: paxos.Client) -> dict[str, int]:
    """Return the number of tasks in the outbox of a single node, by kind."""
    await client.read_barrier()
    (status,) = (await client.status()).values()
    return {kind: each["tasks"] for kind, each in status["enqueued"].get("hotel", {}).items()}


async def take_inventory(client: paxos.Client) -> dict[str, Any]:
    """Read the typed state, the outbox and the task log, in a form that JSON stores."""
    log = client.tasks.log
    tasks = [(await log.get(each.spec.id)).task async for each in log.tasks()]
    return {
        "hotel": await typed.Client(client, "hotel").read(Dump()),
        "outbox": await count_enqueued(client),
        "tasks": [
            f"{each.spec.id} {each.spec.payload.hex()}"
            f" priority={each.spec.priority} state={each.state} attempt={each.attempt}"
            for each in tasks
        ],
    }


async def is_relayed(client: paxos.Client) -> bool:
    return not await count_enqueued(client)


async def wait_task_results(client: paxos.Client) -> dict[str, Any]:
    """Wait for every task in the task log, and return the results by ID."""
    functions = {each.kind: each for each in TASKS}
    return {
        each.id: await client.tasks.handle(functions[each.kind], each.id).result()
        for each in await client.tasks.list()
    }


def list_history(archive: Path) -> list[str]:
    """Return the application's commands in an archive, with their keys and results."""
    return [
        f"slot {each.slot} {each.time.isoformat()} key={each.key} {type(each.command).__name__}"
        f"({format_value(tuple(vars(each.command).values()))})"
        f" -> {each.error or format_value(each.result)}"
        for each in paxos.open_history(archive).commands()
        if isinstance(each.command, typed.Command)
    ]


def summarize(report: ReplayReport) -> dict[str, Any]:
    """Return how much a replay check has compared."""
    fields = {name: getattr(report, name) for name in ("first", "last", "commands", "unrecorded")}
    return {**fields, "state_through": dict(report.state_through)}


def open_lobby(directory: Path) -> AbstractAsyncContextManager[paxos.Node]:
    """Open the edge below ``directory``, on a free port."""
    upstream, listen = directory / "cluster" / "cluster.toml", free_base_port(1)
    return paxos.open_edge(
        upstream, directory / "edge", scope=[SITE], listen=f"tcp://127.0.0.1:{listen}"
    )


async def list_site(client: paxos.Client) -> dict[str, str]:
    """Return the values in the edge's scope, without the reports that the edge adds."""
    entries = await client.config.list(SITE)
    return {each.key: repr(each.value) for each in entries if "/.edge/" not in each.key}


async def upload(client: paxos.Client, directory: Path) -> list[str]:
    """Run the edge until it has uploaded one more write. Return the changes in the cluster."""
    after, changes = (await client.config.list(SITE)).revision, []
    async with open_lobby(directory) as edge:
        await edge.client.config.put(f"{SITE}end", 1)
        async for change in client.config.watch(SITE, after=after):
            if change.key == f"{SITE}end":
                break
            if "/conflicts/" in change.key or "/.edge/" not in change.key:
                changes.append(f"{change.key} {change.value!r}")
    return changes
