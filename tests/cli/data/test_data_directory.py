"""Commands that take a data directory also accept the directory that contains it."""

import pytest

from tests.cli.replicas import paxos


@pytest.mark.parametrize("command", ["inspect", "scrub", "incident"])
def test_parent_directory_with_one_node_resolves_to_its_data_directory(tmp_path, command):
    parent = tmp_path / "data"
    assert paxos("init", str(parent), "--replicas", "1").exit_code == 0
    (parent / "node-7.old").mkdir()
    (parent / "node-7.old" / "identity").touch()
    result = paxos(command, str(parent))
    assert result.exit_code == paxos(command, str(parent / "node-1")).exit_code
    assert str(parent / "node-1") in result.stdout + result.stderr


def test_parent_directory_with_several_nodes_is_rejected_with_an_example(tmp_path):
    assert paxos("init", str(tmp_path / "data"), "--replicas", "3").exit_code == 0
    result = paxos("inspect", str(tmp_path / "data"))
    assert result.exit_code == 2
    assert str(tmp_path / "data" / "node-1") in result.stderr
