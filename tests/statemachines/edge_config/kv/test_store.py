"""Ranges, transactions, compaction and events with etcd's semantics."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.support.call_counter import CallCounter
from paxos.core.state_machine import CommandFailed
from statemachines.common.key_index import KeyIndex
from statemachines.common.quota import quota_command
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv import calls, requests, types
from statemachines.edge_config.kv.types import (
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRange,
    KeyValue,
    Put,
    Range,
    SortOrder,
    SortTarget,
    Txn,
)
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.kv_node import ALL, KvNode


def filled(**limits):
    """Return a store with c=1 (revision 2), a=3 (3), d=0 (4) and b=2 (5), and a deleted key."""
    node = KvNode(**limits)
    for key, value in (b"c1", b"a3", b"d0", b"b2", b"bb"):
        node.call("put", Put(bytes([key]) * (1 + (key == value)), bytes([value])))
    node.call("delete", DeleteRange(b"bb"))
    return node


def test_empty_store_starts_at_revision_1_and_writes_get_later_revisions():
    node = KvNode()
    assert node.call("range", Range(b"a", revision=1), serializable=True).revision == 1
    assert node.call("txn", Txn()).revision == 1
    node.restart()
    assert node.command(1, fmt.PUT, "a", b"", fmt.TEXT) == [2]
    node.restart()
    assert [e.kv.key for e in node.call("changes", **ALL, after=1, wait=True).events] == [b"a"]


def test_below_feature_level_7_reads_work_and_writes_ask_for_an_upgrade():
    node = KvNode(feature=6)
    assert node.call("status").revision == 1
    node.command(1, fmt.PUT, "a", b"", fmt.TEXT)
    assert node.keys() == [b"a"]
    node.fails(types.UpgradeNeeded, "put", Put(b"a"))


@pytest.mark.parametrize("limits", [{}, {"scan_max": 1}, {"answer_bytes_max": 70}])
@pytest.mark.parametrize(
    ("options", "keys", "more"),
    [
        ({}, b"abcd", False),
        ({"limit": 3}, b"abc", True),
        ({"limit": 4}, b"abcd", False),
        ({"limit": 1, "count_only": True}, b"", False),
        ({"limit": 2, "sort_order": SortOrder.DESCEND}, b"dc", True),
        ({"limit": 3, "sort_target": SortTarget.CREATE}, b"cad", True),
        ({"sort_target": SortTarget.VALUE, "keys_only": True}, b"dcba", False),
        ({"min_mod_revision": 3, "max_create_revision": 4, "limit": 2}, b"ad", False),
    ],
)
def test_paged_and_transactional_range_reads_return_the_same_result(limits, options, keys, more):
    node = filled(**limits)
    found = node.call("range", Range(**ALL, **options))
    assert (b"".join(kv.key for kv in found.kvs), found.more, found.count) == (keys, more, 4)
    assert all(bool(kv.value) != options.get("keys_only", False) for kv in found.kvs)
    assert node.call("txn", Txn(success=[Range(**ALL, **options)])).results == (found,)


@pytest.mark.parametrize("fails_over", [False, True])
def test_range_compacted_between_pages_restarts_only_after_a_failover(fails_over):
    node = filled(scan_max=2, keep_revisions=1)
    query = node.query

    async def query_then_write_twice(*arguments):
        node.query = query
        answer = await query(*arguments)
        for key in (b"0", b"z"):
            node.apply(calls.write_command(Put(key)))
        if fails_over:
            node.machine.restore(list(node.machine.snapshot()))
        return answer

    node.query = query_then_write_twice
    assert b"".join(node.keys()) == (b"0abcdz" if fails_over else b"abcd")


def test_transaction_writes_are_hidden_only_from_conditions_and_historical_reads():
    node = filled()
    exists = Compare(b"a", result=CompareResult.GREATER)
    steps = [
        Range(b"a"),
        DeleteRange(b"a", b"c", prev_kv=True),
        DeleteRange(b"b", b"d"),
        Put(b"e", b"5"),
        Txn([exists], [Range(**ALL), Range(**ALL, revision=7)]),
    ]
    first, deleted, overlapping, _, nested = node.call("txn", Txn(success=steps)).results
    assert (first.revision, deleted.revision) == (7, 8)
    assert ([kv.value for kv in deleted.prev_kvs], overlapping.deleted) == ([b"3", b"2"], 1)
    assert [[kv.key for kv in each.kvs] for each in nested.results] == [
        [b"d", b"e"],
        [b"a", b"b", b"c", b"d"],
    ]


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (Compare(b"x", b"", CompareTarget.VALUE, CompareResult.NOT_EQUAL, b"1"), False),
        (Compare(b"x", b"y", CompareTarget.MOD, CompareResult.EQUAL, 0), True),
        (Compare(b"a", b"e", CompareTarget.CREATE, CompareResult.LESS, 6), True),
        (Compare(b"a", b"e", CompareTarget.CREATE, CompareResult.LESS, 5), False),
        (Compare(b"a", b"", CompareTarget.VALUE, CompareResult.GREATER, 0), True),
        (Compare(b"a", b"", CompareTarget.LEASE, CompareResult.EQUAL, 0), True),
    ],
)
def test_condition_must_hold_for_every_key_in_its_range(compare, holds):
    assert filled().call("txn", Txn([compare])).succeeded is holds


@pytest.mark.parametrize(
    ("error", "step"),
    [
        (types.KeyMissing, Range(b"")),
        (types.KeyNotFound, Put(b"x", ignore_value=True)),
        (types.LeaseNotFound, Put(b"x", lease=-1)),
        (types.ValueProvided, Put(b"a", b"1", ignore_value=True)),
        (types.LeaseProvided, Put(b"a", lease=1, ignore_lease=True)),
        (types.FutureRevision, Range(b"a", revision=8)),
        (types.DuplicateKey, Txn(failure=[Put(b"new")])),
        (types.DuplicateKey, DeleteRange(b"m", b"\0")),
        (types.TooManyOperations, Txn([Compare(b"a")] * 127)),
        (types.TooManyOperations, Txn([Compare(b"a")] * 2000)),
        (types.RequestTooLarge, Put(b"x", bytes(1536 * 1024 + 1))),
        (types.RequestTooLarge, Put(b"x", bytes(3 * 1024**2))),
        (types.RequestTooLarge, Put(b"x" * 65_537)),
        (types.KvError, Range(b"a", sort_target=5)),
    ],
)
def test_invalid_step_fails_the_transaction_before_its_first_change(error, step):
    filled().fails(error, "txn", Txn(success=[Put(b"new"), step]))


def test_largest_key_and_value_are_accepted():
    node, put = KvNode(), Put(b"/" * 65_536, bytes(1536 * 1024))
    node.call("put", put)
    assert node.call("range", Range(put.key)).kvs == (KeyValue(put.key, put.value, 2, 2, 1),)


def test_nested_put_then_delete_emits_two_etcd_events_and_one_native_change():
    node = filled()
    node.call("txn", Txn(success=[Txn(success=[Put(b"a")]), Txn(success=[DeleteRange(b"a")])]))
    node.restart()
    events = node.call("changes", b"a", b"", 7, wait=False).events
    assert [(e.deleted, e.prev_kv.value) for e in events] == [(False, b"3"), (True, b"3")]
    assert [item[:2] for item in node.ask(1, fmt.CHANGES_SINCE, [""], 7)[1]] == [["a", None]]
    assert node.keys(revision=7) == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("limits", [{"result_bytes_max": 200}, {"steps_max": 12}])
def test_deletion_above_a_limit_is_rejected_and_smaller_ones_succeed(limits):
    node = filled(**limits)
    node.fails(types.ResponseTooLarge, "delete", DeleteRange(**ALL, prev_kv=True))
    assert node.call("delete", DeleteRange(b"a", b"c", prev_kv=True)).deleted == 2


def test_full_store_accepts_only_changes_that_do_not_grow_it():
    node = filled()
    node.apply(quota_command(1, None))
    node.fails(types.QuotaExceeded, "put", Put(b"a", b"longer"))
    node.call("put", Put(b"a", b"4"))
    node.call("txn", Txn(success=[Put(b"x", b"1"), DeleteRange(b"a")]))
    assert node.keys() == [b"b", b"c", b"d", b"x"]


def test_compaction_keeps_the_events_of_its_revision_but_not_the_state_before():
    node = filled()
    assert node.call("compact", 4) == 7
    node.restart()
    node.fails(types.KeyCompacted, "compact", 4)
    node.fails(types.FutureRevision, "compact", 8)
    assert node.fails(types.KeyCompacted, "range", Range(b"a", revision=3)).oldest == 4
    assert node.keys(revision=4) == [b"a", b"c", b"d"]
    assert node.call("changes", **ALL, after=3, wait=False).events[0].kv.mod_revision == 4
    assert node.fails(types.KeyCompacted, "changes", **ALL, after=2, wait=True).oldest == 4


@pytest.mark.parametrize("wait", [False, True])
def test_revision_larger_than_a_response_is_reassembled_from_pages(wait):
    node = filled(answer_bytes_max=100)
    node.call("delete", DeleteRange(**ALL))
    node.answers.clear()
    found = node.call("changes", b"b", b"\0", 7, wait=wait)
    assert (found.through, len(node.answers)) == (8, 3)
    assert [(e.kv, e.deleted, e.prev_kv.value) for e in found.events] == [
        (KeyValue(key, mod_revision=8), True, value)
        for key, value in ((b"b", b"2"), (b"c", b"1"), (b"d", b"0"))
    ]


def test_revision_above_the_history_quota_survives_later_writes_for_a_minute():
    node = KvNode(history_bytes_max=1000)
    for key in (b"a", b"b", b"c", b"d", b"e"):
        node.call("put", Put(key, bytes(1024**2)))
    revision = node.call("delete", DeleteRange(**ALL)).revision
    node.wait(59, step=59)
    node.restart()
    for key in (b"x", b"y"):
        node.call("put", Put(key))
    assert len(node.call("changes", b"a", b"f", revision - 1, wait=True).events) == 5
    node.wait(1)
    node.call("put", Put(b"z"))
    node.fails(types.KeyCompacted, "changes", b"a", b"f", revision - 1, wait=True)
    assert node.machine.quota_usage().history_bytes == 0


@pytest.mark.parametrize(("key", "end"), [(b"/a/", b"/a0"), (b"/a/b", b""), (b"/a", b"/c")])
def test_pending_watch_cost_is_independent_of_its_age(key, end):
    node, query, costs = KvNode(), calls.changes_query(key, end, 1), []
    for _ in range(200):
        node.machine.apply(calls.write_command(Put(b"/x")), node.stamp())
        with CallCounter() as counter:
            assert node.machine.watch(query) is None
        costs.append(counter.calls)
    assert costs[-1] == costs[2]
    node.call("put", Put(b"/a/b"))
    assert len(node.call("changes", key, end, 1, wait=True).events) == 1


@pytest.mark.parametrize("end", [b"", b"c"])
def test_idle_watch_gets_progress_before_its_revision_is_compacted(end):
    node, query = KvNode(keep_revisions=10), calls.changes_query(b"a", end, 1)
    while (answer := node.machine.watch(query)) is None:
        node.call("put", Put(b"x"))
    assert calls.decode_changes(answer) == (types.Changes(6, (), 6), 0)


def test_snapshot_keeps_historical_lease_ids_despite_concurrent_compaction():
    node = KvNode()
    for lease in (7, -7):
        node.call("grant", 10, lease)
        node.call("put", Put(b"a", lease=lease))
    node.call("compact", 3)
    chunks = node.machine.snapshot()
    node.call("revoke", -7)
    node.call("put", Put(b"a"))
    node.call("compact", 5)
    node.machine = EdgeConfig()
    node.machine.restore(chunks)
    (event,) = node.call("changes", b"a", b"", 2, wait=False).events
    assert (event.prev_kv.lease, event.kv.lease) == (7, -7)


def test_restore_from_backup_compacts_history_and_resumes_at_a_higher_revision():
    node = filled()
    node.call("compact", 3)
    node.machine.skip_numbers(1000)
    node.restart()
    assert len(node.keys(revision=1000)) == 4
    assert node.fails(types.KeyCompacted, "changes", **ALL, after=7, wait=True).oldest == 1001
    assert node.call("put", Put(b"a")).revision == node.call("grant", 5)[1] == 1001


@pytest.mark.parametrize("gone", [range(3000), range(100, 2900), range(0, 3000, 97), range(0)])
def test_bulk_removal_updates_the_key_index_but_not_an_earlier_snapshot(gone):
    index = KeyIndex(range(3000))
    capture = index.capture()
    index.remove_all(gone)
    left = [key for key in range(3000) if key not in gone]
    assert (list(index.scan()), len(index)) == (left, len(left))
    assert index.keys_between(50, 2950, 600) == [key for key in left if 50 <= key < 2950][:600]
    assert sum(map(len, capture)) == 3000


NUMBERS = st.sampled_from([0, 1, 2, 3, 4, 7, -1, 2**63 - 1, -(2**63), 2**64 - 1])
TEXTS = st.sampled_from(["", "\0", "a", "b", "z"])
FLAGS = st.booleans()
OPERATIONS = st.recursive(
    st.tuples(st.just(requests.RANGE), TEXTS, TEXTS, *[NUMBERS] * 4, FLAGS, FLAGS, *[NUMBERS] * 4)
    | st.tuples(st.just(requests.PUT), TEXTS, st.binary(max_size=1), NUMBERS, FLAGS, FLAGS, FLAGS)
    | st.tuples(st.just(requests.DELETE), TEXTS, TEXTS, FLAGS)
    | st.lists(NUMBERS | TEXTS, max_size=4),
    lambda inner: st.tuples(
        st.just(requests.TXN),
        st.lists(st.tuples(TEXTS, TEXTS, NUMBERS, NUMBERS, NUMBERS | st.just(b"")), max_size=1),
        *[st.lists(inner, max_size=3)] * 2,
    ),
    max_leaves=6,
)


@pytest.mark.slow
@given(
    st.tuples(st.sampled_from([requests.WRITE, requests.READ]), OPERATIONS)
    | st.tuples(st.just(requests.PAGE), OPERATIONS, FLAGS)
    | st.tuples(st.just(requests.CHANGES), TEXTS, TEXTS, NUMBERS, NUMBERS)
    | st.tuples(st.sampled_from(requests.COMMAND_KINDS), NUMBERS | FLAGS)
    | st.tuples(st.sampled_from(requests.COMMAND_KINDS), NUMBERS, NUMBERS | FLAGS)
)
def test_request_with_extreme_fields_raises_only_command_failed(fields):
    node = KvNode()
    node.apply(calls.write_command(Put(b"a")))
    data, machine = calls.encode(*fields), node.machine
    for run in (machine.command_needs, machine.query_needs, machine.query, machine.watch):
        with suppress(CommandFailed):
            list(run(data) or ())
    with suppress(CommandFailed):
        node.apply(data)
    node.restart()


def test_transaction_at_the_maximum_nesting_depth_succeeds():
    txn = Put(b"a")
    for _ in range(128):
        txn = Txn(success=[txn])
    assert KvNode().call("txn", txn).revision == 2
