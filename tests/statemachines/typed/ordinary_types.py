"""Types that applications bring, and a value of each."""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path, PurePosixPath
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NotRequired,
    Required,
    Self,
    TypedDict,
    TypeVar,
)
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import typing_extensions
from pydantic import BaseModel, HttpUrl, SecretStr

T = TypeVar("T")
U = TypeVar("U")


class Color(enum.Enum):
    RED = 1


@dataclass
class Comment:
    text: str
    replies: list[Comment] = field(default_factory=list)


@dataclass(frozen=True)
class Link:
    value: int
    next: Self | None = None


@dataclass(frozen=True)
class Badge:
    holder: Person | None = None


@dataclass
class Person:
    teams: dict[str, Team] = field(default_factory=dict)
    badge: Badge = Badge()


@dataclass
class Team:
    lead: Person | None
    parts: Sequence[Team] = ()


@dataclass(frozen=True)
class Add:
    left: Term
    right: Term = 0


@dataclass(frozen=True)
class Multiply:
    left: Term
    right: Term = 1


@dataclass(frozen=True)
class Negate:
    left: Term
    is_exact: bool


Term = Add | Multiply | Negate | int


class Folder(BaseModel):
    name: str = ""
    entries: list[Folder | File] = []


class File(BaseModel):
    size: int
    parent: Folder | None = None


class Branch(NamedTuple):
    children: tuple[Branch, ...] = ()


@dataclass
class Page(Generic[T]):
    items: list[T]
    cursor: str | None = None


@dataclass
class Ranking(Page[tuple[U, int]], Generic[T, U]):
    owner: T | None = None


@dataclass
class Names(Page[str]):
    pass


@dataclass(frozen=True)
class Tree(Generic[T]):
    value: T
    children: tuple[Tree[T], ...] = ()


class Pair(NamedTuple, Generic[T]):
    first: T
    second: T


class Envelope(BaseModel, Generic[T]):
    body: T


class Outline(BaseModel, Generic[T]):
    title: T
    parts: list[Outline[T]] = []


@dataclass
class Mailbox(Generic[U]):
    last: Envelope[U]


class Box(TypedDict, Generic[T]):
    item: T


class LabeledBox(Box[Decimal], total=False):
    label: str
    color: Required[Color]


class Options(typing_extensions.TypedDict):
    name: typing_extensions.ReadOnly[str]
    retries: Annotated[NotRequired[int], "a comment"]


class Click(TypedDict):
    kind: Literal["click"]
    cause: NotRequired[Click | Scroll]


class Scroll(TypedDict):
    kind: Literal["scroll"]
    cause: NotRequired[Click | Scroll]


class Painted(TypedDict):
    color: Color


class Named(TypedDict):
    color: str


class Thread(TypedDict):
    first: Comment


Json = dict[str, "Json"] | list["Json"] | str | int | float | bool | None
Nested = typing_extensions.TypeAliasType("Nested", "T | tuple[Nested[T], ...]", type_params=(T,))


@dataclass
class Document:
    body: Json = field(default_factory=list)
    parts: tuple[Document, ...] = ()


class Account(BaseModel):
    id: pydantic.UUID4
    site: HttpUrl
    password: SecretStr
    created: pydantic.AwareDatetime
    age: pydantic.PositiveInt = 1
    name: Annotated[str, pydantic.StringConstraints(max_length=9)] = ""
    address: pydantic.IPvAnyAddress | None = None
    extra: dict[str, Any] = {}


NOON = datetime(2030, 3, 30, 12, tzinfo=ZoneInfo("Europe/Berlin"))
JSON = {"z": [1, 1.0, True, None, {"": ["a", 1]}], "a": {}, "\0": []}
ACCOUNT = Account(
    id=UUID(int=1, version=4),
    site=HttpUrl("https://münchen.example/a b"),
    password=SecretStr("hunter2"),
    created=NOON,
    address=IPv6Address("::1"),
)

