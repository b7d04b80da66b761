"""Leases with etcd's semantics: chosen IDs, time to live and outages."""

from __future__ import annotations

import pytest

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv import types
from statemachines.edge_config.kv.types import DeleteRange, Put, Range, Txn
from statemachines.edge_config.leases import TTL_RESETS_MAX
from tests.statemachines.kv_node import SECOND, KvNode


def leased(seconds=10):
    node = KvNode()
    node.call("grant", seconds, -1)
    node.call("put", Put(b"\xff", lease=-1))
    return node


def test_lease_expires_after_its_ttl_unless_it_is_renewed():
    node = leased()
    node.wait(6.5)
    assert node.call("time_to_live", -1, keys=True) == (2, 3, 10, (b"\xff",))
    assert node.call("keep_alive", -1) == (2, 10)
    node.wait(9.9)
    assert node.call("leases") == (2, (-1,))
    node.wait(0.1)
    assert (node.keys(), node.machine.due()) == ([], None)
    assert node.call("keep_alive", -1) == (3, 0)
    assert node.call("time_to_live", -1) == (3, -1, 0, ())
    node.fails(types.LeaseNotFound, "revoke", -1)


def test_grant_enforces_the_limits_of_the_ttl_and_unique_ids():
    node = KvNode(leases_max=2)
    assert node.call("grant", -5, 2**63 - 1) == (1, 2**63 - 1, 2)
    node.fails(types.LeaseExists, "grant", 5, 2**63 - 1)
    node.fails(types.LeaseTooLong, "grant", 2**63 - 1)
    assert node.call("grant", 5) == (1, 1, 5)
    node.fails(types.QuotaExceeded, "grant", 5)


def test_generated_lease_ids_skip_client_chosen_ids():
    node = KvNode()
    node.call("grant", 5, 1)
    node.call("revoke", 1)
    assert node.command(1, fmt.GRANT, SECOND)[1] == 2
    node.call("grant", 5, 10**9)
    node.machine.skip_numbers(10**9 - 1)
    assert node.call("grant", 5)[1] == 10**9 + 1


def test_holder_of_an_expired_native_lease_cannot_use_a_reused_lease_id():
    node = KvNode()
    _, lease = node.command(1, fmt.GRANT, SECOND)
    node.wait(1)
    node.call("grant", 5, lease)
    node.call("put", Put(b"a", lease=lease))
    node.restart()
    for fields in (
        (fmt.RENEW, lease),
        (fmt.TRANSACTION, [], [(fmt.PUT, "b", b"", fmt.TEXT, lease)], []),
    ):
        with pytest.raises(CommandFailed, match="has ended"):
            node.command(1, *fields)
    assert node.command(1, fmt.REVOKE, lease) == [2, 0]
    assert node.ask(1, fmt.LEASE, lease) == [2, None, []]
    assert node.keys() == [b"a"]


def test_outage_restarts_the_ttl_of_etcd_leases_but_not_native_leases():
    node = leased()
    node.command(1, fmt.GRANT, 10 * SECOND)
    node.wait(9)
    node.restart()
    node.wait(14, step=14)
    assert node.call("leases")[1] == (-1,)
    node.wait(9.9)
    assert node.keys() == [b"\xff"]
    node.wait(0.1)
    assert node.keys() == []


def test_lease_survives_repeated_outages_but_expires_even_if_every_tick_is_late():
    node = leased(2)
    node.wait(100 * (TTL_RESETS_MAX + 2), step=100)
    node.restart()
    assert node.keys() == [b"\xff"]
    node.wait(6, step=2)
    assert node.keys() == []


def test_lease_key_limit_applies_to_the_result_of_a_transaction():
    node = KvNode(lease_keys_max=2)
    node.call("grant", 5, 1)
    for key in (b"a", b"b", b"b"):
        node.call("put", Put(key, lease=1))
    node.fails(types.QuotaExceeded, "put", Put(b"c", lease=1))
    node.call("txn", Txn(success=[Put(b"c", lease=1), DeleteRange(b"a")]))
    node.call("txn", Txn(success=[Put(b"d", lease=1), Put(b"b")]))
    node.call("put", Put(b"c", b"new", ignore_lease=True))
    assert node.call("time_to_live", 1, keys=True)[3] == (b"c", b"d")


def test_native_lease_appears_in_key_history_only_after_the_first_etcd_command():
    node = KvNode()
    node.command(1, fmt.GRANT, SECOND)
    put = (1, fmt.TRANSACTION, [], [(fmt.PUT, "a", b"", fmt.TEXT, 1)], [])
    node.command(*put)
    assert node.call("range", Range(b"a")).kvs[0].lease == 1
    assert len(node.ask(3, fmt.GET, "a", None)[1]) == 7
    node.call("keep_alive", 1)
    node.command(*put)
    node.wait(1)
    assert node.call("range", Range(b"a", revision=2)).kvs[0].lease == 1
