"""A node keeps working on a file system that holds two snapshots and three segments."""

from __future__ import annotations

import pytest

from tests.small_disks import (
    MIB,
    disk_for,
    node_downloads_beside_its_snapshots,
    node_outlasts_its_snapshots,
    run_scenario,
)


@pytest.mark.parametrize(
    ("keys", "size", "count"),
    [
        pytest.param(20, MIB, 150, marks=pytest.mark.slow),
        pytest.param(100, 1_000_000, 500, marks=pytest.mark.nightly),
        pytest.param(1000, 20_000, 8000, marks=pytest.mark.nightly),
    ],
)
def test_node_accepts_writes_and_deletions_at_a_constant_state(tmp_path, keys, size, count):
    disk_bytes = disk_for(keys, size)
    run_scenario(
        node_outlasts_its_snapshots, tmp_path, disk_bytes, keys=keys, size=size, count=count
    )


@pytest.mark.nightly
def test_node_with_two_snapshots_downloads_another(tmp_path):
    disk_bytes = disk_for(20, MIB)
    run_scenario(node_downloads_beside_its_snapshots, tmp_path, disk_bytes, keys=20, size=MIB)
