"""The store's request formats 1, 2 and 3: which keys and fields each accepts and returns."""

from __future__ import annotations

import pytest
from msgpack import packb, unpackb

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config import format as form
from statemachines.edge_config.kv import calls
from statemachines.edge_config.kv.types import DeleteRange, Put, Txn
from tests.statemachines.kv_node import ALL, KvNode

PATHS = ["a", "a b", "a/b", "b", "b" * 1024, "c"]
OTHERS = ["\0", "/a", "a\n", "a\nb", "a/", "a\x7f", "b" * 1025, "b" * 1026, "\U0010ffff" * 300]


def mixed(**limits):
    node = KvNode(**limits)
    for key in PATHS + OTHERS:
        node.command(2, form.PUT, key, b"1", form.TEXT)
    node.restart()
    return node


@pytest.mark.parametrize("scan_max", [1, 2, 3, 100])
@pytest.mark.parametrize(("number", "keys"), [(1, PATHS), (2, sorted(PATHS + OTHERS))])
def test_listing_in_format_1_has_only_paths_and_resumes_at_valid_bounds(number, keys, scan_max):
    node, found, start = mixed(scan_max=scan_max), [], ""
    while start is not None:
        _, names, start = node.enqueue(number, form.NAMES, "", start, 100, None)
        found += [name[0] for name in names]
    assert found == keys


def test_format_1_encoded_in_two_bytes_selects_format_2_for_queries_only():
    node = mixed()
    query, command = (
        b"%c\xcc\x01%s" % (data[0], data[2:])
        for data in (packb((1, form.GET, "/a", None)), packb((1, form.DELETE, "/a")))
    )
    assert unpackb(node.machine.query(query))[2][0] == "/a"
    with pytest.raises(CommandFailed, match="bad key"):
        node.apply(command)


def test_format_1_cannot_overwrite_a_key_that_it_hides():
    node, command = mixed(), packb((1, form.PUT, "/a", b"", form.TEXT))
    assert "bad key" in str(node.machine.apply_all([command], node.stamp())[0])
    with pytest.raises(CommandFailed, match="bad key"):
        node.apply(command)


def test_format_1_watch_skips_hidden_changes_and_still_gets_progress():
    node, query = KvNode(keep_revisions=10), packb((1, form.WATCH, "", False, 0))
    while (answer := node.machine.watch(query)) is None:
        node.call("put", Put(b"/a"))
    assert unpackb(answer) == [1, 5, []]


def test_only_format_3_has_the_lease_in_its_items():
    node = KvNode()
    node.call("grant", 5, 9)
    node.call("txn", Txn(success=[Put(b"a", lease=9), Put(b"/a", lease=9)]))
    for number, rest in ((1, []), (2, []), (3, [9])):
        items = [
            node.enqueue(number, form.GET, "a", None)[1],
            node.enqueue(number, form.RANGE, "a", "", None, 1, None, False)[1][0],
            node.enqueue(number, form.HISTORY, "a", 0, 1)[1][0],
            node.enqueue(number, form.SINCE, ["a"], 0)[1][0],
        ]
        assert [item[7:] for item in items] == [rest] * 4
    assert len(node.command(1, form.TRANSACTION, [], [(form.GET, "a")], [])[2][0]) == 7
    assert len(node.command(1, form.COMPARE_AND_SET, "a", form.VERSION, 0, b"", form.TEXT)[2]) == 7
    assert [node.enqueue(number, form.LEASE, 9)[2] for number in (1, 2)] == [["a"], ["/a", "a"]]


def test_large_revision_is_compacted_for_an_old_edge_and_paged_for_a_new_one():
    node = KvNode()
    for part in range(11):
        puts = [Put(b"%d/%d" % (part, number)) for number in range(100)]
        node.machine.apply(calls.write_command(Txn(success=puts)), node.stamp())
    revision = node.call("delete", DeleteRange(**ALL)).revision
    assert node.enqueue(1, form.SINCE, [""], revision - 2)[0] == revision - 1
    with pytest.raises(CommandFailed, match=f"compacted: .* oldest kept revision is {revision}"):
        node.enqueue(1, form.SINCE, [""], revision - 1)
    watched = node.machine.watch(packb((1, form.WATCH, "", False, revision - 1)))
    assert len(unpackb(watched)[2]) == 1100
    for number in (2, 3):
        through, items, skip = node.enqueue(number, form.SINCE, [""], revision - 1)
        last, rest = node.enqueue(number, form.SINCE, [""], through, skip)
        assert (through, last) == (revision - 1, revision)
        assert len({item[0] for item in items + rest}) == len(items + rest) == 1100


def test_format_1_transaction_reads_a_value_above_its_own_limit():
    node, value = KvNode(), bytes(1536 * 1024)
    node.call("put", Put(b"a", value))
    assert node.command(1, form.TRANSACTION, [], [(form.GET, "a")], [])[2][0][1] == value
