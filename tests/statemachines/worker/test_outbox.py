"""The worker's outbox: written reports survive every crash, and corruption is detected."""

from __future__ import annotations

from itertools import combinations
from pathlib import Path

import pytest

from paxos.storage.base import DirectoryInUse
from paxos.testing.disk import Crashed, ModelDisk, Unsynced
from statemachines.worker import outbox as task_outbox
from statemachines.worker.outbox import (
    Done,
    Failed,
    FileOutbox,
    MemoryOutbox,
    OutboxDamaged,
    OutboxFailed,
    Report,
)

OUTBOX_DIRECTORY = Path("/outbox")
FILE = OUTBOX_DIRECTORY / task_outbox.FILE_NAME
OWNER = "cluster/edge-1"


def opened(disk: ModelDisk, owner: str = OWNER) -> FileOutbox:
    return FileOutbox(OUTBOX_DIRECTORY, owner, disk)


def done(token: int, size: int = 3) -> Done:
    return Done(f"task-{token}", token, bytes([token % 256]) * size)


@pytest.mark.parametrize("kind", [FileOutbox, MemoryOutbox])
def test_outbox_keeps_unacknowledged_reports_in_order(kind: type) -> None:
    outbox = opened(ModelDisk()) if kind is FileOutbox else MemoryOutbox()
    failure = Failed("b", 2, "no camera: é", retry=True)
    outbox.write([done(3), failure, done(1)])
    assert list(outbox.pending) == [done(3), failure, done(1)]
    outbox.write([done(5)], settled=[3, 99])
    assert list(outbox.pending) == [failure, done(1), done(5)]
    with pytest.raises(ValueError, match="token 5 of task task-5 is already pending"):
        outbox.write([done(6), done(5)])
    assert list(outbox.pending) == [failure, done(1), done(5)]


def test_outbox_contents_survive_a_kill_or_power_loss() -> None:
    disk = ModelDisk()
    reports: list[Report] = [done(1), Failed("b", 2, "", retry=False)]
    opened(disk).write(reports)
    disk.kill()
    again = opened(disk)
    assert list(again.pending) == reports
    again.write([done(7, 70_000)], settled=[1])
    disk.power_cut()
    assert opened(disk).pending == (reports[1], done(7, 70_000))


def test_outbox_on_a_real_disk_persists_and_is_locked_exclusively(tmp_path: Path) -> None:
    first = FileOutbox(tmp_path / "deep" / "box", OWNER)
    first.write([done(1)])
    with pytest.raises(DirectoryInUse):
        FileOutbox(tmp_path / "deep" / "box", OWNER)
    first.close()
    second = FileOutbox(tmp_path / "deep" / "box", OWNER)
    assert second.pending == (done(1),)
    second.close()
    with pytest.raises(OutboxFailed, match="closed"):
        second.write([done(2)])


STEPS: list[tuple[list[Report], list[int]]] = [
    ([done(1), done(2, 1200)], []),
    ([done(3)], [1]),
    ([], [2]),
    ([done(4, 600), Failed("e", 5, "why", retry=True)], []),
]


def states_after(steps: list[tuple[list[Report], list[int]]]) -> list[tuple[Report, ...]]:
    box = MemoryOutbox()
    states = [box.pending]
    for reports, settled in steps:
        box.write(reports, settled)
        states.append(box.pending)
    return states


def run_steps(disk: ModelDisk) -> int:
    """Write every step, and return how many returned before the process died."""
    finished = 0
    try:
        box = opened(disk)
        for reports, settled in STEPS:
            box.write(reports, settled)
            finished += 1
    except Crashed:
        pass
    return finished


def subsets(unsynced: list[Unsynced]) -> list[tuple[Unsynced, ...]]:
    """Return all subsets or, if there are too many, only the smallest and the largest."""
    sizes = range(len(unsynced) + 1)
    if len(unsynced) > 8:
        sizes = [0, 1, 2, len(unsynced) - 1, len(unsynced)]  # type: ignore[assignment]
    return [subset for size in sizes for subset in combinations(unsynced, size)]


@pytest.mark.parametrize("rewrite_bytes", [1, 1024 * 1024])
def test_power_loss_at_any_disk_operation_loses_no_completed_write(
    monkeypatch: pytest.MonkeyPatch, rewrite_bytes: int
) -> None:
    monkeypatch.setattr(task_outbox, "REWRITE_BYTES", rewrite_bytes)
    states = states_after(STEPS)
    whole = ModelDisk()
    assert run_steps(whole) == len(STEPS)
    cuts = 0
    for step in range(whole.steps):
        crashed = ModelDisk()
        crashed.crash_at(step)
        finished = run_steps(crashed)
        for kept in subsets(crashed.unsynced()):
            disk = crashed.copy()
            disk.power_cut(kept)
            # A write in flight may or may not survive. A completed write must.
            assert opened(disk).pending in states[finished : finished + 2]
            cuts += 1
    assert cuts > 2 * whole.steps


