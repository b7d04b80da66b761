"""Peers detect a data directory that was rolled back to a stale copy, and the node stops."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from paxos.cli.exits import Exit
from paxos.core.consensus.records import replay
from paxos.storage.end_mark import allow_any_location
from paxos.storage.read_only import read_directory
from tests.cli.replicas import Replicas, replicas
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

STORAGES = ["segments", "sqlite"]


def make_stale_copy(cluster: Replicas, copy: Path) -> None:
    """Copy node 3's directory, then let nodes 1 and 3 decide writes while node 2 is down."""
    cluster.start(1, 2, 3)
    assert cluster("config", "put", "site", "old").exit_code == Exit.DONE
    cluster.wait_equal()
    assert cluster.end(3) == 0
    shutil.copytree(cluster.data(3), copy)
    cluster.start(3)
    cluster.kill(2)
    assert cluster("config", "put", "site", "new").exit_code == Exit.DONE
    held = read_directory(copy).batches  # all from 1 on: nothing was compacted
    wait_until(
        lambda: write_and_get_recorded_position(cluster) > held,
        "node 1 keeps that the log of node 3 went further",
    )
    cluster.kill(1, 3)


def write_and_get_recorded_position(cluster: Replicas) -> int:
    """Write once more, and return node 3's log position as recorded by node 1."""
    assert cluster("config", "put", "other", "value").exit_code == Exit.DONE
    return recorded_by(cluster, 1)


def recorded_by(cluster: Replicas, node: int) -> int:
    """Return the last batch of node 3 that another node has recorded on its disk."""
    noted = replay(read_directory(cluster.data(node)).loaded.records).peer_logs
    return max((end.batch for peer, end in noted.items() if peer.node == 3), default=0)


def restore_copy(cluster: Replicas, copy: Path) -> None:
    """Go back as a disk snapshot does, which the node cannot notice by itself."""
    shutil.rmtree(cluster.data(3))
    shutil.copytree(copy, cluster.data(3))
    allow_any_location(cluster.data(3), read_directory(copy).identity)


def value(cluster: Replicas) -> str:
    read = cluster("config", "get", "site")
    assert read.exit_code == Exit.DONE, read.output
    return read.stdout.strip()


@pytest.mark.parametrize("storage", STORAGES)
def test_rolled_back_node_stops_when_a_reconnecting_peer_reveals_the_rollback(
    tmp_path: Path, storage: str
) -> None:
    copy = tmp_path / "copy"
    with replicas(tmp_path / "c", storage=storage) as cluster:
        make_stale_copy(cluster, copy)
        restore_copy(cluster, copy)
        cluster.start(2, 3)
        assert value(cluster) == "old"  # no running node can detect the rollback
        cluster.start(1)
        assert cluster.wait_end(3) == Exit.CORRUPT
        assert "was rolled back" in cluster.log(3)
        assert "paxos member replace 3 --url URL" in cluster.log(3)
        assert value(cluster) == "new"
        # The detection is durable: node 3 refuses to run even while node 1 is down.
        cluster.kill(1)
        cluster.spawn(3)
        assert cluster.wait_end(3) == Exit.CORRUPT
        assert "was rolled back" in cluster.log(3)


@pytest.mark.parametrize("storage", STORAGES)
def test_node_with_the_only_copy_of_a_lost_write_stops_and_advises_keeping_it(
    tmp_path: Path, storage: str
) -> None:
    copy = tmp_path / "copy"
    with replicas(tmp_path / "c", storage=storage) as cluster:
        make_stale_copy(cluster, copy)
        restore_copy(cluster, copy)
        cluster.start(2, 3)
        assert cluster("config", "put", "site", "other").exit_code == Exit.DONE
        cluster.start(1)
        assert cluster.wait_end(3) == Exit.CORRUPT
        assert cluster.wait_end(1) == Exit.REFUSED
        assert "node 3 went back" in cluster.log(1)
        assert "Keep the data directory" in cluster.log(1)
        assert "replace 1" not in cluster.log(1)


@pytest.mark.parametrize("storage", STORAGES)
def test_node_restored_from_an_up_to_date_copy_keeps_running(tmp_path: Path, storage: str) -> None:
    copy = tmp_path / "copy"
    with replicas(tmp_path / "c", storage=storage) as cluster:
        cluster.start(1, 2, 3)
        assert cluster("config", "put", "site", "old").exit_code == Exit.DONE
        assert cluster.end(3) == 0
        shutil.copytree(cluster.data(3), copy)
        assert cluster("config", "put", "site", "new").exit_code == Exit.DONE
        restore_copy(cluster, copy)
        cluster.start(3)
        cluster.wait_equal()
        for _ in range(2):  # and over restarts that write nothing
            assert cluster.end(3) == 0
            cluster.start(3)
            cluster.wait_equal()


@pytest.mark.parametrize("storage", STORAGES)
def test_rollback_is_detected_by_an_idle_peer_that_only_saw_a_restart(
    tmp_path: Path, storage: str
) -> None:
    copy = tmp_path / "copy"
    with replicas(tmp_path / "c", storage=storage) as cluster:
        cluster.start(1, 2)
        assert cluster("config", "put", "site", "old").exit_code == Exit.DONE
        cluster.start(3)  # last, so that it does not lead: its restart causes no election
        cluster.wait_equal()
        assert cluster.end(3) == 0
        shutil.copytree(cluster.data(3), copy)
        cluster.start(3)
        held = read_directory(copy).batches
        wait_until(lambda: recorded_by(cluster, 2) > held, "node 2 records the start of node 3")
        cluster.kill(2)
        assert cluster("config", "put", "site", "new").exit_code == Exit.DONE
        cluster.kill(1, 3)
        restore_copy(cluster, copy)
        # Starts in isolation add batches to the copy, which must not pass for those it lacks.
        for _ in range(2):
            cluster.start(3)
            assert cluster.end(3) == 0
        cluster.start(2)
        cluster.spawn(3)
        assert cluster.wait_end(3) == Exit.CORRUPT
        assert "was rolled back" in cluster.log(3)
        cluster.start(1)
        assert value(cluster) == "new"
