"""Routine work on a typed state machine does not copy its state."""

import contextlib
import gc
import tracemalloc
from dataclasses import dataclass, field

import pytest

from paxos import Stamp, typed
from paxos.core.serving.hooks import read_snapshot

ENTRIES = 50_000


@dataclass
class Plain:
    rows: dict[int, int] = field(default_factory=dict)
    order: list[int] = field(default_factory=list)


@dataclass
class Transactional(typed.State):
    rows: dict[int, int] = field(default_factory=dict)
    order: list[int] = field(default_factory=list)


def bytes_for_first_chunk(machine):
    tracemalloc.start()
    try:
        next(read_snapshot(machine))
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("state", [Plain, Transactional])
def test_first_digest_chunk_uses_memory_independent_of_state_size(state):
    machine, costs = typed.Machine(state), []
    for count in (ENTRIES // 5, ENTRIES):
        machine.state = state(dict.fromkeys(range(count), 1), [1] * count)
        costs.append(bytes_for_first_chunk(machine))
    assert costs[1] < costs[0] + 4 * ENTRIES  # a copy of the list alone takes 8 bytes per entry
    assert list(read_snapshot(machine)) == list(machine.snapshot())


def test_digest_uses_the_snapshot_of_a_subclass():
    class Custom(typed.Machine):
        def snapshot(self):
            return [b"custom"]

    assert list(read_snapshot(Custom(Plain))) == [b"custom"]


@pytest.mark.parametrize("fails", [False, True])
def test_migration_postpones_full_collections_and_restores_the_threshold(fails):
    def migrate(state, at):
        seen.append(gc.get_threshold())
        assert not fails

    machine, seen, before = (
        typed.Machine(Transactional, version=2, migrate=migrate),
        [],
        gc.get_threshold(),
    )
    with pytest.raises(AssertionError) if fails else contextlib.nullcontext():
        machine.migrate(Stamp(1, 0, 0).at_version(2))
    assert seen[0][:2] == before[:2]
    assert seen[0][2] > 10**6 or not before[2]  # an incremental collector has no such threshold
    assert gc.get_threshold() == before
