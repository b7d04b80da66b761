"""What can happen to a deployment, with real processes, under a writer and the history checker."""

from __future__ import annotations

import shutil

import pytest

from paxos.storage.end_mark import allow_any_location
from paxos.storage.read_only import read_directory
from tests.formation.deployment import Deployment, http_get
from tests.formation.node import CRASHED

pytestmark = pytest.mark.slow

INITIAL_IDS = {"a": 1, "b": 2, "c": 3}


def crash_after(hosts: Deployment, name: str, writes: int) -> None:
    hosts.start(name, crash_after=writes)
    assert hosts.exit_status(name) == CRASHED, hosts.log(name)


def crash_after_every_write(hosts: Deployment, name: str) -> int:
    """Return the node's incarnation. An unfinished log is removed, which is a write too."""
    crash_after(hosts, name, 1)
    candidate = hosts.candidate(name)
    assert candidate
    assert candidate["record"] is None
    # record; log; its removal; log, home; ..., cluster.toml; ..., the log's name; the candidate's
    for writes in (1, 1, 1, 2, 4, 5, 1):
        crash_after(hosts, name, writes)
    assert hosts.candidate(name) is None
    crash_after(hosts, name, 1)
    assert not (hosts.root / name / "joining").exists()
    return int(candidate["incarnation"])


