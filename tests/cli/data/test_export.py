"""An export has every value exactly, and either appears whole or not at all."""

import errno
import signal
import sqlite3
import tempfile
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import closing
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Flag, IntEnum, StrEnum
from functools import cache, partial
from ipaddress import IPv6Address
from pathlib import Path
from typing import Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jepsen_like.harness.typed_strategies import value_strategy
from paxos import typed
from paxos.cli.data.export import export_fields
from paxos.cli.data.shapes import shape_of
from paxos.cli.data.state_fields import read_fields
from paxos.cli.exits import CommandError
from statemachines.typed.interface import call_with_stack, resolve
from tests.cli.data.export_reader import exact, read_cell
from tests.statemachines.typed import ordinary_types as types

Right = Flag("Right", "READ WRITE")
Size = IntEnum("Size", "SMALL LARGE")
Tone = StrEnum("Tone", "DARK LIGHT")

BERLIN = ZoneInfo("Europe/Berlin")
ZONES = [None, UTC, BERLIN, timezone(timedelta(hours=-3.5)), timezone(timedelta(hours=1), "Home")]
INTEGERS = st.integers() | st.sampled_from([2**53 + 1, 2**63 - 1, 2**63, -(2**63) - 1, 10**40])
TEXTS = st.text() | st.sampled_from(["007", "1e3", "null", "a\0b", "\\\ud800", "$type", "'); --"])
SCALARS = {
    bool: st.booleans(),
    int: INTEGERS,
    float: st.floats() | st.sampled_from([-0.0, float("inf"), float("nan")]) | INTEGERS,
    str: TEXTS,
    bytes: st.binary(),
    Decimal: st.decimals(allow_nan=False)
    | st.sampled_from([Decimal("NaN"), Decimal("1.50"), Decimal(f"0.{'3' * 50}")]),
    UUID: st.uuids(),
    date: st.dates(),
    time: st.times(timezones=st.sampled_from([None, UTC])),
    datetime: st.datetimes(timezones=st.sampled_from(ZONES))
    | st.just(datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1)),
    timedelta: st.timedeltas(),
}
ANY = st.recursive(
    st.one_of(st.none(), *SCALARS.values()),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=6,
)
STRATEGIES = {
    **SCALARS,
    Any: ANY,
    Right: st.integers(0, 3).map(Right),
    int | None: st.none() | INTEGERS,
    Decimal | str | int: SCALARS[Decimal] | TEXTS | INTEGERS,
    dict[str, int]: st.dictionaries(TEXTS, INTEGERS),
}
OTHERS = [
    *(Size, Tone, Literal["a", "b"], Literal[1, "1"], tuple[UUID, int], set[date], deque[bytes]),
    *(Counter[str], OrderedDict[int, Decimal], defaultdict[str, list[int]]),
    typed.SortedMap[tuple[int, str], bool],
]


def machine_with(**fields):
    """Return a machine whose fields have these annotations and values."""
    declared = [(n, kind, field(default_factory=type(v))) for n, (kind, v) in fields.items()]
    state = make_dataclass("Data", declared, bases=(typed.State,))
    machine = typed.Machine(state, check_determinism=False)
    machine.state = state(**{name: value for name, (_, value) in fields.items()})
    return machine


def export(machine, path, progress=lambda *_: None):
    return read_fields(machine, partial(export_fields, path, {"through": 7}, progress))


def select(path, query):
    with closing(sqlite3.connect(path)) as database:
        database.row_factory = sqlite3.Row
        return [dict(row) for row in database.execute(query)]


@cache
def table_classes(kind, spelling):
    """Return a record and a state class. New ones for each example would take most of the time.

    The spelling is part of the cache's key, because ``int | str`` equals ``str | int``.
    """
    record = make_dataclass("Row", [("x", kind)])
    rows = ("rows", dict[int, record], field(default_factory=dict))
    return record, make_dataclass("Data", [rows], bases=(typed.State,))


def check_round_trip(annotation, values):
    """Export the values in a column of their own, and inside JSON."""
    for kind, column in ((annotation, values), (list[annotation], [values])):
        record, state = table_classes(kind, repr(kind))
        machine = typed.Machine(state, check_determinism=False)
        machine.state = state(dict(enumerate(map(record, column))))
        with tempfile.TemporaryDirectory() as directory:
            export(machine, path := Path(directory, "db"))
            rows = select(path, "SELECT * FROM rows")
        stored = {key: exact(each.x) for key, each in machine.state.rows.items()}
        assert {row["key"]: read_cell(kind, row, "x") for row in rows} == stored


def short(value):
    return str(value)[-40:]


@pytest.mark.parametrize(("annotation", "value"), types.VALUES, ids=short)
def test_value_of_an_ordinary_type_is_read_back(annotation, value):
    check_round_trip(resolve(annotation, types.__name__, {}), [value])


