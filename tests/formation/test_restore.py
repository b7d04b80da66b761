"""Restores with real processes: the ``restore`` setting, its guards, and clusters that meet."""

from __future__ import annotations

import gc
import json
import os
import shutil
import weakref
from contextlib import suppress
from typing import ClassVar

import pytest

import paxos
from paxos.archive.sources import list_clusters, open_catalog
from paxos.cluster import load
from paxos.cluster.machines import MachineInvalid
from tests.formation.deployment import NEVER_S, TIMEOUT_S, Deployment

pytestmark = pytest.mark.slow


@pytest.fixture
def archive(hosts: Deployment) -> str:
    hosts.variables["PAXOS_ARCHIVE"] = str(hosts.root / "mount" / "archive")
    (hosts.root / "mount").mkdir()
    return hosts.variables["PAXOS_ARCHIVE"]


def put(hosts: Deployment, name: str, value: str) -> None:
    with paxos.blocking.open_client(hosts.urls[name], timeout=TIMEOUT_S) as client:
        client.config.put("key", value)


def get(hosts: Deployment, name: str) -> str:
    with paxos.blocking.open_client(hosts.urls[name], timeout=TIMEOUT_S) as client:
        return client.config.get("key").value


def put_and_archive(hosts: Deployment, name: str, value: str) -> int:
    """Return the last slot in the archive, once that has the value."""
    put(hosts, name, value)
    location = f"{hosts.variables['PAXOS_ARCHIVE']}/{hosts.status(name)['cluster_id']}"

    def last_slot() -> int | None:
        with suppress(paxos.HistoryUnavailable):
            history = paxos.open_history(location)
            if history.state("config") == {"key": value}:
                return history.ranges[-1].last
        return None

    return hosts.until(last_slot)


def start_archived(hosts: Deployment, names: str = "abc") -> str:
    hosts.peers = names
    hosts.start(names)
    cluster, _ = hosts.healthy(names)
    put_and_archive(hosts, names[0], "first")
    return cluster


def test_empty_nodes_restore_once_and_the_setting_can_stay(hosts: Deployment, archive: str) -> None:
    first = start_archived(hosts)
    hosts.wipe("abc")
    hosts.variables |= {"PAXOS_RESTORE": "latest", "PAXOS_CLUSTER": first}
    hosts.start("abc")
    second, _ = hosts.healthy("abc")
    assert get(hosts, "a") == "first"
    assert "snapshot_started" not in hosts.log("a")  # the peers would download that one too
    assert [hosts.log(name).count("snapshot_fetched") for name in "bc"] == [1, 1]
    assert {load(hosts.root / n / "cluster.toml").lineage.line for n in "abc"} == {(first, second)}
    assert "set PAXOS_CLUSTER" in hosts.run("d", "status", status=4)
    put_and_archive(hosts, "b", "second")

    hosts.wipe("a")  # the node that restored
    hosts.kill("bc")
    hosts.start("abc")
    assert hosts.healthy("abc")[0] == second
    hosts.wipe("abc")
    hosts.start("abc")
    third, _ = hosts.healthy("abc")
    assert get(hosts, "c") == "second"
    put_and_archive(hosts, "a", "third")
    assert list_clusters(archive) == sorted([first, second, third])
    listing = json.loads(hosts.run("a", "inspect", archive, "--json"))
    assert listing["cluster_id"] == third
    origins = [each["origin"] and each["origin"]["cluster_id"] for each in listing["clusters"]]
    assert origins == [None, first, second]


