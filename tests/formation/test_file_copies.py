"""Real nodes on copied directories: a backup never votes, and a move takes one confirmation."""

import os
import re
import shlex
import shutil

import pytest
from click.testing import CliRunner

import paxos
from paxos.cli import main
from paxos.cli.exits import Exit
from tests.cli.replicas import flip_a_bit, replicas
from tests.formation.deployment import TIMEOUT_S

pytestmark = pytest.mark.slow


def put(hosts, name, value):
    with paxos.blocking.open_client(hosts.urls[name], timeout=TIMEOUT_S) as client:
        client.config.put("key", value)


def get(hosts, name):
    with paxos.blocking.open_client(hosts.urls[name], timeout=TIMEOUT_S) as client:
        return client.config.get("key").value


def move_to_another_disk(directory):
    copy = shutil.copytree(directory, directory.with_name("in-transit"))
    shutil.rmtree(directory)
    copy.rename(directory)


def advised_command(text):
    return shlex.split(re.search(r"`paxos (member update [^`]+)`", text)[1])


def test_backup_waits_without_a_quorum_and_then_replaces_itself(hosts):
    hosts.start("abc")
    hosts.healthy("abc")
    hosts.kill("bc")
    backup = shutil.copytree(hosts.root / "b", hosts.root / "backup")
    hosts.start("b")
    put(hosts, "a", "only on a and b")
    hosts.kill("a")
    hosts.wipe("b")
    backup.rename(hosts.root / "b")
    for _ in range(2):
        hosts.start("bc")
        hosts.waits("b", "file copy", "start the other nodes")
        hosts.kill("bc")
    hosts.start("abc")
    assert hosts.healthy("abc")[1] == {"a": 1, "b": 4, "c": 3}
    assert get(hosts, "b") == "only on a and b"
    assert (hosts.root / "b/node-2.old").is_dir()


def test_nodes_on_new_disks_keep_their_votes_after_one_confirmation_each(hosts):
    hosts.start("abc")
    before = hosts.healthy("abc")
    put(hosts, "a", "kept")
    hosts.kill("abc")
    for name in "abc":
        move_to_another_disk(hosts.root / name)
    hosts.start("ab")
    hosts.waits("ab", "file copy")
    for name in "ab":
        assert "done" in hosts.run(name, *advised_command(hosts.status(name)))
    config = hosts.root / "c/cluster.toml"
    hosts.run("c", "member", "update", "3", "--url", hosts.urls["c"], "--config", config)
    hosts.start("c")
    assert hosts.healthy("abc") == before
    assert get(hosts, "c") == "kept"


def test_new_disk_and_new_url_take_one_confirmation_together(hosts):
    hosts.start("abc")
    hosts.healthy("abc")
    hosts.kill("c")
    shutil.copytree(hosts.root / "c", hosts.root / "d")
    hosts.peers = "abd"
    hosts.start("d")
    hosts.waits("d", "belongs at")
    hosts.run("d", *advised_command(hosts.status("d")))
    assert hosts.healthy("abd")[1] == {"a": 1, "b": 2, "d": 3}


def test_original_of_a_confirmed_copy_does_not_vote(hosts):
    hosts.start("abc")
    hosts.healthy("abc")
    hosts.kill("bc")
    config = shutil.copytree(hosts.root / "b", hosts.root / "new") / "cluster.toml"
    hosts.run("b", "member", "update", "2", "--url", hosts.urls["b"], "--config", config)
    hosts.kill("a")
    hosts.start("bc")
    hosts.waits("b", "file copy")


def test_copy_is_not_confirmed_if_its_original_has_run_since(hosts):
    hosts.start("abc")
    hosts.healthy("abc")
    hosts.kill("b")
    config = shutil.copytree(hosts.root / "b", hosts.root / "backup") / "cluster.toml"
    hosts.start("b")
    hosts.healthy("abc")
    hosts.kill("abc")
    command = ["member", "update", "2", "--url", hosts.urls["b"], "--config", str(config)]
    refused = CliRunner().invoke(main, command)
    assert refused.exit_code
    assert "outdated copy" in refused.stderr
    hosts.start("bc")
    put(hosts, "b", "the original still votes")


