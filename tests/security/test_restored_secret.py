"""Every restore keeps the need for a secret, and an archive belongs to the cluster's secret."""

import pytest

import paxos
from paxos.archive import intervals
from paxos.archive.sources import list_clusters
from paxos.cluster import dump, load
from paxos.operations import backups
from paxos.testing.processes import free_base_port
from tests.security.secret_cluster import NEW, OLD, OTHER, SecretCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

CONFIG = ("--machine", "config=statemachines.edge_config:EdgeConfig")


@pytest.fixture
def cluster(tmp_path):
    return SecretCluster(tmp_path)


@pytest.fixture
def archive(tmp_path):
    return str(tmp_path / "archive")


def write(cluster, archive, value):
    """Return the last slot in the archive, once that has the value."""
    cluster.run("config", "put", "key", value)
    location = f"{archive}/{cluster.json('status')[0]['cluster_id']}"

    def last_slot():
        try:
            history = paxos.open_history(location)
            return history.state("config") == {"key": value} and history.ranges[-1].last
        except paxos.HistoryUnavailable:
            return None

    return wait_until(last_slot, "the upload")


def test_every_restore_needs_a_secret_and_keeps_the_acl(cluster, archive, tmp_path):
    cluster.run("init", tmp_path / "plain", "--replicas", 1)
    like = ("--like", tmp_path / "plain/cluster.toml")
    with cluster.running(OLD, archive=archive):
        cluster.run("access", "grant", "admin", "administer")
        write(cluster, archive, "v")
        cluster.run("backup", tmp_path / "urls")
        cluster.run("backup", tmp_path / "data.backup", PAXOS_DATA=str(tmp_path / "data"))
    assert not [p for p in tmp_path.rglob("*") if p.is_file() and OLD.encode() in p.read_bytes()]
    cluster.secret = None
    sources = (tmp_path / "urls", tmp_path / "data.backup", archive)
    for number, words in enumerate((s, *o) for s in sources for o in ((), CONFIG, like)):
        (made,) = cluster.json(
            "restore", words[0], tmp_path / f"r{number}", *words[1:], "--replicas", 1
        )
        assert load(made["config"]).tls.secret, words
        assert "admin administer" in made["rights"], words
    cluster.run(
        "restore", archive, tmp_path / "hosts", "--host", "a.invalid", "--host", "b.invalid"
    )
    assert load(tmp_path / "hosts/machine-2/cluster.toml").tls.secret
    dropped = cluster.run(
        "restore", sources[0], tmp_path / "open", "--replicas", 1, "--drop-protection"
    )
    assert "the ACL was not restored" in dropped
    assert load(tmp_path / "open/cluster.toml").tls is None


def test_backup_records_the_secret_without_an_acl_or_an_archive(cluster, tmp_path):
    with cluster.running(OLD):
        cluster.run("config", "put", "key", "value")
        cluster.run("backup", tmp_path / "backup")
    cluster.secret = None
    cluster.run("restore", tmp_path / "backup", tmp_path / "new", "--url", cluster.url)
    with (
        pytest.raises(paxos.ConfigurationInvalid, match="PAXOS_SECRET"),
        cluster.running(None, "new"),
    ):
        pass


@pytest.mark.parametrize("evidence", ["acl", "url", "secret"])
def test_backup_of_an_earlier_release_is_protected_on_any_evidence(
    cluster, tmp_path, monkeypatch, evidence
):
    monkeypatch.setattr(backups, "_describe_protection", lambda *_: "")
    with cluster.running(OLD):
        cluster.run("config", "put", "key", "value")
        if evidence == "acl":
            cluster.run("access", "grant", "admin", "administer")
        cluster.run("backup", tmp_path / "backup")
    cluster.secret = OLD if evidence == "secret" else None
    url = cluster.url.replace("tcp", "tls") if evidence == "url" else cluster.url
    (made,) = cluster.json("restore", tmp_path / "backup", tmp_path / "new", "--url", url, *CONFIG)
    assert load(made["config"]).tls.secret == (evidence == "secret")
    assert bool(made.get("rights")) == (evidence == "acl")


