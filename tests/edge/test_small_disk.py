"""An edge on a small disk sends, writes and follows many times the disk's size."""

from __future__ import annotations

import shutil
import sys
from types import SimpleNamespace

import pytest

from paxos.core.limits import Limits
from paxos.edge import data_directory
from paxos.edge.disk_budget import DISK_BYTES_MIN, DiskUsage
from paxos.runtime.disk.log_writer import min_free_bytes
from paxos.storage.base import StorageError
from paxos.storage.batches import usable_bytes
from paxos.storage.deferred_start import SEGMENT_BYTES
from paxos.storage.segment_format import BLOCK_BYTES, BODY_BYTES_MAX
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.requests import put_command
from tests.small_disks import MIB, edge_outlasts_its_history, run_scenario, run_with_disk
from tests.statemachines.config_copy.replication import at, follow


@pytest.mark.parametrize(
    ("disk_bytes", "count", "size", "concurrency"),
    [
        pytest.param(DISK_BYTES_MIN, 120, MIB // 8, 4, marks=pytest.mark.slow, id="smallest disk"),
        pytest.param(DISK_BYTES_MIN, 15_000, 20, 1, marks=pytest.mark.nightly, id="tiny commands"),
        pytest.param(60 * MIB, 100, 2_000_000, 8, marks=pytest.mark.nightly, id="large bursts"),
        pytest.param(120 * MIB, 8192, MIB // 8, 4, marks=pytest.mark.nightly, id="1 GiB"),
    ],
)
def test_drained_edge_accepts_commands_after_every_outage(
    tmp_path, disk_bytes, count, size, concurrency
):
    program = (sys.executable, "-m", "tests.edge.small_disk_site")
    run_with_disk(tmp_path / "disk", disk_bytes, *program, tmp_path, count, size, concurrency)


@pytest.mark.parametrize(
    ("disk_bytes", "writer", "size", "count", "keys"),
    [
        pytest.param(DISK_BYTES_MIN, "cloud", 100_000, 400, 1, marks=pytest.mark.slow),
        pytest.param(DISK_BYTES_MIN, "site", MIB, 60, 1, marks=pytest.mark.nightly),
        pytest.param(DISK_BYTES_MIN, "site", 4000, 5000, 20, marks=pytest.mark.nightly),
        pytest.param(48 * MIB, "cloud", MIB, 100, 5, marks=pytest.mark.nightly),
        pytest.param(100 * MIB, "site", 400_000, 300, 1, marks=pytest.mark.nightly),
    ],
)
def test_history_never_fills_the_disk_of_a_relay(tmp_path, disk_bytes, writer, size, count, keys):
    arguments = {"writer": writer, "size": size, "count": count, "keys": keys}
    run_scenario(edge_outlasts_its_history, tmp_path, disk_bytes, **arguments)


def test_history_does_not_count_against_the_send_queue():
    source, copy = EdgeConfig(), ConfigCopy()
    for _ in range(60):
        source.apply(put_command("a/prices", bytes(500_000)), at())
        follow(source, copy)
    assert DiskUsage(120 * MIB, 0, ()).queue_budget(copy.copy_bytes) >= 25 * MIB


def test_new_edge_refuses_a_disk_on_which_it_could_never_send(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=20 * MIB))
    with pytest.raises(StorageError, match=r"needs 28 MiB.* only 20 MiB"):
        data_directory.bootstrap_or_load(tmp_path)


def test_one_segment_of_an_edge_has_room_for_the_largest_submission():
    assert usable_bytes(0, SEGMENT_BYTES - BLOCK_BYTES, BODY_BYTES_MAX) >= min_free_bytes(Limits())