def test_crashing_after_every_durable_write_allocates_no_extra_node_ids(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("bc")
        for node in (1, 4):  # as the node that forms the cluster, and then as its own successor
            incarnation = crash_after_every_write(hosts, "a")
            hosts.start("a")
            assert hosts.healthy("abc")[1] == INITIAL_IDS | {"a": node}
            status = hosts.status("a")
            assert isinstance(status, dict)
            assert status["incarnation"] == incarnation
            assert status["configuration"]["next_node"] == max(node, 3) + 1
            writer.progresses()
            hosts.wipe("a")


def test_first_start_waits_for_a_missing_peer_and_reports_it(hosts: Deployment) -> None:
    port = hosts.port + 6
    with hosts.writing() as writer:
        hosts.start("a", "--http", f"127.0.0.1:{port}")
        hosts.start("b")
        hosts.waits("ab", hosts.urls["c"])
        assert http_get(port, "/healthz") == (200, "ok\n")
        code, reason = http_get(port, "/readyz")
        assert (code, hosts.urls["c"] in reason) == (503, True)
        assert "every peer" in hosts.run("a", "status", status=4)
        hosts.until(lambda: "every peer is running" in hosts.log("a"))
        assert not writer.acknowledged
        hosts.start("c")
        assert hosts.healthy("abc")[1] == INITIAL_IDS
        hosts.until(lambda: http_get(port, "/readyz")[0] == 200)
        writer.progresses()


@pytest.mark.parametrize("wiped", ["a", "b"])
def test_wiping_one_disk_during_bootstrap_still_forms_a_single_cluster(
    hosts: Deployment, wiped: str
) -> None:
    with hosts.writing() as writer:
        hosts.start("abc".replace(wiped, ""))
        crash_after(hosts, wiped, 2)  # it has stored the record
        hosts.wipe(wiped)
        hosts.start(wiped)
        assert hosts.healthy("abc")[1][wiped] in (INITIAL_IDS[wiped], 4)
        writer.progresses()


def test_wiping_two_disks_during_bootstrap_blocks_all_nodes(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("a")
        hosts.start("b", crash_after=2)
        crash_after(hosts, "c", 2)
        hosts.wipe("ab")
        hosts.start("abc")
        hosts.waits("ab", "no quorum", "paxos recover")
        assert not writer.acknowledged


@pytest.mark.parametrize("hosts", ["tcp", "ws"], indirect=True)
def test_nodes_wiped_one_at_a_time_rejoin_with_new_ids(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        cluster, _ = hosts.healthy("abc")
        writer.progresses()
        hosts.wipe("a")
        writer.progresses()
        hosts.start("a")
        assert hosts.healthy("abc") == (cluster, {"a": 4, "b": 2, "c": 3})

        hosts.kill("b")
        for segment in (hosts.root / "b" / "node-2").iterdir():
            if segment.name != "identity" and segment.is_file():
                with segment.open("r+b") as file:
                    file.write(b"\xff" * 8192)
        hosts.start("b")
        assert hosts.healthy("abc") == (cluster, {"a": 4, "b": 5, "c": 3})
        assert (hosts.root / "b" / "node-2.old" / "identity").exists()

        hosts.kill("c")
        shutil.rmtree(hosts.root / "c" / "node-3")
        hosts.start("c")
        assert hosts.healthy("abc") == (cluster, {"a": 4, "b": 5, "c": 6})
        writer.progresses()

        hosts.kill("abc")
        hosts.start("abc")
        assert hosts.healthy("abc") == (cluster, {"a": 4, "b": 5, "c": 6})
        writer.progresses()


def test_two_of_three_wiped_nodes_wait_for_disaster_recovery(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        old, _ = hosts.healthy("abc")
        writer.progresses()
        hosts.kill("a")
        writer.progresses()  # so that c has every write
        hosts.wipe("ab")
        with hosts.paused("c"):
            hosts.start("ab")
            hosts.waits("ab", f"{hosts.urls['c']}: no answer within")
            assert [(hosts.candidate(name) or {})["record"] for name in "ab"] == [None, None]
        hosts.waits("ab", old, "1 of 3 voters", "paxos recover")
        hosts.until(lambda: "paxos recover" in hosts.log("c"))

        hosts.kill("abc")
        lost = (hosts.root / "c").rename(hosts.root / "lost")
        words = ("--from", lost, "--url", hosts.urls["c"], "--yes-lose-data", old)
        assert "peer list" in hosts.run("c", "recover", hosts.root / "c", *words)
        hosts.start("abc")
        hosts.waits("ab", "move this node's data directory aside")
        hosts.wipe("ab")
        hosts.start("ab")
        assert hosts.healthy("abc")[0] != old
        writer.progresses()


def test_fully_wiped_cluster_starts_empty_unless_its_id_is_pinned(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        old, _ = hosts.healthy("abc")
        writer.progresses()
        hosts.wipe("abc")
        hosts.start("abc", "--cluster", old)
        hosts.waits("abc", f"no peer is a node of cluster {old}", "all are empty")
        hosts.kill("abc")
    with hosts.writing() as writer:
        hosts.start("abc")
        assert hosts.healthy("abc")[0] != old
        writer.progresses()


def test_nodes_with_matching_peer_lists_bootstrap_and_the_others_join(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("ab")
        hosts.start("cd", peers="abcd")
        hosts.waits("ab", f"{hosts.urls['c']}: has another peer list")
        hosts.kill("c")
        hosts.start("c")
        assert hosts.healthy("abcd", learners="d")[1] == INITIAL_IDS | {"d": 4}
        writer.progresses()


def test_cluster_grows_from_three_nodes_to_five_and_shrinks_again(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        hosts.healthy("abc")
        writer.progresses()
        for name in "abc":
            hosts.run(name, "snapshot", "--endpoints", hosts.urls[name])
        hosts.start("de", peers="abcde")
        _, ids = hosts.healthy("abcde")
        assert {ids["d"], ids["e"]} == {4, 5}
        writer.progresses()

        hosts.kill("de")
        writer.progresses()
        warnings = hosts.run("a", "status", "--check", status=1)
        assert "voter 4 is unreachable" in warnings
        assert "paxos member remove 4" in warnings
        hosts.run("a", "member", "remove", "4", "5")
        assert hosts.healthy("abc")[1] == INITIAL_IDS
        writer.progresses()


def test_new_hosts_form_a_new_cluster_unless_the_peer_list_has_old_hosts(hosts: Deployment) -> None:
    with hosts.writing("abcdef") as writer:
        hosts.start("abc")
        old, _ = hosts.healthy("abc")
        hosts.start("def", "--cluster", old, peers="def")
        hosts.waits("def", f"no peer is a node of cluster {old}")
        hosts.kill("def")
        hosts.start("def", peers="abcdef")
        hosts.until(lambda: hosts.voter_count("a") == 5)
        writer.progresses()
        hosts.run("d", "member", "remove", "1", "2", "3")
        assert [hosts.exit_status(name) for name in "abc"] == [0, 0, 0]
        assert hosts.healthy("def")[0] == old
        writer.progresses()
        hosts.wipe("abc")
    hosts.start("abc")
    assert hosts.healthy("abc")[0] != old


def test_nodes_do_not_join_a_foreign_cluster_at_a_reused_address(hosts: Deployment) -> None:
    with hosts.writing("cde") as writer:
        hosts.start("cde", peers="cde")
        stranger = hosts.healthy("cde")
        hosts.start("ab")
        hosts.waits("ab", stranger[0], "not this node's")
        assert [(hosts.candidate(name) or {})["record"] for name in "ab"] == [None, None]
        writer.progresses()
        assert hosts.healthy("cde") == stranger


def test_second_process_with_the_same_url_waits_without_joining(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        before = hosts.healthy("abc")
        hosts.start(["b2"], "--listen", hosts.urls["f"])
        hosts.waits("f", "another process answers there")
        writer.progresses()
        assert hosts.healthy("abc") == before


def test_replaced_node_on_its_old_directory_rejoins_with_a_new_id(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        hosts.healthy("abc")
        hosts.kill("b")
        away = (hosts.root / "b").rename(hosts.root / "away")
        hosts.start("b")
        assert hosts.healthy("abc")[1]["b"] == 4
        writer.progresses()
        hosts.wipe("b")
        away.rename(hosts.root / "b")
        hosts.start("b")
        assert hosts.healthy("abc")[1] == INITIAL_IDS | {"b": 5}
        writer.progresses()


def test_rolled_back_directory_is_detected_and_the_node_replaced(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        hosts.healthy("abc")
        hosts.kill("b")
        copy = shutil.copytree(hosts.root / "b", hosts.root / "copy")
        hosts.start("b")
        hosts.healthy("abc")
        writer.progresses()
        hosts.kill("b")  # its peers learn the end of its log when it connects
        hosts.start("b")
        hosts.healthy("abc")
        hosts.wipe("b")
        log = copy.rename(hosts.root / "b") / "node-2"
        allow_any_location(log, read_directory(log).identity)  # as after a disk snapshot
        hosts.start("b")
        hosts.until(lambda: "replaces itself" in hosts.log("b"))
        assert hosts.healthy("abc")[1] == INITIAL_IDS | {"b": 4}
        writer.progresses()


def test_removed_node_exits_at_each_start_until_its_disk_is_emptied(hosts: Deployment) -> None:
    with hosts.writing() as writer:
        hosts.start("abc")
        hosts.healthy("abc")
        hosts.run("a", "member", "remove", "3")
        assert hosts.exit_status("c") == 0
        hosts.start("c")
        assert hosts.exit_status("c") == 0
        assert '"event":"removed"' in hosts.log("c")
        hosts.healthy("ab")
        hosts.wipe("c")
        hosts.start("c")
        assert hosts.healthy("abc")[1] == INITIAL_IDS | {"c": 4}
        writer.progresses()


def test_single_node_survives_a_restart_and_starts_empty_after_a_wipe(hosts: Deployment) -> None:
    with hosts.writing("a") as writer:
        hosts.start("a", peers="")
        before = hosts.healthy("a")
        writer.progresses()
        hosts.kill("a")
        hosts.start("a", peers="")
        assert hosts.healthy("a") == before
        writer.progresses()
        hosts.wipe("a")
    hosts.start("a", peers="")
    assert hosts.healthy("a")[0] != before[0]


def test_two_nodes_need_recovery_after_any_wipe(hosts: Deployment) -> None:
    with hosts.writing("ab") as writer:
        hosts.start("ab", peers="ab")
        hosts.healthy("ab")
        writer.progresses()
        hosts.wipe("a")
        hosts.start("a", peers="ab")
        hosts.waits("a", "1 of 2 voters", "paxos recover")