VALUES: list[tuple[Any, Any]] = [
    (Comment, Comment("a", [Comment("b", [Comment("c")]), Comment("d")])),
    (list[Comment], [Comment("a", [Comment("b")])]),
    (Link, Link(1, Link(2))),
    (frozenset[Link], frozenset({Link(1, Link(2))})),
    (Person, Person({"a": Team(Person(), [Team(None, (Team(None),))])}, Badge(Person()))),
    (Badge, Badge(Person())),
    (Term, Add(Multiply(Negate(Add(1), True)), Multiply(2, 3))),
    (Folder, Folder(entries=[File(size=1, parent=Folder(name="")), Folder()])),
    (Branch, Branch((Branch(), Branch((Branch(),))))),
    (Nested[date], (date(2030, 1, 1), ((), (date(2030, 1, 2),)))),
    (Page[Comment], Page([Comment("a")], "next")),
    (Page[int], Page[int]([1])),
    (Page[Page[Color]] | Comment | None, Page([Page([Color.RED])])),
    (Ranking[bytes, str], Ranking([("a", 1)], owner=b"b")),
    (Names, Names(["a"])),
    (Tree[datetime], Tree(NOON, (Tree(NOON),))),
    (Pair[Decimal], Pair(Decimal("1.0"), Decimal(2))),
    (Envelope[list[int]], Envelope[list[int]](body=[1])),
    (Outline[int], Outline[int](title=1, parts=[Outline[int](title=2)])),
    (Mailbox[int], Mailbox(Envelope[int](body=1))),
    (Box[Link], {"item": Link(1)}),
    (LabeledBox, {"item": Decimal(1), "color": Color.RED}),
    (Options, {"name": "a"}),
    (Options, {"retries": 1, "name": "a"}),
    (Click | Scroll, {"kind": "scroll", "cause": {"kind": "click"}}),
    (list[Painted | Named], [{"color": Color.RED}, {"color": "RED"}]),
    (dict[str, Thread], {"a": {"first": Comment("a")}}),
    (Any, JSON),
    (Any, [NOON, Decimal("1.0"), b"", 2**70]),
    (Any, None),
    (dict[str, Any], JSON),
    (dict[str, Any] | None, {"": ["a", 1]}),
    (dict[int, Any], {1: JSON}),
    (list[Any], [JSON]),
    (dict, JSON),
    (list, [[], JSON]),
    (pydantic.JsonValue, JSON),
    (Json, JSON),
    (Document, Document(JSON, (Document(),))),
    (list[Comment | dict[str, Any]], [Comment("a"), {"text": "a"}]),
    (list[Color | Any], [Color.RED, "RED", None]),
    (list[Sequence[Any]], [[1], (1,), [], ()]),
    (list[Sequence[int]], [[1], (1,)]),
    (Mapping[str, int], {"b": 1, "a": 2}),
    (Account, ACCOUNT),
    (dict[HttpUrl, int], {HttpUrl("https://a.example"): 1}),
    (list[pydantic.AnyUrl | str], [pydantic.AnyUrl("a://b"), "a://b"]),
    (pydantic.PostgresDsn, pydantic.PostgresDsn("postgres://u:p@a:1,b:2/db")),
    (pydantic.EmailStr, "a@example.com"),
    (list[SecretStr | str], [SecretStr("a"), "a"]),
    (pydantic.SecretBytes, pydantic.SecretBytes(b"\xff")),
    (pydantic.NaiveDatetime, datetime(2001, 1, 1, tzinfo=UTC).replace(tzinfo=None)),
    (pydantic.PastDate, date(2001, 1, 1)),
    (list[pydantic.IPvAnyAddress], [IPv4Address("10.0.0.1"), IPv6Address("fe80::1%eth0")]),
    (list[pydantic.IPvAnyNetwork], [IPv4Network("10.0.0.0/8"), IPv6Network("fd00::/8")]),
    (IPv6Interface, IPv6Interface("::ffff:1.2.3.4/100")),
    (list[Path | str], [Path("/a/b"), "/a/b"]),
    (PurePosixPath, PurePosixPath("../a")),
]
