"""An edge on a small disk sends many times the disk's size, and each command arrives once."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos.core.limits import Limits
from paxos.edge import data_directory
from paxos.edge.disk_budget import DISK_BYTES_MIN
from paxos.runtime.disk.log_writer import min_free_bytes
from paxos.storage.base import StorageError
from paxos.storage.batches import usable_bytes
from paxos.storage.deferred_start import SEGMENT_BYTES
from paxos.storage.segment_format import BLOCK_BYTES, BODY_BYTES_MAX

MIB = 2**20


def run_with_disk(disk, size, *command):
    """Run a command in a mount namespace in which ``disk`` is a file system of this size."""
    script = f'mount -t tmpfs -o size={size} tmpfs "$0" && exec "$@"'
    return subprocess.run(
        ["unshare", "-rm", "sh", "-c", script, disk, *map(str, command)],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )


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
    disk = tmp_path / "disk"
    disk.mkdir()
    if not shutil.which("unshare") or run_with_disk(disk, disk_bytes, "true").returncode:
        pytest.skip("this system gives us no mount namespace")
    program = (sys.executable, "-m", "tests.edge.small_disk_site")
    ended = run_with_disk(disk, disk_bytes, *program, tmp_path, count, size, concurrency)
    assert ended.returncode == 0, ended.stderr[-5000:]
    print(ended.stdout)


def test_new_edge_refuses_a_disk_on_which_it_could_never_send(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=20 * MIB))
    with pytest.raises(StorageError, match=r"needs 28 MiB.* only 20 MiB"):
        data_directory.bootstrap_or_load(tmp_path)


def test_one_segment_of_an_edge_has_room_for_the_largest_submission():
    assert usable_bytes(0, SEGMENT_BYTES - BLOCK_BYTES, BODY_BYTES_MAX) >= min_free_bytes(Limits())
