"""Task permissions reveal only tasks, and a lease belongs to the client that created it."""

from __future__ import annotations

import pytest

from paxos.core.acl import ACCESS, Grant, change
from statemachines.common.quota import quota_command
from statemachines.edge_config import client as config
from statemachines.edge_config import lease_requests as leases
from statemachines.task_log import requests as tasks
from tests.statemachines.acl_cluster import AclCluster

SECRET = "secret/db-password"
READS = [
    config.get_query(SECRET),
    config.history_query(SECRET),
    config.range_query("secret/"),
    config.stats_query(),
]
READ_IN_A_COMMAND = config.transaction_command([], [config.Get(SECRET)])


@pytest.mark.parametrize("who", ["worker", "everyone"])
@pytest.mark.parametrize("permission", ["claim", "submit"])
def test_task_permission_allows_reading_tasks_but_not_config_keys(who, permission):
    cluster = AclCluster(Grant(who, permission))
    cluster.run("admin", "config", config.put_command(SECRET, b"hunter2"))
    for _ in range(2):
        assert [cluster.may_read("worker", "config", query) for query in READS] == [False] * 4
        assert cluster.may_read("worker", "jobs", tasks.stats_query())
        cluster.restart_from_snapshot()
    assert "not allowed" in cluster.refusal("worker", "config", READ_IN_A_COMMAND)
    _, watched = cluster.executor.watch("config", config.watch_query("secret/", 0), "worker")
    assert watched.startswith(b"not allowed")


def test_submit_permission_does_not_allow_reading_keys_of_the_same_name():
    cluster = AclCluster(Grant("alice", "submit", "", "secret"))
    assert not cluster.may_read("alice", "config", config.get_query(SECRET))


@pytest.mark.parametrize(
    ("right", "path", "allowed"),
    [
        ("submit", "resize", False),
        ("submit", "", False),
        ("read", "resize", False),
        ("read", "", True),
        ("claim", "", True),
    ],
)
def test_listing_workers_requires_claim_or_read_permission_on_the_whole_task_log(
    right, path, allowed
):
    cluster = AclCluster(Grant("bob", right, "", path))
    cluster.run("admin", "jobs", tasks.submit_command([tasks.task_spec("t", "resize", b"")]))
    for query in (tasks.nodes_query(), tasks.explain_query("t")):
        assert cluster.may_read("bob", "jobs", query) == allowed


@pytest.mark.parametrize(("feature", "is_named"), [(5, True), (6, False)])
def test_rejected_submission_reveals_workers_only_below_feature_level_6(feature, is_named):
    cluster = AclCluster(Grant("bob", "submit"), feature=feature)
    node = tasks.node_spec("payroll-1", "cloud", lease=60_000_000)
    cluster.run("admin", "jobs", tasks.register_command(node))
    task = tasks.task_spec("t", "resize", b"", labels={"gpu": "yes"})
    refusal = cluster.refusal("bob", "jobs", tasks.submit_command([task]))
    assert ("no node could run it" in refusal, "payroll-1" in refusal) == (True, is_named)


def test_log_below_feature_level_5_replays_with_the_old_permissions():
    cluster = AclCluster(Grant("worker", "claim"), feature=4)
    cluster.run("worker", "config", READ_IN_A_COMMAND)
    cluster.feature = 5
    assert "not allowed" in cluster.refusal("worker", "config", READ_IN_A_COMMAND)


def with_lease_of_bob(feature=5):
    paths = {"alice": "site-7", "bob": "lock", "carol": "lock"}
    grants = [Grant(who, each, "", paths[who]) for who in paths for each in ("write", "lease")]
    cluster = AclCluster(*grants, feature=feature)
    cluster.run("bob", "config", leases.grant_command(60))
    return cluster


def attach(key):
    return config.transaction_command([], [config.Put(key, b"1", lease=1)])


RENEW, END = leases.renew_command(1), leases.revoke_command(1)


@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize(("who", "key"), [("alice", "site-7/x"), ("carol", "lock/x")])
def test_other_users_cannot_attach_to_renew_or_revoke_a_lease(who, key, has_keys):
    cluster = with_lease_of_bob()
    if has_keys:
        cluster.run("bob", "config", attach("lock/payroll"))
    cluster.run("bob", "config", RENEW)
    cluster.restart_from_snapshot()
    in_else = config.transaction_command([], [], [config.Put(key, b"1", lease=1)])
    for command in (attach(key), in_else, RENEW, END):
        refusal = cluster.refusal(who, "config", command)
        assert refusal.startswith("not allowed")
        assert "lease 1" in refusal
        assert "bob" not in refusal
        assert "payroll" not in refusal
    cluster.run("bob", "config", RENEW)
    cluster.run("bob", "config", END)


