"""The schema that feature level 6 writes into logs and snapshots for a typed state machine.

A node refuses to start if it describes its unchanged classes differently from the schema in force.
Never edit ``typed-schema-6.json``: a later release must go on accepting it.
"""

import datetime
import enum
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Literal, NamedTuple, NewType
from uuid import UUID

from paxos import RequiredPermission, typed
from tests.upgrade.old_schemas import with_old_rules

STORED = Path(__file__).with_name("typed-schema-6.json")

Sku = NewType("Sku", str)


class Color(enum.Enum):
    RED = 1
    BLUE = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: float = 0.5


@dataclass(frozen=True)
class Card:
    number: str


@dataclass(frozen=True)
class Cash:
    number: str


@dataclass(frozen=True)
class Values:
    sku: Sku
    raw: bytes
    price: Decimal
    key: UUID
    times: tuple[datetime.datetime, datetime.date, datetime.time, datetime.timedelta]
    payment: Card | Cash
    either: int | str | None
    tags: frozenset[str] = frozenset()
    points: tuple[Point, ...] = ()
    color: Color = Color.BLUE
    access: Access = Access.READ
    mode: Literal["a", 1] = "a"
    is_open: bool | None = typed.field(name="open", default=None)


@dataclass
class State:
    by_sku: dict[Sku, Values] = field(default_factory=dict)
    history: list[Point] = field(default_factory=list)
    count: int = 7

    def due(self):
        return None

    def pass_time(self, at):
        raise AssertionError("no timer is due")


@dataclass(frozen=True)
class Put(typed.Command[State, dict[str, list[int]]], name="Store"):
    values: Values
    also: set[int] = field(default_factory=set)

    def needs(self, state):
        return [RequiredPermission("write", self.values.sku)]

    def apply(self, state, at):
        return {}


def test_golden_schema_is_accepted_and_matches_the_derived_schema():
    machine, stored = typed.Machine(State, Put), STORED.read_bytes().strip()
    with_old_rules(machine).adopt(1, stored)
    assert not machine.disabled()
    raised = stored.replace(b',"commands":', b',"objects":true,"level":12,"commands":')
    for active in (b"", stored):
        assert machine.common_schema(1, [machine.describe()], active, True) == raised
