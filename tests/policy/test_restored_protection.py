"""A restore or a recovery takes back data, and keeps what protected the cluster later."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace

import pytest

import paxos
from paxos.archive.files import ClusterArchive
from paxos.archive.sources import list_clusters
from paxos.cli.data.newer_archive import find_newer, read_sequel
from paxos.cluster import load
from paxos.core.acl import AccessControlList
from paxos.core.consensus.value import NOOP
from paxos.operations.disaster_recovery import build_snapshot, merge_sources, read_sources
from tests.formation.deployment import TIMEOUT_S, Deployment
from tests.golden import release

pytestmark = pytest.mark.slow


class Hosts(Deployment):
    """A deployment with an archive."""

    def __init__(self, root):
        super().__init__(root)
        self.archive = self.variables["PAXOS_ARCHIVE"] = str(root / "archive")
        self.peers, self.tls = "a", {}

    def use_tls(self):
        self.run("a", "cert", "init", "--shared", self.root / "ca")
        self.urls = {name: url.replace("tcp", "tls") for name, url in self.urls.items()}
        self.tls = {"tls_cert": str(self.root / "ca/tls/node-any.pem")}
        self.variables["PAXOS_TLS_CERT"] = self.tls["tls_cert"]

    def client(self):
        urls = [self.urls[name] for name in self.peers]
        return paxos.blocking.open_client(urls, timeout=TIMEOUT_S, **self.tls)

    def archived_write(self, value):
        with self.client() as client:
            slot = client.config.put("key", value).slot
            files = ClusterArchive(self.archive, client.cluster)
        self.until(lambda: any(f.last >= slot for f in files.list_log() + files.list_snapshots()))
        return slot

    def restore(self, source, *options):
        shutil.rmtree(self.root / "f", ignore_errors=True)
        words = ("restore", source, self.root / "f", "--url", self.urls["f"], "--json", *options)
        return json.loads(self.run("f", *words).splitlines()[-1])


@pytest.fixture
def hosts(tmp_path):
    deployment = Hosts(tmp_path)
    yield deployment
    deployment.kill(list(deployment.processes))


@pytest.mark.parametrize("recorded", release.UPGRADE_SOURCES, ids=lambda each: each.version)
def test_archive_of_a_release_continues_with_its_later_revocations(hosts, tmp_path, recorded):
    hosts.use_tls()
    old = {
        "PYTHONPATH": str(recorded.unpack(tmp_path / "old")),
        "PYTHONSAFEPATH": "1",
    }
    hosts.launch("a", ["serve"], hosts.environment("a") | old)
    before_acl = hosts.archived_write("first")
    own, admin = (paxos.Grant(name, "administer") for name in ("node any", "admin"))
    token = paxos.Grant("builds", "token", "", "0" * 64)
    with hosts.client() as client:
        client.access.grant(own, admin, token)
        point = hosts.archived_write("good")
        hosts.run("a", "backup", tmp_path / "backup")
        client.access.revoke(admin, token)
    hosts.archived_write("bad")
    hosts.wipe("a")

    assert hosts.restore(hosts.archive, "--until", before_acl)["rights"] == [str(own)]
    assert hosts.restore(tmp_path / "backup")["rights"] == [str(own)]
    reverted = hosts.restore(hosts.archive, "--until", point, "--revert-acl")
    assert f"{token.who} token" in reverted["rights"]
    assert token.path not in str(reverted)

    (first,) = list_clusters(hosts.archive)
    for setting, is_valid in ((str(point), False), (f"{first}/{point},revert-acl", True)):
        hosts.start("a", "--restore", setting)
        with hosts.client() as client:
            assert client.config.get("key").value == "good"
        assert ("builds" in hosts.run("a", "access", "list")) == is_valid
        assert "builds token" in hosts.log("a")
        assert token.path not in hosts.log("a"), "the hash would let a server pose as the cluster"
        hosts.archived_write("next")
        hosts.wipe("a")


def test_retention_and_hold_survive_a_moved_archive_new_hosts_and_a_failover(hosts):
    hosts.start("a")
    point = hosts.archived_write("good")
    hosts.archive = str(hosts.root / "moved")
    hosts.run("a", "policy", "--archive", hosts.archive)
    hosts.archived_write("moved")
    hosts.run("a", "policy", "--retention", "90d")
    hosts.run("a", "upgrade", "--hold")
    hosts.archived_write("bad")
    hosts.wipe("a")
    hosts.peers = "bcd"
    hosts.start("bcd", "--restore", str(point))
    hosts.healthy("bcd")
    hosts.kill("b")
    assert hosts.status("c")["policy"]["retention_s"] == 90 * 24 * 3600
    assert hosts.status("c")["configuration"]["holds_versions"]
    assert "90d" in hosts.log("b") and "upgrade --release" in hosts.log("b")


def test_unreadable_end_of_the_archive_is_reported_and_does_not_stop_the_restore(hosts):
    hosts.start("a")
    point = hosts.archived_write("good")
    hosts.archived_write("bad")
    hosts.wipe("a")
    (cluster,) = list_clusters(hosts.archive)
    files = ClusterArchive(hosts.archive, cluster)
    for each in files.list_log() + files.list_snapshots():
        if (each.first or each.last) > point:
            (hosts.root / "archive" / cluster / each.key).write_bytes(b"corrupt")
    assert "may be missing" in hosts.restore(hosts.archive, "--until", point)["protection"][0]


def test_recover_refuses_to_replace_a_cluster_whose_archive_is_newer(hosts):
    hosts.peers = "abc"
    hosts.start("abc")
    cluster, _ = hosts.healthy("abc")
    hosts.archived_write("old")
    hosts.kill("c")
    hosts.run("a", "policy", "--retention", "90d", "--timeout", "60")
    hosts.archived_write("new")
    hosts.kill("ab")
    del hosts.variables["PAXOS_ARCHIVE"]  # the survivor remembers it

    def recover(survivor, name, *options, status=0):
        shutil.rmtree(hosts.root / "new", ignore_errors=True)
        words = ("recover", hosts.root / "new", "--url", hosts.urls[name], *options)
        words += ("--from", hosts.root / survivor, "--yes-lose-data", cluster)
        return hosts.run(name, *words, status=status)

    assert f"paxos restore {hosts.archive}" in recover("c", "c", status=1)
    assert not (hosts.root / "new").exists()
    assert "retention stays 90d" in recover("c", "c", "--discard-archived")
    assert "NEWER" in recover("c", "f")
    assert "NEWER" not in recover("a", "a")


def test_archive_is_newer_than_a_survivor_whose_accepted_value_was_not_chosen(hosts):
    hosts.start("a")
    first, second = hosts.archived_write("first"), hosts.archived_write("second")
    hosts.kill("a")
    file = load(hosts.root / "a" / "cluster.toml")
    (source,) = read_sources(file, [file.data_directory(1)])
    for slot in (second, first):
        recovered = merge_sources(file, [source])
        values = recovered.values | {second: source.entries[slot].value}
        recovered = replace(recovered, values=values, decided_through=second - 1)
        assert bool(find_newer(file, recovered, read_sequel(file, recovered))) == (slot == first)


def test_recovery_keeps_a_revocation_whose_slot_has_an_unchosen_value_in_the_survivor(hosts):
    hosts.use_tls()
    hosts.start("a")
    own, token = paxos.Grant("node any", "administer"), paxos.Grant("job", "token", "", "0" * 64)
    with hosts.client() as client:
        client.access.grant(own, token)
        deposed_at = hosts.archived_write("first")
        client.access.revoke(token)
    hosts.archived_write("second")
    hosts.kill("a")
    file = load(hosts.root / "a" / "cluster.toml")
    chosen = merge_sources(file, read_sources(file, [file.data_directory(1)]))
    chosen = replace(chosen, decided_through=deposed_at)
    assert not read_sequel(file, chosen).carry_over().later
    unchosen = dict.fromkeys(range(deposed_at + 1, chosen.through + 3), NOOP)
    recovered = replace(chosen, values=chosen.values | unchosen)
    acl = AccessControlList()
    acl._replace_grants(sorted([own, token]))
    read_sequel(file, recovered).carry_over().tighten_acl(acl, build_snapshot(file, recovered).head)
    assert set(acl.grants) == {own}