def test_key_that_an_administrator_attaches_does_not_lock_the_owner_out():
    cluster = with_lease_of_bob()
    cluster.run("admin", "config", attach("elsewhere/x"))
    cluster.run("admin", "config", RENEW)
    cluster.restart_from_snapshot()
    cluster.run("bob", "config", RENEW)
    cluster.run("bob", "config", END)


def test_barrier_can_release_the_waiter_of_another_user_from_feature_level_6():
    cluster = with_lease_of_bob()
    cluster.run("bob", "config", attach("lock/waiter"))
    cluster.feature = 6
    assert "lease 1" in cluster.refusal("carol", "config", attach("lock/waiter"))  # cannot read it
    cluster.run("admin", ACCESS, change("grant", [Grant("carol", "read", "", "lock")]))
    both = [config.Put(key, b"", lease=1) for key in ("lock/waiter", "lock/new")]
    assert "lease 1" in cluster.refusal("carol", "config", config.transaction_command([], both))
    cluster.run("carol", "config", attach("lock/waiter"))
    assert leases.decode_revoke_response(cluster.run("bob", "config", END)).deleted == 1


def test_log_below_feature_level_6_replays_with_the_old_permission_errors():
    cluster = with_lease_of_bob()
    cluster.run("admin", ACCESS, change("grant", [Grant("carol", "read", "", "lock")]))
    cluster.run("bob", "config", attach("lock/waiter"))
    assert "lease 1" in cluster.refusal("carol", "config", attach("lock/waiter"))
    cluster.run("admin", "jobs", tasks.submit_command([tasks.task_spec("t", "payroll")]))
    assert "payroll" in cluster.refusal("carol", "jobs", tasks.cancel_command("t"))
    cluster.feature = 6
    assert "payroll" not in cluster.refusal("carol", "jobs", tasks.cancel_command("t"))


def test_administrator_can_revoke_any_lease():
    cluster = with_lease_of_bob()
    cluster.run("admin", "config", END)
    assert cluster.refusal("bob", "config", RENEW) == "lease 1 has ended"


def test_owner_cannot_renew_once_the_permission_for_its_key_is_revoked():
    cluster = with_lease_of_bob()
    cluster.run("bob", "config", attach("lock/payroll"))
    cluster.run("admin", ACCESS, change("grant", [Grant("bob", "lease", "", "other")]))
    cluster.run("admin", ACCESS, change("revoke", [Grant("bob", "lease", "", "lock")]))
    assert "may not lease lock/payroll" in cluster.refusal("bob", "config", RENEW)


def test_lease_owner_is_the_user_regardless_of_the_token():
    cluster = with_lease_of_bob()
    cluster.run("admin", ACCESS, change("grant", [Grant("bob", "token", "", "a" * 64)]))
    cluster.run("bob\t" + "a" * 64, "config", RENEW)


def test_pre_upgrade_lease_is_protected_by_the_permissions_on_its_keys():
    cluster = with_lease_of_bob(feature=4)
    cluster.run("bob", "config", attach("lock/payroll"))
    cluster.feature = 5
    assert "not allowed" in cluster.refusal("alice", "config", attach("site-7/x"))
    cluster.run("bob", "config", attach("lock/second"))
    cluster.run("bob", "config", RENEW)


def test_log_below_feature_level_5_replays_without_lease_owners():
    cluster = with_lease_of_bob(feature=4)
    cluster.run("bob", "config", attach("lock/payroll"))
    cluster.run("alice", "config", attach("site-7/x"))


@pytest.mark.parametrize("machine", ["config", "jobs"])
def test_only_administrators_change_a_quota_and_only_from_feature_level_5(machine):
    cluster = AclCluster(Grant("alice", "write"), feature=4)
    command = quota_command(2**20, None)
    for name in ("alice", "admin"):
        assert cluster.refusal(name, machine, command) == "malformed: unknown command"
    cluster.feature = 5
    assert "ask an administrator" in cluster.refusal("alice", machine, command)
    cluster.run("admin", machine, command)