def restore_with_one_peer_missing(hosts: Deployment, way: str) -> None:
    """Restore ``a``, and stop ``c`` before it has joined. ``b`` stays a learner without it."""
    old = start_archived(hosts)
    hosts.run("a", "backup", hosts.root / "backup")
    hosts.kill("abc")
    (hosts.root / "a").rename(hosts.root / "survivor")
    hosts.wipe("bc")
    target = (hosts.root / "a", "--url", hosts.urls["a"])
    if way == "setting":
        hosts.variables["PAXOS_RESTORE"] = "latest"
    elif way == "restore":
        hosts.run("a", "restore", hosts.root / "backup", *target)
    else:
        confirmed = ("--yes-lose-data", old, "--discard-archived")
        hosts.run("a", "recover", *target, "--from", hosts.root / "survivor", *confirmed)
    hosts.start("ab")
    hosts.timers["member_rules.LAG_SLOTS_MAX"] = -(10**9)  # it never counts as caught up
    hosts.start("c")
    del hosts.timers["member_rules.LAG_SLOTS_MAX"]
    hosts.until(lambda: len(hosts.members("a")) == 3)
    hosts.kill("c")


def assert_commands_are_held(hosts: Deployment) -> None:
    assert get(hosts, "a") == "first"
    with paxos.blocking.open_client(hosts.urls["a"], timeout=2) as client:

        def refusal() -> bool:
            with pytest.raises(paxos.RequestRefused) as caught:
                client.config.put("key", "on one disk")
            return "holds commands until its peers are voters" in str(caught.value)

        hosts.until(refusal)


@pytest.mark.parametrize("way", ["setting", "restore", "recover"])
def test_restored_cluster_holds_commands_until_its_peers_vote(
    hosts: Deployment, archive: str, way: str
) -> None:
    restore_with_one_peer_missing(hosts, way)
    assert_commands_are_held(hosts)
    hosts.kill("a")
    hosts.start("a")
    assert_commands_are_held(hosts)
    assert "holds commands" in hosts.run("a", "status")
    hosts.timers["member_rules.PROBATION_S"] = NEVER_S
    hosts.kill("b")
    hosts.start("bc")
    put(hosts, "a", "second")
    assert hosts.voter_count("a") == 3
    hosts.wipe("a")
    assert get(hosts, "b") == "second"


def test_hold_ends_with_a_shorter_peer_list_and_does_not_return_after_a_shrink(
    hosts: Deployment, archive: str
) -> None:
    restore_with_one_peer_missing(hosts, "restore")
    hosts.kill("a")
    hosts.start("a", peers="ab")
    put(hosts, "a", "with two peers")
    hosts.kill("a")
    hosts.start("ac")
    _, ids = hosts.healthy("abc")
    for name in "bc":
        hosts.run("a", "member", "remove", str(ids[name]), "--timeout", "60")
    hosts.kill("abc")
    hosts.start("a")
    put(hosts, "a", "alone on purpose")
    assert hosts.voter_count("a") == 1


def test_point_that_stays_set_is_not_restored_again(hosts: Deployment, archive: str) -> None:
    start_archived(hosts, "a")
    hosts.variables["PAXOS_RESTORE"] = str(put_and_archive(hosts, "a", "good"))
    put_and_archive(hosts, "a", "bad")
    hosts.wipe("a")
    hosts.start("a")
    assert get(hosts, "a") == "good"
    put_and_archive(hosts, "a", "newer")
    hosts.wipe("a")
    hosts.start("a")
    hosts.waits("a", "restored before", "PAXOS_RESTORE=latest")
    hosts.kill("a")
    hosts.start("a", "--restore", "latest")
    assert get(hosts, "a") == "newer"


def assert_restore_waits(hosts: Deployment, name: str, *facts: str) -> None:
    hosts.until(lambda: "cannot restore" in hosts.log(name) or '"ready"' in hosts.log(name))
    assert '"ready"' not in hosts.log(name)
    hosts.waits(name, *facts)


def test_point_that_a_cluster_has_ignored_does_not_apply_to_a_later_loss(
    hosts: Deployment, archive: str
) -> None:
    cluster = start_archived(hosts, "a")
    slot = put_and_archive(hosts, "a", "old")
    hosts.kill("a")
    hosts.variables["PAXOS_RESTORE"] = str(slot)
    hosts.start("a")
    put_and_archive(hosts, "a", "newer")
    hosts.wipe("a")
    hosts.start("a")
    assert_restore_waits(hosts, "a", "PAXOS_RESTORE=latest", f"PAXOS_RESTORE={cluster}/{slot}")
    hosts.kill("a")
    hosts.start("a", "--restore", f"{cluster}/{slot}")
    assert get(hosts, "a") == "old"


