"""A state with indexes and sorted maps, and examples of its content."""

from collections import defaultdict
from dataclasses import dataclass, field
from datetime import date, datetime

from paxos import typed
from tests.statemachines.typed.store.test_objects import Replica
from tests.upgrade.old_schemas import at_level

TODAY, PAST = date(2027, 1, 1), date(2020, 1, 1)


@dataclass(frozen=True, order=True)
class Period:
    year: int
    month: int


DECEMBER, JANUARY = Period(2026, 12), Period(2027, 1)


@dataclass
class Row:
    owner: str = "ann"
    expires: date | None = None
    tags: list[str] = field(default_factory=list)
    seen: datetime | None = None
    notes: tuple[list[str], int] = field(default_factory=lambda: ([], 0))


@dataclass
class Db(typed.State):
    rows: dict[int, Row] = field(default_factory=dict)
    groups: defaultdict[int, list[int]] = field(default_factory=lambda: defaultdict(list))
    books: dict[Period, Row] = field(default_factory=dict)
    periods: set[Period] = field(default_factory=set)
    sales: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)
    refunds: typed.SortedMap[str, int] = field(default_factory=typed.SortedMap)
    visits: typed.SortedMap[tuple[datetime, int], int] = field(default_factory=typed.SortedMap)
    by_owner = typed.Index("rows", "owner", "expires")
    by_tag = typed.Index("rows", "tags")
    by_seen = typed.Index("rows", "seen")
    books_by_owner = typed.Index("books", "owner")


def replica_with(level=12, **fields):
    replica = Replica(Db)
    at_level(replica.machine, level)
    replica.machine.state = Db(**fields)
    return replica


def example(level):
    amounts = {"a1": 1, "a2": 2, "b1": 3, "b2": 4}
    return replica_with(
        level,
        rows={1: Row(tags=["sale/b", "sale/a", "sale/d"]), 2: Row("ann", PAST, ["sale/c"])},
        books={DECEMBER: Row(), JANUARY: Row()},
        periods={DECEMBER, JANUARY},
        sales=typed.SortedMap(amounts),
        refunds=typed.SortedMap(amounts),
    )


def cursor_of(replica, page):
    return replica.read(lambda db: page(db).next).strip("'")
