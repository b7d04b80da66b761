"""An archive that a release and this tree write together, during a rolling upgrade."""

from __future__ import annotations

import json

import pytest

import paxos
from paxos.archive.files import ClusterArchive
from tests.formation.deployment import TIMEOUT_S, Deployment
from tests.golden import release


@pytest.fixture
def hosts(tmp_path):
    deployment = Deployment(tmp_path)
    yield deployment
    deployment.kill(list(deployment.processes))


@pytest.mark.slow
@pytest.mark.parametrize("recorded", release.UPGRADE_SOURCES, ids=lambda each: each.version)
def test_archive_of_a_mixed_cluster_restores_with_either_release(
    hosts: Deployment, unpacked, recorded
):
    old, location = unpacked(recorded), str(hosts.root / "archive")
    hosts.variables["PAXOS_ARCHIVE"] = location
    urls, written = hosts.listed("abc").split(","), {}

    def start_old(name):
        variables = {"PYTHONPATH": str(old), "PYTHONSAFEPATH": "1"}
        hosts.launch(name, ["serve"], hosts.environment(name) | variables)

    def write_under(leader):
        """Make a node the leader, and so the uploader, of one more write."""
        node = hosts.healthy("abc")[1][leader]
        if hosts.status(leader)["role"] != "leader":
            hosts.transfer_leadership(node)
        key = f"key-{len(written)}"
        with paxos.blocking.open_client(urls, timeout=TIMEOUT_S) as client:
            written[key] = client.config.put(key, "kept").slot
        hosts.until(lambda: archive.list_log(written[key] - 1))

    def upgrade(names):
        for name in names:
            hosts.kill(name)
            hosts.start(name)
            hosts.healthy("abc")

    def assert_no_errors():
        hosts.until(lambda: not any(hosts.status(name)["archive"]["error"] for name in "abc"))
        assert not any(hosts.status(name)["archive"]["gaps"] for name in "abc")

    for name in "abc":
        start_old(name)
    archive = ClusterArchive(location, hosts.healthy("abc")[0])
    write_under("a")
    upgrade("b")
    for leader in "bab":
        write_under(leader)
    hosts.kill("b")
    start_old("b")  # a rollback, after this tree has written its owner record
    write_under("b")
    upgrade("bc")
    write_under("c")
    assert_no_errors()
    done = release.run(old, ["inspect", location, "--state", "config"])
    assert set(json.loads(done.stdout)) == set(written), done.stderr

    upgrade("a")
    hosts.run("a", "upgrade")
    hosts.until(lambda: archive.read_owner()[0].is_fenced)
    write_under("a")
    assert_no_errors()
    history = paxos.open_history(location)
    for count, slot in enumerate(written.values(), 1):
        assert len(history.state("config", slot)) == count
    hosts.wipe("abc")
    hosts.start("abc", "--restore", "latest")
    hosts.healthy("abc")
    assert set(paxos.open_history(urls).state("config")) == set(written)
