"""``paxos doctor`` before a cluster runs, and while it does."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.replicas import objects, paxos, replicas


def test_doctor_before_the_first_start_looks_at_this_machine(tmp_path: Path) -> None:
    assert paxos("init", str(tmp_path / "c"), "--replicas", "3", "--secure").exit_code == 0
    seen = paxos("doctor", "--config", str(tmp_path / "c" / "cluster.toml"), "--json")
    looked_at = [check["what"] for check in objects(seen)[0]["checks"]]
    assert looked_at[0] == "addresses"
    assert {"open files", "disk of node 3", "certificate of node 2"} <= set(looked_at)
    assert "no replica responded" in seen.stderr


@pytest.mark.processes
def test_doctor_of_a_cluster_without_a_voter_names_it_and_ends_with_1(tmp_path: Path) -> None:
    with replicas(tmp_path / "c", count=3) as cluster:
        cluster.start(1, 2)
        cluster.leader()
        seen = cluster("doctor")
        assert seen.exit_code == 1
        assert "replicas: voter 3 is unreachable" in seen.stderr
        assert "2 of 3 responded" in seen.stdout
        assert "2 within 0.0 s of this one" in seen.stdout
