"""A state that is copied and sorted in steps equals one that is copied and sorted at once."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from random import Random
from uuid import UUID

import pytest

from paxos import typed
from statemachines.typed.store import table
from statemachines.typed.values import stepwise

EACH_COUNT = pytest.mark.parametrize("count", [0, 6, 7, 8, 9, 50])


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(stepwise, "SINGLE_STEP_ITEMS_MAX", 6)
    monkeypatch.setattr(stepwise, "_ITEMS_PER_STEP", 4)
    monkeypatch.setattr(stepwise, "RUN_ITEMS", 6)
    monkeypatch.setattr(stepwise, "_SAMPLE_DISTANCE", 2)


@dataclass(frozen=True)
class Row:
    number: int


@dataclass
class Tables(typed.State):
    rows: dict[int, Row] = field(default_factory=dict)
    numbers: dict[UUID, int] = field(default_factory=dict)
    ordered: typed.SortedMap[int, Row] = field(default_factory=typed.SortedMap)
    counts: Counter[int] = field(default_factory=Counter)
    groups: defaultdict[int, list[int]] = field(default_factory=lambda: defaultdict(list))


def make_state(count):
    state = Tables()
    for number in Random(count).sample(range(count), count):
        state.rows[number] = state.ordered[number] = Row(number)
        state.numbers[UUID(int=number)] = state.counts[number] = number
        state.groups[number].append(number)
    return state


def make_store(count):
    machine = typed.Machine(Tables)
    machine.state = make_state(count)
    return machine._store


def tables_of(state):
    return state.rows, state.numbers, state.ordered, state.counts, state.groups


def list_items(state):
    return [list(each.items()) for each in tables_of(state)]


def delete_first_items(state):
    for each in tables_of(state):
        for key in list(each)[:2]:
            del each[key]


def test_large_dictionary_is_split_into_bounded_parts():
    assert [len(part) for part in stepwise.split(dict.fromkeys(range(10)))] == [4, 4, 2]


@EACH_COUNT
def test_copy_has_the_items_of_its_capture_in_their_order(count):
    store = make_store(count)
    build = store.capture()
    store.write(delete_first_items)
    copy = build()
    assert copy.read(list_items) == list_items(make_state(count))
    # Compiled code must not see a stored form, which it would take for the record.
    hidden = copy.read(lambda state: [v is table._PLACEHOLDER for v in dict.values(state.rows)])
    assert hidden == [True] * count


@EACH_COUNT
def test_snapshot_has_the_bytes_of_the_state_at_its_capture(count):
    store = make_store(count)
    expected = list(store.snapshot(in_place=True))
    chunks = store.snapshot()
    store.write(delete_first_items)
    assert list(chunks) == expected


@EACH_COUNT
def test_rollback_of_a_deletion_restores_the_order(count):
    store = make_store(count)
    store.dry_run(delete_first_items)
    assert store.read(list_items) == list_items(make_state(count))