@pytest.mark.slow
@pytest.mark.parametrize("annotation", [*OTHERS, *dict(types.VALUES)], ids=short)
@settings(max_examples=10)
@given(data=st.data())
def test_generated_structure_is_read_back(annotation, data):
    annotation = resolve(annotation, types.__name__, {})
    check_round_trip(annotation, [data.draw(value_strategy(annotation))])


@pytest.mark.slow
@pytest.mark.parametrize("annotation", STRATEGIES, ids=short)
@given(data=st.data())
def test_generated_scalars_are_read_back(annotation, data):
    check_round_trip(annotation, data.draw(st.lists(STRATEGIES[annotation], max_size=5)))


def test_longest_and_deepest_values_are_read_back():
    check_round_trip(int, [1, 10**5000])
    deep = []
    for _ in range(440):
        deep = [deep]
    call_with_stack(check_round_trip, Any, [deep])


@pytest.mark.parametrize(
    "annotation",
    [
        *(*SCALARS, Right, Size, Tone, Path, IPv6Address, int | str | None, UUID | date),
        *(tuple[str, UUID], tuple[int, ...], frozenset[int], types.Pair[Decimal], types.Term),
    ],
    ids=short,
)
@settings(max_examples=20)
@given(data=st.data())
def test_key_is_found_by_the_text_that_is_shown(annotation, data):
    key, shape = data.draw(value_strategy(annotation)), shape_of(annotation)
    assert key in shape.parse_key(shape.to_text(key))


def test_names_that_sql_confuses_or_reserves_stay_apart(tmp_path):
    record = make_dataclass(
        "Row", [(n, int) for n in ("key", "id", "ID", "id_", "select", "größe")]
    )
    machine = machine_with(
        order=(dict[str, record], {"007": record(1, 2, 3, 4, 5, 6)}),
        Order=(list[str], ["a"]),
        sqlite_master=(dict[int, record], {}),
        _state=(set[int], {4}),
        group=(int, 9),
    )
    sizes = export(machine, path := tmp_path / "file:a?b #.db")
    assert sizes == {"order": 1, "Order_": 1, "_sqlite_master": 0, "_state": 1, "_state_": 1}
    assert select(path, 'SELECT * FROM "order"') == [
        {"key_": "007", "key": 1, "id": 2, "ID__": 3, "id_": 4, "select": 5, "größe": 6}
    ]
    assert select(path, "SELECT * FROM Order_, _state_, _export") == [
        {"key": 0, "value": "a", "group": 9, "through": 7}
    ]


def test_file_is_private_masks_secrets_and_has_times_that_sqlite_reads(tmp_path):
    export(machine_with(users=(list[types.Account], [types.ACCOUNT])), path := tmp_path / "db")
    assert select(path, "SELECT datetime(created) AS utc, created_zone FROM users") == [
        {"utc": "2030-03-30 11:00:00", "created_zone": "Europe/Berlin"}
    ]
    assert b"hunter2" not in path.read_bytes()
    assert (path.stat().st_mode & 0o777, list(tmp_path.iterdir())) == (0o600, [path])


@pytest.mark.parametrize("kind", [dict, typed.SortedMap])
def test_export_keeps_few_records_in_memory(kind, tmp_path):
    alive, counts = weakref.WeakValueDictionary(), []

    @dataclass(frozen=True)
    class Row:
        number: int

        def __post_init__(self):
            alive[self.number] = self

    machine = machine_with(rows=(kind[int, Row], kind((n, Row(n)) for n in range(3_000))))
    export(machine, tmp_path / "db", lambda *_: counts.append(len(alive)))
    assert 0 < max(counts) < 300


@pytest.fixture
def numbers():
    return machine_with(numbers=(list[int], list(range(3_000))))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_leaves_no_file(numbers, tmp_path, number):
    default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
    previous = signal.signal(number, default)
    try:
        with pytest.raises((KeyboardInterrupt, SystemExit)):
            export(numbers, tmp_path / "db", lambda *_: signal.raise_signal(number))
    finally:
        assert signal.signal(number, previous) == default
    assert list(tmp_path.iterdir()) == []


def test_full_disk_leaves_no_file(numbers, tmp_path, monkeypatch):
    def connect(path, real=sqlite3.connect):
        return real(path).execute("PRAGMA max_page_count = 3").connection

    monkeypatch.setattr(sqlite3, "connect", connect)
    with pytest.raises(CommandError, match="disk is full"):
        export(numbers, tmp_path / "db")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("has_links", [True, False])
def test_file_that_appears_meanwhile_is_kept(numbers, tmp_path, monkeypatch, has_links):
    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    if not has_links:
        monkeypatch.setattr(Path, "hardlink_to", refuse)
    with pytest.raises(CommandError, match="never overwrites"):
        export(numbers, tmp_path / "db", lambda *_: (tmp_path / "db").write_text("mine"))
    assert [each.read_text() for each in tmp_path.iterdir()] == ["mine"]
    export(numbers, tmp_path / "other")
    assert len(select(tmp_path / "other", "SELECT * FROM numbers")) == 3_000
