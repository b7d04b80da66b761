"""The ACL permissions of the requests with etcd's semantics."""

from __future__ import annotations

import pytest
from msgpack import packb

from paxos.core.acl import Grant
from statemachines.edge_config.kv import calls, requests
from statemachines.edge_config.kv.types import Compare, DeleteRange, Put, Range, Txn
from tests.statemachines.acl_cluster import AclCluster


def users():
    grants = [Grant("ann", right, "config", "/a") for right in ("read", "write", "lease")]
    grants += [Grant("bob", right, "config", "/b") for right in ("write", "lease")]
    return AclCluster(*grants, Grant("eve", "read", "config", "/a"), Grant("eve", "lease"))


def is_denied(cluster, name, command):
    return cluster.attempt(name, "config", command).data.startswith(b"not allowed: ")


@pytest.mark.parametrize(
    ("key", "end", "allowed"),
    [
        (b"/a", b"", True),
        (b"/a", b"/a\0", True),
        (b"/a/", b"/a0", True),
        (b"/a/x", b"/a0", True),
        (b"/a/\xff", b"/a/\xff\xff", True),
        (b"/a", b"/a0", False),
        (b"/a", b"/b", False),
        (b"/a/", b"/a0\0", False),
        (b"/a/", b"/a1", False),
        (b"/a/", b"\0", False),
        (b"/a\xff", b"", False),
    ],
)
def test_range_requires_permission_on_a_path_that_contains_all_its_keys(key, end, allowed):
    cluster = users()
    for query in (
        calls.changes_query(key, end, 0),
        calls.encode(requests.PAGE, calls.to_op(Range(key, end)), False),
        calls.read_query(Txn(failure=[Txn([Compare(key, end)])])),
    ):
        assert cluster.may_read("ann", "config", query) is allowed
    assert is_denied(cluster, "ann", calls.write_command(DeleteRange(key, end))) is not allowed


@pytest.mark.parametrize("kind", [Put, DeleteRange])
def test_prev_kv_requires_read_permission(kind):
    cluster = users()
    cluster.run("bob", "config", calls.write_command(kind(b"/b")))
    assert is_denied(cluster, "bob", calls.write_command(kind(b"/b", prev_kv=True)))


def test_lease_is_restricted_to_its_owner_but_visible_to_readers_of_its_keys():
    cluster = users()
    cluster.run("ann", "config", calls.encode(requests.GRANT, 5, -1))
    cluster.run("bob", "config", calls.encode(requests.GRANT, 5, -2))
    time_to_live = calls.encode(requests.TIME_TO_LIVE, -1, True)
    assert is_denied(cluster, "eve", time_to_live)
    cluster.run("ann", "config", calls.write_command(Put(b"/a/x", lease=-1)))
    cluster.run("eve", "config", time_to_live)
    for command in (
        time_to_live,
        calls.encode(requests.KEEP_ALIVE, -1),
        calls.encode(requests.REVOKE, -1),
        calls.encode(requests.LIST_LEASES, False),
        calls.encode(requests.COMPACT, 1),
        calls.write_command(Put(b"/b", lease=-1)),
    ):
        assert is_denied(cluster, "bob", command)
    for name, only_own, leases in (("bob", True, (-2,)), ("admin", False, (-1, -2))):
        answer = cluster.run(name, "config", calls.encode(requests.LIST_LEASES, only_own))
        assert calls.decode(answer, 2)[1] == leases


@pytest.mark.parametrize("command", [calls.write_command(Put(b"x")), packb((2, "kind"))])
def test_unknown_format_error_precedes_the_acl_check_below_feature_level_7(command):
    cluster = AclCluster(Grant("ann", "read", "config", "a"), feature=6)
    expected = "malformed: unknown format; this node knows format 1"
    assert cluster.refusal("ann", "config", command) == expected