def test_outbox_file_is_compacted_as_reports_are_acknowledged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(task_outbox, "REWRITE_BYTES", 4096)
    disk = ModelDisk()
    box = opened(disk)
    longest = 0
    for token in range(1, 300):
        box.write([done(token, 200)], settled=[token - 2])
        longest = max(longest, disk.size(FILE))
    assert longest < 4096 + 512
    assert disk.names(OUTBOX_DIRECTORY) == [task_outbox.FILE_NAME]
    disk.power_cut()
    assert opened(disk).pending == (done(298, 200), done(299, 200))


@pytest.mark.parametrize("short", [1, 19, 20, 30])
def test_outbox_completes_a_short_write(short: int) -> None:
    disk = ModelDisk()
    box = opened(disk)
    disk.script_writes([short])
    box.write([done(1, 100)])
    disk.power_cut()
    assert opened(disk).pending == (done(1, 100),)


def test_outbox_rejects_writes_after_a_failed_fsync() -> None:
    disk = ModelDisk()
    box = opened(disk)
    box.write([done(1)])
    disk.fail_sync()
    with pytest.raises(OutboxFailed, match="Input/output error"):
        box.write([done(2)])
    with pytest.raises(OutboxFailed, match="has already failed"):
        box.write([done(3)])
    disk.power_cut()
    assert opened(disk).pending == (done(1),)


def test_outbox_corrupted_before_its_last_batch_is_rejected() -> None:
    fresh = ModelDisk()
    box = opened(fresh)
    ends = [fresh.size(FILE)]
    for token in (1, 2):
        box.write([done(token, 40)])
        ends.append(fresh.size(FILE))
    for offset in range(ends[2]):
        disk = fresh.copy()
        disk.flip(FILE, offset, bit=offset % 8)
        if offset < ends[1]:
            with pytest.raises(OutboxDamaged, match="move the file away to continue without it"):
                opened(disk)
        else:  # indistinguishable from a torn write, which was never acknowledged
            assert opened(disk).pending == (done(1, 40),)


def test_truncated_outbox_drops_its_incomplete_batch() -> None:
    fresh = ModelDisk()
    box = opened(fresh)
    first = fresh.size(FILE)
    box.write([done(1, 40)])
    second = fresh.size(FILE)
    for size in range(first, second):
        disk = fresh.copy()
        disk.truncate(FILE, size)
        assert opened(disk).pending == ()
        assert disk.size(FILE) == first


def test_outbox_of_another_owner_or_format_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = ModelDisk()
    opened(disk).write([done(1)])
    disk.kill()
    with pytest.raises(OutboxDamaged, match="belongs to cluster/edge-1, not to cluster/edge-2"):
        opened(disk, "cluster/edge-2")
    with monkeypatch.context() as later:
        later.setattr(task_outbox, "FORMAT", 2)
        with pytest.raises(OutboxDamaged, match="unsupported format; this version"):
            opened(disk)
    assert opened(disk).pending == (done(1),)  # the file is unchanged and unlocked


def test_outbox_of_a_later_release_asks_for_an_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = ModelDisk()
    with monkeypatch.context() as later:
        later.setattr(task_outbox, "FORMAT", 2)
        opened(disk).write([done(1)])
    disk.kill()
    with pytest.raises(OutboxDamaged, match=r"upgrade this program$"):
        opened(disk)


def test_outbox_format_1_reads_its_golden_bytes() -> None:
    golden = bytes.fromhex(GOLDEN)
    disk = ModelDisk()
    disk.make_directory(OUTBOX_DIRECTORY)
    disk.create(FILE).write_durably([golden], 0)
    disk.sync_directory(OUTBOX_DIRECTORY)
    assert opened(disk).pending == (Failed("b", 2, "why", retry=True), done(3))


GOLDEN = (
    "504f4201000000120000000000000000d8486cb5919201ae636c75737465722f656467652d31504f42010000001a"
    "0000000000000001b513c0d6929401a67461736b2d3101c4030101019502a16202a3776879c3504f420100000013"
    "00000000000000029c5a0fb3929401a67461736b2d3303c403030303920301"
)


def test_outbox_of_a_restored_cluster_keeps_its_reports() -> None:
    disk = ModelDisk()
    opened(disk).write([done(1)])
    disk.kill()
    outbox = FileOutbox(FILE.parent, "restored/edge-1", disk, former_owners=["cluster/edge-1"])
    assert outbox.pending == (done(1),)


def test_outbox_without_reports_takes_a_new_owner() -> None:
    disk = ModelDisk()
    opened(disk)
    disk.kill()
    assert opened(disk, "restored/edge-1").pending == ()
