"""``paxos member`` and ``paxos transfer-leader`` against real replicas."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from benchmarks.support.processes import kill, spawn
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.testing.processes import free_base_port
from tests.cli.replicas import Replicas, json_lines, paxos, replicas
from tests.waiting import wait_until

WAIT_S = "60"


@contextmanager
def command(cluster: Replicas, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command in the background, with its output piped."""
    process = subprocess.Popen(
        [sys.executable, "-m", "paxos.cli", *arguments, "--json"],
        env=os.environ | {CONFIG_ENV_VAR: str(cluster.config)},
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        kill(process)


def read_event(process: subprocess.Popen[str], event: str) -> dict[str, Any]:
    """Read lines up to the one of ``event``, and return it."""
    assert process.stdout is not None
    for line in process.stdout:
        found: dict[str, Any] = json.loads(line)
        if found["event"] == event:
            return found
    raise AssertionError(f"it ended without {event!r}")


def start_joined_node(cluster: Replicas, node: int, config: str) -> None:
    """Start a node that has a directory of its own, as one of the cluster's processes."""
    cluster.running[node] = spawn(
        [sys.executable, "-m", "paxos.cli", "serve", "--config", config, "--node", str(node)],
        cluster.config.parent / f"{node}.log",
        stdout=subprocess.PIPE,
        process_group=0,
    )
    cluster.wait_ready(node)


def member_roles(cluster: Replicas) -> dict[int, str]:
    """Return each member's role."""
    (told,) = json_lines(cluster("member", "list", "--json"))
    return {row["node"]: row["part"] for row in told["members"]}


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Replicas]:
    with replicas(tmp_path / "c") as cluster:
        cluster.start(1, 2, 3)
        assert cluster("config", "put", "k", "1").exit_code == 0
        yield cluster


@pytest.mark.slow
def test_member_add_produces_a_caught_up_voter(three: Replicas, tmp_path: Path) -> None:
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    arguments = ["--url", url, str(tmp_path / "new"), "--wait", WAIT_S, "--priority", "1"]
    with command(three, "member", "add", *arguments) as adding:
        joined = read_event(adding, "joined")
        assert joined["node"] == 4
        assert joined["serve"] == f"paxos serve --config {tmp_path}/new/cluster.toml --node 4"
        start_joined_node(three, 4, joined["config"])
        done = read_event(adding, "done")
        assert adding.wait() == 0
    members = done["configuration"]["members"]
    assert [(row["node"], row["part"], row["priority"]) for row in members][3] == (4, "voter", 1)
    assert done["configuration"]["quorums"] == {"phase1": 3, "phase2": 3}
    # The old cluster file discovers the new member, and the new file reaches the cluster.
    assert sorted(three.status()) == [1, 2, 3, 4]
    three.wait_equal()
    told = paxos("config", "get", "k", "--config", joined["config"])
    assert told.stdout == "1\n"


@pytest.mark.slow
def test_member_remove_then_wiping_the_removed_nodes_loses_nothing(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=5) as cluster:
        cluster.start(*cluster.nodes)
        leader = cluster.leader()
        other = 1 + leader % 5
        for key in range(20):
            assert cluster("config", "put", f"k{key}", "v").exit_code == 0
        removed = cluster("member", "remove", str(leader), str(other))
        cluster.kill(leader, other)
        for node in (leader, other):
            shutil.rmtree(cluster.data(node))
        assert removed.exit_code == 0, removed.output
        assert "the old data can be deleted" in removed.stdout
        assert set(member_roles(cluster)) == set(cluster.nodes) - {leader, other}
        assert len(json_lines(cluster("config", "list", "k", "--json"))) == 20
        assert cluster("config", "put", "after", "v").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 3], ids=["dialled by nobody", "refused by all"])
def test_removed_replica_exits_and_exits_again_after_a_restart(three: Replicas, node: int) -> None:
    text = "removed from the cluster by configuration 3: this directory may be deleted"
    told = {"event": "removed", "node": node, "configuration": 3, "text": text}
    assert three("member", "remove", str(node)).exit_code == 0
    assert three("config", "put", "k", "2").exit_code == 0
    for is_first in (True, False):
        if not is_first:
            three.start(node)
        output = three.running[node].stdout
        assert output is not None
        assert json.loads(output.read()) == told  # its only output before it exits
        assert three.wait_end(node) == 0
        assert text in three.log(node)


@pytest.mark.slow
def test_wiped_node_refuses_to_start_and_member_replace_recovers_it(
    three: Replicas, tmp_path: Path
) -> None:
    three.kill(3)
    shutil.rmtree(three.data(3))
    three.spawn(3)
    assert three.wait_end(3) == 2
    assert "paxos member replace 3 --url URL NEW_DIR" in three.log(3)
    new = str(tmp_path / "new")
    arguments = ["3", "--url", three.url(3), new, "--wait", WAIT_S]
    with command(three, "member", "replace", *arguments) as replacing:
        joined = read_event(replacing, "joined")
        start_joined_node(three, joined["node"], joined["config"])
        read_event(replacing, "done")
        assert replacing.wait() == 0
    assert member_roles(three) == {1: "voter", 2: "voter", 4: "voter"}
    three.kill(1)
    assert three("config", "put", "k", "2").exit_code == 0


@pytest.mark.slow
def test_member_add_exits_4_if_the_node_never_starts_and_can_be_undone(
    three: Replicas, tmp_path: Path
) -> None:
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    told = three("member", "add", "--url", url, str(tmp_path / "new"), "--wait", "1")
    assert told.exit_code == 4
    assert "has not responded" in told.stderr
    assert "Run the command again to resume" in told.stderr
    assert member_roles(three)[4] == "learner"
    assert three("member", "remove", "4").exit_code == 0
    assert sorted(member_roles(three)) == [1, 2, 3]


@pytest.mark.slow
def test_transfer_leader_accepts_a_voter_and_rejects_a_non_member(three: Replicas) -> None:
    leader = three.leader()
    other = 1 + leader % 3
    told: list[Result] = []

    def handed_over() -> bool:
        told[:] = [three("transfer-leader", "--to", str(other), "--json")]
        assert told[0].exit_code == 0 or "cannot lead now" in told[0].stderr, told[0].output
        return told[0].exit_code == 0

    wait_until(handed_over, "a voter that has just started takes the lead")  # it is refused before
    assert json_lines(told[0]) == [{"leader": other}]
    assert three.leader() == other
    refused = three("transfer-leader", "--to", "9")
    assert refused.exit_code == 1
    assert "not a member" in refused.stderr


@pytest.mark.slow
def test_member_change_without_a_quorum_does_not_report_success(three: Replicas) -> None:
    three.leader()
    three.kill(2, 3)
    told = three("member", "update", "1", "--priority", "3", "--timeout", "2")
    assert told.exit_code in (1, 3), told.output
    assert told.stdout == ""
    three.start(2, 3)
    wait_until(
        lambda: three("member", "update", "1", "--priority", "3").exit_code == 0,
        "the change is done once a quorum is back",
    )