@pytest.mark.parametrize("is_moved", [False, True])
def test_archive_that_the_cluster_has_left_does_not_pass_for_its_latest_state(
    hosts: Deployment, archive: str, is_moved: bool
) -> None:
    start_archived(hosts, "a")
    moved = str(hosts.root / "moved")
    hosts.run("a", "policy", *(("--archive", moved) if is_moved else ("--no-archive",)))
    hosts.until(lambda: "archive_changed" in hosts.log("a"))
    put(hosts, "a", "newer")
    hosts.wipe("a")
    slot, fact = paxos.open_history(archive).ranges[-1].last, moved if is_moved else "turned off"
    offline = ("restore", archive, hosts.root / "b", "--url", hosts.urls["a"])
    assert fact in hosts.run("a", *offline, status=2)
    hosts.start("a", "--restore", "latest")
    assert_restore_waits(hosts, "a", fact, f"slot {slot}")
    hosts.kill("a")
    hosts.start("a", "--restore", str(slot))
    assert get(hosts, "a") == "first"


def test_restore_survives_a_crash_after_each_durable_write(hosts: Deployment, archive: str) -> None:
    start_archived(hosts, "a")
    hosts.variables["PAXOS_RESTORE"] = "latest"
    for writes in range(2, 8):
        hosts.wipe("a")
        hosts.start("a", crash_after=writes)
        assert hosts.exit_status("a") == 77
        hosts.start("a")
        assert get(hosts, "a") == "first"
        put_and_archive(hosts, "a", "first")


def test_unreadable_archive_of_any_peer_keeps_an_empty_cluster_from_forming(
    hosts: Deployment, archive: str
) -> None:
    (hosts.root / "mount").rmdir()
    (hosts.root / "mount").touch()
    hosts.start("bc")
    hosts.variables.clear()  # the first peer, which would form the cluster, has lost the setting
    hosts.start("a")
    hosts.waits("abc", archive, "cannot be read", "without PAXOS_ARCHIVE")
    (hosts.root / "mount").unlink()
    hosts.healthy("abc")


def test_restore_waits_for_an_archive_that_is_not_mounted(hosts: Deployment, archive: str) -> None:
    start_archived(hosts, "ab")
    hosts.wipe("ab")
    away = (hosts.root / "mount").rename(hosts.root / "away")
    hosts.start("b")
    hosts.start("a", "--restore", "latest")
    hosts.waits("ab", "PAXOS_RESTORE", "make them the same")
    hosts.kill("b")
    hosts.start("b", "--restore", "latest")
    hosts.waits("ab", "has no files", "unset PAXOS_RESTORE")
    away.rename(hosts.root / "mount")
    assert get(hosts, "b") == "first"


def test_embedded_node_restores_with_its_factories(hosts: Deployment, archive: str) -> None:
    node = {"data": hosts.root / "a", "url": hosts.urls["a"], "archive": archive}
    with paxos.blocking.open_node(**node, machines={"config": paxos.EdgeConfig}) as first:
        first.client.config.put("key", "kept")
        hosts.until(lambda: list_clusters(archive))
    shutil.rmtree(hosts.root / "a")
    with pytest.raises(paxos.ConfigurationInvalid, match=r"PAXOS_RESTORE.*'true'"):
        paxos.blocking.open_node(**node, restore="true")
    with pytest.raises(MachineInvalid, match="class or function"):
        paxos.blocking.open_node(**node, restore="latest", machines={"config": paxos.EdgeConfig()})
    machines = {"config": paxos.EdgeConfig, "added": paxos.EdgeConfig}
    with paxos.blocking.open_node(**node, restore="latest", machines=machines) as second:
        assert second.client.config.get("key").value == "kept"


