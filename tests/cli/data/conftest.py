"""A fixture that backs up the shared TCP cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.replicas import Replicas, json_lines


@pytest.fixture(scope="module")
def backup(tcp_cluster: Replicas, tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("backup") / "b.backup"
    assert tcp_cluster("config", "put", "backup-test", "needle-in-the-backup").exit_code == 0
    (told,) = json_lines(tcp_cluster("backup", str(file), "--json"))
    assert told["cluster_id"] == tcp_cluster.founded["cluster_id"]
    assert told["through"] > 0
    return file