def test_node_that_may_have_lost_a_promise_is_told_that_a_restart_replaces_it(hosts):
    hosts.start("abc")
    hosts.healthy("abc")
    hosts.kill("b")
    max((hosts.root / "b/node-2").glob("segment-*.log")).unlink()
    for command in ("scrub", "inspect"):
        told = hosts.run("b", command, hosts.root / "b", status=Exit.CORRUPT)
        assert "restart it, and it replaces itself" in " ".join(told.split())
    hosts.start("b")
    assert hosts.healthy("abc")[1] == {"a": 1, "b": 4, "c": 3}
    assert "A node with a peer list replaces itself" in hosts.log("b")


def test_cluster_of_one_moves_without_a_confirmation(hosts):
    hosts.peers = "a"
    hosts.start("a")
    before = hosts.healthy("a")
    put(hosts, "a", "kept")
    hosts.kill("a")
    move_to_another_disk(hosts.root / "a")
    hosts.start("a")
    assert hosts.healthy("a") == before
    assert get(hosts, "a") == "kept"


def test_corrupt_copy_of_a_cluster_of_one_names_the_corruption(hosts):
    hosts.peers = "a"
    hosts.start("a")
    for value in ("needle", "later"):
        put(hosts, "a", value)
    hosts.kill("a")
    move_to_another_disk(hosts.root / "a")
    segment = flip_a_bit(hosts.root / "a/node-1", b"needle")
    hosts.start("a")
    hosts.waits("a", f"is corrupt ({segment.name}", "copy the original again")
    hosts.kill("a")
    hosts.launch(
        "file", ["serve", "--node", "1", "--config", f"{hosts.root}/a/cluster.toml"], os.environ
    )
    assert hosts.exit_status("file") != 0
    assert segment.name in hosts.log("file")


def test_cluster_of_one_names_its_missing_snapshot(hosts):
    hosts.peers = "a"
    hosts.variables |= {"PAXOS_KEPT_ENTRIES": "1", "PAXOS_KEPT_BYTES": "1"}
    hosts.start("a")
    for value in "abc":
        put(hosts, "a", value)
        hosts.run("a", "snapshot")
    put(hosts, "a", "makes the compaction durable")
    hosts.kill("a")
    for snapshot in (hosts.root / "a/node-1").glob("*.snap"):
        snapshot.unlink()
    hosts.start("a")
    hosts.until(lambda: isinstance(hosts.status("a"), dict))
    assert "the snapshot of slots 1 to" in hosts.log("a")
    assert "no peer to repair it: the snapshot of" in hosts.run("a", "status", status=None)


def test_copy_from_before_the_log_existed_gets_a_new_id(hosts):
    hosts.start("b")
    hosts.until(lambda: hosts.candidate("b"))
    incarnation = hosts.candidate("b")["incarnation"]
    hosts.kill("b")
    hosts.start("b")
    hosts.waits("b", "every peer is running")
    assert hosts.candidate("b")["incarnation"] == incarnation
    hosts.kill("b")
    move_to_another_disk(hosts.root / "b")
    hosts.start("b")
    hosts.waits("b", "every peer is running")
    assert hosts.candidate("b")["incarnation"] != incarnation


def test_node_of_a_cluster_file_refuses_a_copy_until_the_move_is_confirmed(tmp_path):
    with replicas(tmp_path / "c") as cluster:
        cluster.start(1, 2, 3)
        assert cluster("config", "put", "key", "kept").exit_code == Exit.DONE
        assert cluster.end(3) == 0
        move_to_another_disk(cluster.data(3))
        cluster.spawn(3)
        assert cluster.wait_end(3) != 0
        assert "paxos member replace 3" in cluster.log(3)
        assert cluster(*advised_command(cluster.log(3))).exit_code == Exit.DONE
        cluster.start(3)
        cluster.wait_equal()
