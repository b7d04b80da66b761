"""Watches and paged reads whose revision is compacted while they run."""

from __future__ import annotations

import random

import pytest

from paxos.core.state_machine import CommandFailed
from paxos.upgrade import levels
from statemachines.common import reader_history
from statemachines.common.reader_history import PIN_PERIOD_US, RETENTION_FACTOR
from statemachines.edge_config import client, deletions
from statemachines.edge_config.kv import calls, requests
from statemachines.edge_config.kv.types import DeleteRange, LargeEvent, Put, Range, Txn
from tests.statemachines.kv_node import KvNode

QUOTA = 5000


def write(node, *operations):
    for operation in operations:
        node.machine.apply(calls.write_command(operation), node.stamp())


def burst(node, count=20):
    write(node, *[Put(b"big", bytes(1000))] * count)


def started(**options):
    """Return a store at revision 2."""
    node = KvNode(history_bytes_max=QUOTA, **options)
    write(node, Put(b"idle/a"))
    return node


def events(node, prefix, after=2):
    answer = node.machine.watch(client.watch_query(prefix, after))
    return [] if answer is None else [each.key for each in client.decode_watch(answer, 0).events]


def assert_compacted(node, prefix):
    with pytest.raises(CommandFailed, match=r"compacted.*oldest kept revision"):
        events(node, prefix)


def test_watch_lagging_past_the_history_quota_causes_no_loss_or_divergence():
    watched, other = started(), started()
    assert events(watched, "big") == []
    burst(watched)
    burst(other)
    assert events(watched, "big") == ["big"] * 20
    assert_compacted(other, "big")
    assert list(watched.machine.snapshot()) == list(other.machine.snapshot())


def test_only_the_reader_that_exceeds_the_retention_limit_is_canceled():
    node = started()
    assert events(node, "big") == events(node, "small") == []
    write(node, Put(b"small"), Put(b"small"))
    burst(node, 200)
    assert node.machine._store.readers.size <= RETENTION_FACTOR * QUOTA
    assert_compacted(node, "big")
    assert events(node, "small") == ["small"] * 2


def test_history_is_kept_while_it_is_read_and_freed_afterward():
    node = started()
    events(node, "big")
    burst(node)
    for is_read in (True, True, True, False, False):
        node.time += PIN_PERIOD_US
        write(node, Put(b"other"))
        assert not is_read or len(events(node, "big")) == 20
    assert not node.machine._store.readers.log
    assert_compacted(node, "big")


def test_number_of_ranges_that_pin_history_is_limited(monkeypatch):
    monkeypatch.setattr(reader_history, "PINS_MAX", 2)
    node = started()
    for prefix in ("big", "x", "y"):
        events(node, prefix)
    burst(node)
    assert_compacted(node, "big")


def test_watch_of_an_untouched_range_resumes_at_a_restarted_replica():
    node = started()
    write(node, Put(b"gone/a"), DeleteRange(b"gone/a"))
    burst(node)
    node.machine.restore(list(node.machine.snapshot()))
    write(node, Put(b"idle/a"))
    assert events(node, "idle/") == ["idle/a"]
    assert_compacted(node, "gone/")


def test_explicit_compaction_discards_history_pinned_by_readers():
    node = started()
    events(node, "big")
    burst(node)
    node.apply(client.compact_command(10))
    assert_compacted(node, "big")
    assert_compacted(node, "idle/")


def test_snapshot_omits_deletion_records_below_their_feature_level():
    node = started(feature=levels.COMPACTED_DELETIONS - 1)
    burst(node)
    assert deletions.DELETION_RECORD_TAG.encode() not in b"".join(node.machine.snapshot())


def test_changes_query_in_brief_mode_omits_only_large_values():
    node = started()
    write(node, Put(b"a", bytes(20_000)), Put(b"b", b"small"))
    large, small = node.call("changes", b"a", b"c", 2, wait=True, brief=True).events
    assert (type(large), large.kv.key, small.kv.value) == (LargeEvent, b"a", b"small")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_reads_match_an_uncompacted_store_or_fail_as_compacted(seed, monkeypatch):
    monkeypatch.setattr(deletions, "DELETIONS_MAX", 5)
    rng, served = random.Random(seed), 0
    node, whole = KvNode(keep_revisions=2, history_bytes_max=900), KvNode()
    keys = [f"{path}/{name}".encode() for path in "abcd" for name in ("1", "2", "/3")]
    for step in range(300):
        operations = [
            rng.choice([Put(key, b"%d" % step), Put(key), DeleteRange(key)])
            for key in rng.sample(keys, rng.choice([1, 1, 3]))
        ]
        node.time = whole.time = step * PIN_PERIOD_US // 20
        for each in (node, whole):
            write(each, Txn(success=operations))
        if rng.random() < 0.02:
            node.machine.restore(list(node.machine.snapshot()))
        store, path = node.machine._store, rng.choice("abcd")
        at = max(1, store.revision - rng.choice([1, 4, 8, 30]))
        span = rng.choice([(f"{path}/".encode(), f"{path}0".encode()), (rng.choice(keys), b"")])
        for query in (
            calls.changes_query(*span, at),
            calls.encode(requests.PAGE, calls.to_range_op(Range(*span, revision=at)), True),
            client.range_query(f"{path}/", revision=at),
            client.changes_since_query([f"{path}/", "d/1"], at),
        ):
            try:
                answer = node.machine.query(query)
            except CommandFailed as failure:
                answer = str(failure)
            if isinstance(answer, str):
                assert answer.startswith("compacted")
                assert at < store.oldest
            else:
                assert answer == whole.machine.query(query)
                served += at < store.oldest
    assert served > 100


@pytest.mark.parametrize("is_empty", [False, True])
def test_purge_erases_deleted_keys_and_old_values_from_the_snapshot(is_empty):
    node = KvNode() if is_empty else started()
    if not is_empty:
        write(node, Put(b"secret", b"secret"), DeleteRange(b"secret"), Put(b"idle/a", b"secret"))
        burst(node)
        write(node, Put(b"idle/a", b"new"))
    node.machine._paxos_purge()
    chunks = list(node.machine.snapshot())
    assert b"secret" not in b"".join(chunks)
    node.machine.restore(chunks)
    assert list(node.machine.snapshot()) == chunks