def test_recovery_keeps_a_secret_that_the_cluster_file_does_not_name(
    cluster, tmp_path, monkeypatch
):
    (made,) = cluster.json(
        "init", tmp_path / "c", "--replicas", 3, "--base-port", free_base_port(3)
    )
    with monkeypatch.context() as patch:
        patch.setenv("PAXOS_SECRET", OLD)
        with (
            paxos.blocking.open_node(made["config"], 1) as node,
            paxos.blocking.open_node(made["config"], 2),
        ):
            node.client.config.put("key", "value")
    assert "secret = true" not in dump(load(made["config"]))
    source = ("--from", tmp_path / "c/node-1", "--config", made["config"])
    cluster.run(
        "recover", tmp_path / "new", *source, "--replicas", 1, "--yes-lose-data", made["cluster_id"]
    )
    assert load(tmp_path / "new/cluster.toml").tls.secret


def test_archive_follows_the_secret_from_plaintext_through_a_rotation(cluster, archive):
    with cluster.running(None, archive=archive):
        slot = write(cluster, archive, "plaintext")
    for secret in (OLD, f"{OLD},{NEW}", f"{NEW},{OLD}", NEW):
        with cluster.running(secret, archive=archive):
            write(cluster, archive, f"under {secret[0]} of {len(secret)}")
    for secret in (OLD, OTHER):
        assert "paxos restore" in cluster.restore_refusal(secret, archive=archive, restore="latest")
    with cluster.running(NEW, "restored", archive=archive, restore=str(slot)):
        assert cluster.run("config", "get", "key") == "plaintext\n"


def test_lost_secret_is_replaced_by_an_offline_restore(cluster, archive, tmp_path):
    with cluster.running(OLD, archive=archive):
        slot = write(cluster, archive, "first")
    cluster.secret = NEW
    cluster.run("restore", archive, tmp_path / "second", "--url", cluster.url)
    with cluster.running(NEW, "second", archive=archive):
        write(cluster, archive, "second")
    # The old secret would get a state that lacks the later write.
    assert "another secret" in cluster.restore_refusal(OLD, archive=archive, restore="latest")
    with cluster.running(NEW, "third", archive=archive, restore=str(slot)):
        assert cluster.run("config", "get", "key") == "first\n"


def test_staging_at_the_same_url_does_not_win_the_archive(cluster, archive, tmp_path):
    with cluster.running(OLD, archive=archive):
        write(cluster, archive, "first")
    cluster.run("restore", archive, tmp_path / "staging", "--url", cluster.url)
    with cluster.running(OTHER, "staging", archive=archive):
        write(cluster, archive, "staging")
    with cluster.running(OLD, archive=archive):
        write(cluster, archive, "production")
    with cluster.running(OLD, "restored", archive=archive, restore="latest"):
        assert cluster.run("config", "get", "key") == "production\n"


def test_cluster_with_another_secret_writes_nothing_until_it_takes_over(
    cluster, archive, tmp_path, monkeypatch
):
    def wait_for_refusal():
        wait_until(lambda: "another secret" in cluster.status()["archive"]["error"], "the refusal")

    with cluster.running(OTHER, "staging"):
        pass
    with cluster.running(OLD, archive=archive):
        write(cluster, archive, "first")
    (production,) = list_clusters(archive)
    with cluster.running(OTHER, "staging", archive=archive):
        wait_for_refusal()
    assert list_clusters(archive) == [production]
    monkeypatch.setattr(intervals, "OWNER_SILENCE_S", 0)
    with cluster.running(OTHER, archive=archive):  # a clone of production's disk holds its key
        wait_for_refusal()
        cluster.run("archive", "take-over")
        write(cluster, archive, "taken over")
