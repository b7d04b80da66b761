"""The application that 0.9.0 and later recorded: indexes, sets, and commands that an edge sends.

An index is never stored, so a replay computes each lookup again. Every command here stores what it
found, including answers that a later feature level corrects. The recorded logs and results depend
on this code, so its behavior must not change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any
from uuid import UUID

import paxos
from paxos import typed
from paxos.archive.sources import open_catalog
from paxos.core.serving.policy import Policy
from paxos.policy.reads import read_policy
from tests.golden import hotel

TODAY = date(2024, 6, 1)
ERASED = "erased@example.org"


class Cover(Enum):
    SOFT = 1
    HARD = 2


@dataclass(frozen=True, order=True)
class Month:
    """Its fields are not in alphabetical order."""

    year: int
    month: int

    def __repr__(self) -> str:
        return f"{self.year}-{self.month:02}"


DECEMBER, JANUARY, MARCH = Month(2023, 12), Month(2024, 1), Month(2024, 3)


@dataclass
class Author:
    name: str


@dataclass
class Book:
    reader: str
    due: date | None
    tags: list[str]
    floors: set[int]
    copies: dict[str, int]
    authors: list[Author]
    editor: Author | None
    bought: Month
    returned: datetime
    price: Decimal
    weight: float
    cover: Cover
    shelf: tuple[str, int]
    is_rare: bool
    barcode: bytes
    tag_id: UUID
    opens: time
    period: timedelta
    terminal: IPv4Address


def make_book(number: int) -> Book:
    """Return a book. Its fields sort in different orders, so a wrong index gives a wrong answer."""
    kind = number % 3
    return Book(
        reader=("ann", "ann", "bob")[kind],
        due=(None, date(2024, 5, 1), date(2024, 7, 1))[kind],
        tags=(["sale-new", "sale-old"], ["poem", "poem"], ["sale-old"])[kind],
        floors=({17, 8, 1}, {8}, set())[kind],
        copies={"main": 1, f"branch {kind}": 2},
        authors=[Author("Zola"), Author(f"Author {kind}")],
        editor=Author(f"Editor {-number % 4}") if kind else None,
        bought=(DECEMBER, JANUARY, MARCH)[kind],
        returned=hotel.REPEATED_HOUR.replace(fold=number % 2),
        price=Decimal(("100.00", "9.50", "20")[kind]),
        weight=(float("nan"), 0.5, -1.0)[kind],
        cover=Cover(1 + number % 2),
        shelf=("BA"[number % 2], -number),
        is_rare=kind == 1,
        barcode=bytes([0, 255 - number]),
        tag_id=UUID(int=number * 5 % 7),
        opens=time(12 - kind),
        period=timedelta(days=1 - number % 4),
        terminal=IPv4Address(f"192.0.2.{11 - kind}"),
    )


@dataclass
class Library(typed.State):
    books: dict[int, Book] = field(default_factory=dict)
    loans: typed.SortedMap[tuple[str, int], str] = field(default_factory=typed.SortedMap)
    holds: typed.SortedMap[tuple[str, int], str] = field(default_factory=typed.SortedMap)
    fines: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    budgets: dict[Month, int] = field(default_factory=dict)
    months: set[Month] = field(default_factory=set)
    tags: set[str] = field(default_factory=set)
    members: set[str] = field(default_factory=set)
    visits: list[str] = field(default_factory=list)
    answers: list[str] = field(default_factory=list)

    by_reader = typed.Index("books", "reader", "due")
    by_tag = typed.Index("books", "tags")
    by_floor = typed.Index("books", "floors")
    by_branch = typed.Index("books", "copies")
    by_author = typed.Index("books", "authors.name", "price")
    by_editor = typed.Index("books", "editor.name")
    by_month = typed.Index("books", "bought.year", "bought.month")
    by_return = typed.Index("books", "returned")
    by_price = typed.Index("books", "price")
    by_weight = typed.Index("books", "weight")
    by_cover = typed.Index("books", "cover")
    by_shelf = typed.Index("books", "shelf")
    by_rarity = typed.Index("books", "is_rare")
    by_barcode = typed.Index("books", "barcode")
    by_tag_id = typed.Index("books", "tag_id")
    by_opening = typed.Index("books", "opens")
    by_period = typed.Index("books", "period")
    by_terminal = typed.Index("books", "terminal")
    by_desk = typed.Index("loans")
    by_fine = typed.Index("fines")
    by_budget = typed.Index("budgets")


def describe_page(page: typed.Page[Book]) -> tuple[list[int], int, str | None]:
    return [-book.shelf[1] for book in page.items], page.total, page.next


LOOKUPS: dict[str, Callable[[Library], object]] = {
    "two fields": lambda s: s.by_reader.find_keys("ann", stop=TODAY),
    "reversed": lambda s: s.by_reader.find_keys(reverse=True, offset=1, limit=3),
    "list": lambda s: s.by_tag.counts(),
    "set": lambda s: s.by_floor.find_keys(8),
    "dictionary": lambda s: s.by_branch.counts(),
    "through a list": lambda s: s.by_author.find_keys("Zola"),
    "through None": lambda s: s.by_editor.find_keys(),
    "nested": lambda s: s.by_month.counts(2024),
    "datetime": lambda s: s.by_return.find_keys(),
    "decimal": lambda s: s.by_price.find_keys(start=10),
    "float": lambda s: (s.by_weight.find_keys(), s.by_weight.count(start=0)),
    "enum": lambda s: s.by_cover.find_keys(),
    "tuple": lambda s: s.by_shelf.find_keys(prefix=("B",)),
    "bool": lambda s: s.by_rarity.counts(),
    "bytes": lambda s: s.by_barcode.find_keys(prefix=b"\0"),
    "UUID": lambda s: s.by_tag_id.find_keys(),
    "time": lambda s: s.by_opening.find_keys(),
    "timedelta": lambda s: s.by_period.find_keys(),
    "address": lambda s: s.by_terminal.find_keys(),
    "values of a SortedMap": lambda s: s.by_desk.find_keys(),
    "values of a defaultdict": lambda s: (s.by_fine.first(), s.by_fine.last()),
    "SortedMap": lambda s: (s.loans.counts(), s.loans.find_keys("ann", start=1)),
    "set of strings": lambda s: list(s.tags),
    "wrong type": lambda s: s.by_price.count("ten"),
    # Feature level 10 gives wrong answers to the following.
    "prefix over a list": lambda s: s.by_tag.find_keys(prefix="sale-"),
    "scan over a list": lambda s: [key for key, _ in s.by_tag.scan(prefix="sale-")],
    "range over a set": lambda s: s.by_floor.count(start=1, stop=20),
    "page over a set": lambda s: describe_page(s.by_floor.page(start=1, limit=2)),
    "tuple as stop": lambda s: [
        key for key, _ in s.by_reader.scan(prefix=("ann",), stop=("ann", TODAY))
    ],
    "record as key": lambda s: (s.by_budget.find_keys(), s.by_budget.last()),
    "set of records": lambda s: list(s.months),
    "cursor of another prefix": lambda s: describe_page(
        s.by_reader.page(prefix="a", limit=2, after=s.by_reader.page(limit=1).next)
    ),
    "cursor of another SortedMap": lambda s: (
        s.holds.page(limit=2, after=s.loans.page(limit=1).next).items
    ),
    "repeated hour": lambda s: [(str(when), n) for when, n in s.by_return.counts().items()],
}


@dataclass(frozen=True)
class Acquire(typed.Command[Library, list[Month]]):
    numbers: set[int]
    months: frozenset[Month]

    def apply(self, library: Library, at: paxos.Stamp) -> list[Month]:
        for number in self.numbers:
            book = library.books[number] = make_book(number)
            library.loans[book.reader, number] = f"desk {-number % 3}"
            library.holds[book.reader, number] = f"hold {number}"
            library.fines[book.reader] += number
            library.budgets[book.bought] = 100
            library.tags.update(book.tags)
        library.months |= self.months
        return list(self.months)


@dataclass(frozen=True)
class Look(typed.Command[Library, str]):
    lookup: str

    def apply(self, library: Library, at: paxos.Stamp) -> str:
        answer = repr(LOOKUPS[self.lookup](library))
        library.answers.append(f"{self.lookup}: {answer}")
        return answer


@dataclass(frozen=True)
class Browse(typed.Command[Library, tuple[list[int], int, str | None]]):
    """The log has the cursors that the release gave to a client."""

    after: str | None

    def apply(self, library: Library, at: paxos.Stamp) -> tuple[list[int], int, str | None]:
        return describe_page(library.by_reader.page(prefix="a", limit=1, after=self.after))


@dataclass(frozen=True)
class Discount(typed.Command[Library, list[str]]):
    """It changes records that one index finds, and reads its own changes through another."""

    def apply(self, library: Library, at: paxos.Stamp) -> list[str]:
        for book in library.by_tag.find(prefix="sale-"):
            book.price -= 5
        return [str(book.price) for book in library.by_price.find()]


@dataclass(frozen=True)
class WriteOff(typed.Command[Library, list[int]]):
    is_confirmed: bool

    def apply(self, library: Library, at: paxos.Stamp) -> list[int]:
        for key, _ in library.by_reader.scan(prefix=("ann",), stop=("ann", TODAY)):
            del library.books[key]
        if not self.is_confirmed:
            raise paxos.CommandFailed("not confirmed")
        return library.by_reader.find_keys()


@dataclass(frozen=True)
class ToggleMember(typed.Command[Library, str]):
    email: str

    def apply(self, library: Library, at: paxos.Stamp) -> str:
        library.members ^= {self.email}
        return self.email


@dataclass(frozen=True)
class Visit(typed.Command[Library, int]):
    reader: str

    def apply(self, library: Library, at: paxos.Stamp) -> int:
        if self.reader.startswith("banned"):
            raise paxos.CommandFailed(f"{self.reader} may not enter")
        library.visits.append(self.reader)
        return len(library.visits)


@dataclass(frozen=True)
class Dump(typed.Query[Library, dict[str, list[str]]]):
    def answer(self, library: Library) -> dict[str, list[str]]:
        return dump(library)


def dump(library: Library) -> dict[str, list[str]]:
    """Return the stored data. It uses no index or set order, so it is the same at every level."""
    return {
        "books": [
            f"{key}: {vars(book) | {'floors': sorted(book.floors)}}"
            for key, book in library.books.items()
        ],
        "maps": [
            repr(list(each.items()))
            for each in (library.loans, library.holds, library.fines, library.budgets)
        ],
        "sets": [repr(sorted(each)) for each in (library.months, library.tags, library.members)],
        "visits": list(library.visits),
        "answers": list(library.answers),
    }


def machine() -> typed.Machine[Library]:
    commands = Acquire, Look, Browse, Discount, WriteOff, ToggleMember, Visit
    return typed.Machine(Library, *commands, Dump)


MACHINES = {"library": machine}


def connect(client: paxos.Client) -> typed.Client[Library]:
    return typed.Client(client, "library")


def acquisition(number: int) -> Acquire:
    """Return the keyed command of a round. The digest of its key covers a set of records."""
    return Acquire(set(range(3 * number - 3, 3 * number)), frozenset({DECEMBER, JANUARY, MARCH}))


async def run_round(client: paxos.Client, number: int) -> dict[str, str]:
    """Replace some books, submit every lookup, and return the results."""

    async def submit(command: typed.Command[Any, Any], **options: Any) -> str:
        return await hotel.submit(client, command, "library", **options)

    results = {
        "write off": await submit(WriteOff(is_confirmed=True)),
        "acquire": await submit(acquisition(number), key=f"round {number}"),
        "rejected": await submit(WriteOff(is_confirmed=False)),
        "discount": await submit(Discount()),
    }
    *_, cursor = await connect(client).submit(Browse(None))
    results["second page"] = await submit(Browse(cursor))
    return results | {name: await submit(Look(name)) for name in LOOKUPS}


async def take_inventory(client: paxos.Client) -> dict[str, Any]:
    """Read the typed state, the policy and the purged slot, in a form that JSON stores."""
    policy = await read_policy(client, Policy())
    (status,) = (await client.status()).values()
    return {
        "library": await connect(client).read(Dump()),
        "rules": sorted(map(" ".join, policy.rules)),
        "overridden rules": sorted(map(" ".join, policy.overridden)),
        "purged through": status["purge"]["purged_through"],
    }


def list_lineage(archive: Path) -> list[str]:
    """Return the clusters in an archive, oldest first, with their origins."""
    lineages = [each.lineage for each in open_catalog(str(archive))]
    return [f"{each.cluster}: {each.describe_origin()}" for each in lineages]


def open_branch(directory: Path) -> AbstractAsyncContextManager[paxos.Node]:
    """Open the edge below ``directory``, on a free port."""
    upstream = directory / "cluster" / "cluster.toml"
    return paxos.open_edge(
        upstream, directory / "edge", scope=["branch/"], listen="tcp://127.0.0.1:0"
    )
