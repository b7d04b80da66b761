"""The store's request formats 1, 2 and 3: which keys and fields each accepts and returns."""

from __future__ import annotations

import pytest
from msgpack import packb, unpackb

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv import calls
from statemachines.edge_config.kv.types import DeleteRange, Put, Txn
from tests.statemachines.kv_node import ALL, KvNode

PATHS = ["a", "a b", "a/b", "b", "b" * 1024, "c"]
OTHERS = ["\0", "/a", "a\n", "a\nb", "a/", "a\x7f", "b" * 1025, "b" * 1026, "\U0010ffff" * 300]


def mixed(**limits):
    node = KvNode(**limits)
    for key in PATHS + OTHERS:
        node.command(2, fmt.PUT, key, b"1", fmt.TEXT)
    node.restart()
    return node


@pytest.mark.parametrize("scan_max", [1, 2, 3, 100])
@pytest.mark.parametrize(("number", "keys"), [(1, PATHS), (2, sorted(PATHS + OTHERS))])
def test_format_1_listing_returns_only_path_keys_and_paginates_correctly(number, keys, scan_max):
    node, found, start = mixed(scan_max=scan_max), [], ""
    while start is not None:
        _, names, start = node.ask(number, fmt.LIST_KEYS, "", start, 100, None)
        found += [name[0] for name in names]
    assert found == keys


def test_two_byte_format_1_tag_selects_format_2_only_for_queries():
    node = mixed()
    query, command = (
        b"%c\xcc\x01%s" % (data[0], data[2:])
        for data in (packb((1, fmt.GET, "/a", None)), packb((1, fmt.DELETE, "/a")))
    )
    assert unpackb(node.machine.query(query))[2][0] == "/a"
    with pytest.raises(CommandFailed, match="bad key"):
        node.apply(command)


def test_format_1_client_cannot_overwrite_a_key_hidden_from_it():
    node, command = mixed(), packb((1, fmt.PUT, "/a", b"", fmt.TEXT))
    assert "bad key" in str(node.machine.apply_all([command], node.stamp())[0])
    with pytest.raises(CommandFailed, match="bad key"):
        node.apply(command)


def test_format_1_watch_skips_hidden_changes_and_still_gets_progress():
    node, query = KvNode(keep_revisions=10), packb((1, fmt.WATCH, "", False, 0))
    while (answer := node.machine.watch(query)) is None:
        node.call("put", Put(b"/a"))
    assert unpackb(answer) == [1, 5, []]


def test_only_format_3_has_the_lease_in_its_items():
    node = KvNode()
    node.call("grant", 5, 9)
    node.call("txn", Txn(success=[Put(b"a", lease=9), Put(b"/a", lease=9)]))
    for number, rest in ((1, []), (2, []), (3, [9])):
        items = [
            node.ask(number, fmt.GET, "a", None)[1],
            node.ask(number, fmt.RANGE, "a", "", None, 1, None, False)[1][0],
            node.ask(number, fmt.HISTORY, "a", 0, 1)[1][0],
            node.ask(number, fmt.CHANGES_SINCE, ["a"], 0)[1][0],
        ]
        assert [item[7:] for item in items] == [rest] * 4
    assert len(node.command(1, fmt.TRANSACTION, [], [(fmt.GET, "a")], [])[2][0]) == 7
    assert len(node.command(1, fmt.COMPARE_AND_SET, "a", fmt.VERSION, 0, b"", fmt.TEXT)[2]) == 7
    assert [node.ask(number, fmt.LEASE, 9)[2] for number in (1, 2)] == [["a"], ["/a", "a"]]


def test_large_revision_is_paged_from_format_2_but_fails_as_compacted_in_format_1():
    node = KvNode()
    for part in range(11):
        puts = [Put(b"%d/%d" % (part, number)) for number in range(100)]
        node.machine.apply(calls.write_command(Txn(success=puts)), node.stamp())
    revision = node.call("delete", DeleteRange(**ALL)).revision
    assert node.ask(1, fmt.CHANGES_SINCE, [""], revision - 2)[0] == revision - 1
    with pytest.raises(CommandFailed, match=f"compacted: .* oldest kept revision is {revision}"):
        node.ask(1, fmt.CHANGES_SINCE, [""], revision - 1)
    watched = node.machine.watch(packb((1, fmt.WATCH, "", False, revision - 1)))
    assert len(unpackb(watched)[2]) == 1100
    for number in (2, 3):
        through, items, skip = node.ask(number, fmt.CHANGES_SINCE, [""], revision - 1)
        last, rest = node.ask(number, fmt.CHANGES_SINCE, [""], through, skip)
        assert (through, last) == (revision - 1, revision)
        assert len({item[0] for item in items + rest}) == len(items + rest) == 1100


def test_format_1_transaction_can_read_a_value_above_the_format_1_size_limit():
    node, value = KvNode(), bytes(1536 * 1024)
    node.call("put", Put(b"a", value))
    assert node.command(1, fmt.TRANSACTION, [], [(fmt.GET, "a")], [])[2][0][1] == value