def test_restore_keeps_mutual_tls(hosts: Deployment, archive: str) -> None:
    hosts.peers = "a"
    hosts.run("a", "cert", "init", "--shared", hosts.root / "ca")
    bundle = ("--tls-cert", str(hosts.root / "ca" / "tls" / "node-any.pem"))
    admin = {
        "tls_cert": hosts.root / "ca" / "tls" / "administrator-admin.pem",
        "timeout": TIMEOUT_S,
    }
    hosts.start("a", *bundle)
    with paxos.blocking.open_client(hosts.urls["a"], **admin) as client:
        client.config.put("key", "kept")
    hosts.until(lambda: "kept" in hosts.run("a", "inspect", archive, "--since", "1", status=None))
    hosts.wipe("a")
    hosts.run("a", "restore", archive, hosts.root / "b", "--url", hosts.urls["b"])
    assert not (hosts.root / "b" / "tls").exists()
    hosts.start("a", "--restore", "latest")
    hosts.waits("a", "PAXOS_TLS_CERT")
    hosts.kill("a")
    hosts.start("a", "--restore", "latest", *bundle)
    hosts.start("b", peers="b")
    for name in "ab":
        with paxos.blocking.open_client(hosts.urls[name], **admin) as client:
            assert client.config.get("key").value == "kept"


def test_restore_to_before_tls_does_not_turn_it_off(hosts: Deployment, archive: str) -> None:
    start_archived(hosts, "a")
    slot = put_and_archive(hosts, "a", "plain")
    hosts.run("a", "cert", "init", "--shared", hosts.root / "ca")
    hosts.wipe("a")
    hosts.start("a", "--restore", "latest", "--tls-cert", str(hosts.root / "ca/tls/node-any.pem"))
    hosts.until(lambda: len(open_catalog(archive)) == 2)
    hosts.wipe("a")
    hosts.start("a", "--restore", str(slot - 1))
    assert_restore_waits(hosts, "a", "PAXOS_TLS_CERT")


def test_old_nodes_that_return_retire_and_keep_their_data(hosts: Deployment, archive: str) -> None:
    old = start_archived(hosts)
    hosts.kill("abc")
    away = (hosts.root / "a").rename(hosts.root / "away")
    hosts.run("a", "restore", archive, hosts.root / "a", "--url", hosts.urls["a"])
    hosts.start("a")
    hosts.waits("a", hosts.urls["b"], "leave it out")
    hosts.kill("a")
    hosts.start("a", peers="a")
    put(hosts, "a", "restored")
    hosts.start("bc")
    hosts.waits("bc", f"{old} is retired", "has replaced it")
    assert get(hosts, "a") == "restored"

    # The mark survives a restart, and reaches a member that never meets the successor.
    hosts.wipe("a")
    hosts.kill("bc")
    away.rename(hosts.root / "a")
    hosts.start("abc")
    hosts.waits("abc", f"{old} is retired")
    hosts.kill("abc")
    for mark in hosts.root.glob("*/node-*/retired"):
        mark.unlink()
    hosts.start("abc")
    assert hosts.healthy("abc")[0] == old
    assert get(hosts, "a") == "first"


def test_restore_at_a_running_clusters_url_waits_and_stops_nothing(
    hosts: Deployment, archive: str
) -> None:
    start_archived(hosts)
    hosts.wipe("c")
    hosts.run("c", "restore", archive, hosts.root / "c", "--url", hosts.urls["c"])
    hosts.start("c", peers="c")
    hosts.waits("c", "expect a member at its URL")
    put(hosts, "a", "still serving")


def test_staging_copy_stops_itself_and_is_never_restored_as_production(
    hosts: Deployment, archive: str
) -> None:
    production = start_archived(hosts, "a")
    assert "is a copy" in hosts.run(
        "d", "restore", archive, hosts.root / "d", "--url", hosts.urls["d"]
    )
    hosts.start("def", peers="def")
    hosts.healthy("def")
    put_and_archive(hosts, "d", "staging")
    assert '{"key":"first"}' in hosts.run("a", "inspect", archive, "--state", "config")
    hosts.kill("d")
    hosts.start("d", peers="adef")
    hosts.waits("def", "is retired", "it is a copy")
    assert hosts.status("a")["cluster_id"] == production
    assert get(hosts, "a") == "first"
    hosts.wipe("a")
    hosts.start("a", "--restore", "latest")
    assert get(hosts, "a") == "first"


