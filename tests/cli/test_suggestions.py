"""Error messages suggest a fix for common command-line mistakes."""

from __future__ import annotations

import pytest

from tests.cli.replicas import paxos


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("sttaus", "paxos status"),
        ("Status", "paxos status"),
        ("start", "paxos serve"),
        ("purge", "paxos snapshot --purge"),
        ("erase", "paxos snapshot --purge"),
        ("replay", "paxos incident"),
        ("config set k 1", "paxos config put"),
        ("config rm k", "paxos config delete"),
        ("config lsit", "paxos config list"),
        ("task ls", "paxos task list"),
        ("task log t", "paxos task logs"),
        ("task tail t", "paxos task logs"),
        ("member delete 3", "paxos member remove"),
        # The right word in the wrong place.
        ("put k 1", "paxos config put"),
        ("config submit t", "paxos task submit"),
        ("task status", "paxos status"),
    ],
)
def test_mistyped_command_suggests_the_intended_one(typed, meant):
    ended = paxos(*typed.split())
    assert ended.exit_code == 2
    assert f"did you mean `{meant}`" in ended.stderr


def test_unknown_command_without_a_close_match_lists_all_commands():
    ended = paxos("config", "xyzzy")
    assert ended.exit_code == 2
    assert "choose from put, get, delete" in ended.stderr


@pytest.mark.parametrize("command", ["serve --node 1", "recover d --from x --replicas 3", "status"])
def test_missing_config_error_mentions_the_environment_variable(command):
    ended = paxos(*command.split(), env={"PAXOS_CONFIG": ""})
    assert ended.exit_code == 2
    assert "set PAXOS_CONFIG to the cluster.toml" in ended.stderr


@pytest.mark.slow
def test_linearizable_read_without_a_quorum_suggests_a_local_read(fresh_cluster):
    assert fresh_cluster("config", "put", "k", "1").exit_code == 0
    fresh_cluster.wait_equal()
    fresh_cluster.kill(2, 3)
    ended = fresh_cluster("config", "get", "k", "--timeout", "2")
    assert ended.exit_code in (1, 4)
    assert "--level local" in ended.stderr
    assert fresh_cluster("config", "get", "k", "--level", "local").stdout == "1\n"
