"""The representations that make a large state cheap do not change what it holds."""

from dataclasses import dataclass, field
from random import Random

import pytest

from benchmarks.support.call_counter import CallCounter
from paxos import Stamp, typed
from statemachines.common.snapshot_records import read_records
from statemachines.edge_config.format import EdgeConfigLimits, find_non_path_keys, is_path
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.requests import delete_command, put_command
from tests.statemachines.stamps import set_level

LIMITS = EdgeConfigLimits(keep_revisions=20)


def stamp(feature=8):
    at = Stamp(1, 0, 5, 5)
    set_level(at, feature)
    return at


def random_writes(rng, count):
    for _ in range(count):
        key = f"{rng.choice(('k', 'lock/@'))}/{rng.randrange(1500)}"
        size = 1025 if rng.random() < 0.003 else rng.choice((0, 100, 1024))
        yield delete_command(key) if rng.random() < 0.2 else put_command(key, rng.randbytes(size))


@pytest.mark.parametrize("feature", [7, 8])
def test_snapshot_streamed_during_writes_restores_and_replays_to_the_same_state(feature):
    rng, at = Random(feature), stamp(feature)
    store, restored = EdgeConfig(LIMITS), EdgeConfig(LIMITS)
    store.apply_all(list(random_writes(rng, 6000)), at)
    expected, chunks, later, results = list(store.snapshot()), [], [], []
    for chunk in store.snapshot():
        chunks.append(chunk)
        later += random_writes(rng, 200)
        results += store.apply_all(later[-200:], at)
    assert chunks == expected
    assert any(record[0] == "batch" for record in read_records(chunks)) == (feature == 8)
    restored.restore(chunks)
    assert restored.apply_all(later, at) == results
    assert list(restored.snapshot()) == list(store.snapshot())
    assert restored.quota_usage() == store.quota_usage()


@pytest.mark.parametrize("odd", ["", "/a", "a/", "a//b", "a\n", "é" * 512, "é" * 513, "a/b"])
def test_bulk_path_validation_matches_single_key_validation(odd):
    for keys in ([odd], ["x", odd], [odd, "x"], ["x", odd, "y"]):
        assert find_non_path_keys(keys) == [key for key in keys if not is_path(key)]


@dataclass(frozen=True)
class Row:
    note: str


@dataclass(frozen=True)
class WiderRow:
    note: str
    count: int = 7


@dataclass
class Old(typed.State):
    rows: dict[int, Row] = field(default_factory=dict)
    order: list[Row] = field(default_factory=list)
    by_row: dict[Row, int] = field(default_factory=dict)
    total: int = 0


@dataclass
class New(typed.State):
    added: str = "x"
    rows: dict[int, WiderRow] = field(default_factory=dict)
    order: list[WiderRow] = field(default_factory=list)
    by_row: dict[WiderRow, int] = field(default_factory=dict)
    total: int = 0


def calls_to_switch(count):
    machine = typed.Machine(New, version=2, previous=typed.Machine(Old))
    machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True))
    rows = {number: Row("n" * 200) for number in range(count)}
    machine.state = Old(rows, [Row("a")], {Row("b"): 1}, 3)
    before = list(machine.snapshot())
    with CallCounter(__file__) as rehearsal:
        rehearsed = list(machine.rehearse(2, stamp()))
    assert list(machine.snapshot()) == before
    with CallCounter(__file__) as switch:
        machine.migrate(stamp().at_version(2))
    wider = dict.fromkeys(rows, WiderRow("n" * 200))
    assert machine.state == New("x", wider, [WiderRow("a")], {WiderRow("b"): 1}, 3)
    assert b"".join(rehearsed) == b"".join(machine.snapshot())[: 256 * 1024]
    return rehearsal.python + switch.python


def test_version_switch_without_a_migration_does_not_read_the_whole_state():
    assert calls_to_switch(2_000) >= calls_to_switch(20_000)


@dataclass
class Numbers(typed.State):
    values: dict[str, int] = field(default_factory=dict)
    blobs: list[bytes] = field(default_factory=list)


@dataclass
class NumbersOrRows(typed.State):
    values: dict[str, int | Row] = field(default_factory=dict)
    blobs: list[bytes | Row] = field(default_factory=list)


def test_migration_preserves_values_when_a_union_type_gains_a_dataclass():
    machine = typed.Machine(NumbersOrRows, version=2, previous=typed.Machine(Numbers))
    machine.adopt(1, machine.common_schema(1, [machine.describe()], b"", True))
    values = {"a": 1}, [b"\xc4\x01x"]  # these bytes are also the encoding of b"x"
    machine.state = Numbers(*values)
    rehearsed = list(machine.rehearse(2, stamp()))
    assert machine.state == Numbers(*values)
    machine.migrate(stamp().at_version(2))
    assert machine.state == NumbersOrRows(*values)
    machine.restore(rehearsed)
    assert machine.state == NumbersOrRows(*values)
