"""Files that hold the replicated state are private, whatever the umask is."""

from __future__ import annotations

import os

import pytest
from click.testing import CliRunner

import paxos
from paxos import cluster
from paxos.cli.data.backup import backup, restore
from paxos.testing.processes import free_base_port


@pytest.fixture
def _open_umask():
    before = os.umask(0)
    yield
    os.umask(before)


@pytest.mark.usefixtures("_open_umask")
@pytest.mark.parametrize("storage", ["segments", "sqlite"])
def test_backup_and_data_directories_have_owner_only_permissions(tmp_path, storage):
    machines = {"config": "statemachines.edge_config:EdgeConfig"}
    made = cluster.bootstrap_cluster(
        tmp_path / "old", replicas=1, machines=machines, base_port=free_base_port(1)
    )
    file, new = tmp_path / "backup", tmp_path / "new"
    with paxos.blocking.open_node(made, 1) as node:
        node.client.config.put("password", "secret")
        assert CliRunner().invoke(backup, [str(file), "--config", str(made.path)]).exit_code == 0
    options = ["--replicas", "1", "--storage", storage]
    assert CliRunner().invoke(restore, [str(file), str(new), *options]).exit_code == 0

    stored = [file, *new.glob("node-1/*.snap"), *new.glob("node-1/*log*")]
    assert len(stored) >= 3
    assert {path.stat().st_mode & 0o777 for path in stored} == {0o600}
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("*/node-1")} == {0o700}