def test_wiped_founder_that_starts_first_retires_when_its_cluster_returns(
    hosts: Deployment,
) -> None:
    hosts.start("a", peers="a")
    put(hosts, "a", "kept")
    hosts.start("bc")
    cluster, _ = hosts.healthy("abc")
    hosts.kill("bc")
    hosts.wipe("a")
    hosts.start("a", peers="a")
    put(hosts, "a", "stray")
    hosts.start("bc")
    hosts.waits("a", "is retired", cluster)
    assert get(hosts, "b") == "kept"


def test_restore_takes_a_volume_with_leftovers_but_not_a_running_nodes(
    hosts: Deployment, archive: str
) -> None:
    start_archived(hosts, "a")
    hosts.wipe("a")
    (hosts.root / "a" / ".snapshot").mkdir(parents=True)
    hosts.start("a", peers="ab")
    hosts.waits("a", hosts.urls["b"])
    words = ("restore", archive, hosts.root / "a", "--url", hosts.urls["a"])
    assert "PAXOS_RESTORE" in hosts.run("a", *words, status=2)
    hosts.kill("a")
    hosts.run("a", *words)
    hosts.start("a")
    assert get(hosts, "a") == "first"


def test_nodes_of_a_cluster_file_exit_when_they_meet_their_successor(hosts: Deployment) -> None:
    old, new = hosts.root / "old", hosts.root / "new"
    config = ("--config", str(old / "cluster.toml"))
    hosts.run("a", "init", old, "--replicas", "3", "--base-port", str(hosts.port))

    def start(names: str) -> None:
        for name in names:
            words = ["serve", *config, "--node", str("abc".index(name) + 1)]
            hosts.launch(name, words, os.environ)

    start("ab")
    put(hosts, "a", "kept")
    hosts.run("a", "backup", hosts.root / "backup", *config)
    hosts.run("c", "restore", hosts.root / "backup", new, "--url", hosts.urls["c"])
    hosts.launch("c", ["serve", "--config", str(new / "cluster.toml"), "--node", "1"], os.environ)
    assert [hosts.exit_status(name) for name in "ab"] == [2, 2]
    assert get(hosts, "c") == "kept"
    hosts.kill("c")
    start("a")
    assert hosts.exit_status("a") == 2
    assert "is retired" in hosts.log("a")


class Cyclic:
    """Like a typed machine, it is freed only by the garbage collector."""

    loaded: ClassVar = weakref.WeakSet()
    copies_max = 0

    def __init__(self):
        self.cycle = self

    def apply(self, command, at):
        self.restore(())
        return b""

    def query(self, question):
        return b""

    def snapshot(self):
        return [b"state"] * (self in self.loaded)

    def restore(self, chunks):
        self.loaded.add(self)
        Cyclic.copies_max = max(Cyclic.copies_max, len(self.loaded))


def test_restore_frees_the_replayed_state_before_the_node_loads_it(hosts, archive, request):
    options = {"url": hosts.urls["a"], "archive": archive, "machines": {"m": Cyclic}}
    with paxos.blocking.open_node(data=hosts.root / "old", builtins=True, **options) as node:
        node.client.submit("m", b"")
        hosts.until(lambda: node.status()["archive"]["lag_s"] == 0 and list_clusters(archive))
    Cyclic.loaded.clear()
    Cyclic.copies_max = 0
    gc.disable()
    request.addfinalizer(gc.enable)
    with paxos.blocking.open_node(
        data=hosts.root / "new", builtins=True, restore="latest", **options
    ):
        assert Cyclic.copies_max == 1
