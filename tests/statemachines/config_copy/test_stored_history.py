"""An edge's snapshot holds only the history that fits its disk, and no result depends on that."""

from __future__ import annotations

from random import Random

import pytest

from paxos.core.state_machine import CommandFailed
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config import client
from statemachines.edge_config import snapshots as store_snapshots
from statemachines.edge_config.client import Delete, Put
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.config_copy.replication import at, follow, items_of

KEYS = [f"{prefix}/{number}" for prefix in "ab" for number in range(6)]


def change(source, copies, rng, count):
    for _ in range(count):
        operations = [
            Delete(key) if rng.random() < 0.3 else Put(key, rng.randbytes(rng.choice((5, 2000))))
            for key in rng.sample(KEYS, rng.randint(1, 3))
        ]
        source.apply(client.transaction_command([], operations), at())
        for copy in copies:
            follow(source, copy)


def restored(chunks, limits):
    copy = ConfigCopy(limits)
    copy.restore(chunks)
    return copy


def events(copy, after):
    response = copy.watch(client.watch_query("a/", after))
    return () if response is None else client.decode_watch(response).events


@pytest.mark.parametrize("seed", range(40))
def test_snapshot_within_a_budget_is_that_of_a_compacted_store(seed, monkeypatch):
    rng = Random(seed)
    limits = EdgeConfigLimits(keep_revisions=rng.choice((5, 20, 1000)))
    source, copy, reference = EdgeConfig(), ConfigCopy(limits), ConfigCopy(limits)
    change(source, (copy, reference), rng, 60)
    budget = rng.choice((0, rng.randrange(40_000)))
    copy.measure_snapshot_budget = lambda: budget
    records, original = [], store_snapshots._iter_records

    def read_while_the_store_changes(*arguments):
        for record in original(*arguments):
            records.append(record)
            yield record
            change(source, (copy,), rng, rng.choice((0, 0, 3)))

    with monkeypatch.context() as patch:
        patch.setattr(store_snapshots, "_iter_records", read_while_the_store_changes)
        chunks = list(copy.snapshot())

    assert records
    assert sum(map(len, chunks)) <= max(budget, reference.copy_bytes) + 500
    store = reference._store
    while store.history_bytes > max(0, budget - reference.copy_bytes):
        store.compact_to(store.oldest + 1)
    assert chunks == list(reference.snapshot())


@pytest.mark.parametrize("seed", range(10))
def test_restart_from_a_cut_snapshot_keeps_the_keys_and_no_watch_skips_a_change(seed):
    rng, limits = Random(seed), EdgeConfigLimits()
    source, copy = EdgeConfig(), ConfigCopy()
    follow(source, copy)
    change(source, (copy,), rng, 60)
    copy.measure_snapshot_budget = lambda: 20_000
    restarted = restored(copy.snapshot(), limits)
    write = client.put_command("a/local", b"1")
    assert restarted.apply(write, at()) == copy.apply(write, at())
    change(source, (copy, restarted), rng, 5)

    assert items_of(restarted, "a/") == items_of(copy, "a/")
    failures = []
    for after in range(copy._store.revision):
        expected = events(copy, after)  # the running edge still has all of its history
        try:
            assert events(restarted, after) == expected
        except CommandFailed as failure:
            failures.append(type(client.decode_failure(failure)))
    assert set(failures) == {client.RevisionCompacted}
    assert len(failures) < copy._store.revision - 5


def test_idle_watch_gets_progress_in_time_to_resume_after_a_restart():
    source, copy = EdgeConfig(), ConfigCopy()
    follow(source, copy)
    copy.measure_snapshot_budget = lambda: 20_000
    copy.snapshot()
    after = 0
    for _ in range(50):
        source.apply(client.put_command("a/busy", bytes(2000)), at())
        follow(source, copy)
        if (response := copy.watch(client.watch_query("g/", after))) is not None:
            after = client.decode_watch(response).revision
    restarted = restored(copy.snapshot(), EdgeConfigLimits())
    assert 0 < restarted._store.oldest <= after
