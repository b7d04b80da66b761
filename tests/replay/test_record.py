"""The files of the results record: trust, rotation, and failed writes."""

from __future__ import annotations

import os
from contextlib import suppress

import pytest

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import Held
from paxos.core.consensus.value import Value
from paxos.replay.history import History
from paxos.replay.record import (
    ALL_SLOTS,
    RESULTS_GLOB,
    NodeRun,
    RecordWriter,
    read_record,
    value_checksum,
)


def writer_of(directory, number=1):
    run = NodeRun(number, "c", 6, 8, 10, 10, ("shop",), ())
    return RecordWriter(directory, run, read_record(directory, "c"))


def write(writer, slots, trusted=None, compacted_through=0):
    for slot in slots:
        writer.add_results(slot, 0, [b"1 1", b"result %d" % slot])
    writer.add_state_digests(slot, {"shop": b"digest"})
    writer.flush(slot, trusted or (slot, slot), compacted_through)


def slots(entries):
    return sorted(entries.results), sorted(entries.states)


def test_restart_discards_untrusted_entries(tmp_path):
    write(writer_of(tmp_path), [1, 2, 3], trusted=(2, 0))
    record = read_record(tmp_path, "c")
    assert (slots(record.entries), slots(record.trusted)) == (([1, 2, 3], [3]), ([1, 2], []))
    write(writer_of(tmp_path, 2), [4])
    record = read_record(tmp_path, "c")
    assert slots(record.entries) == slots(record.trusted) == ([1, 2, 4], [4])


def test_entries_in_a_rotated_results_file_can_be_marked_untrusted(tmp_path):
    writer = writer_of(tmp_path)
    write(writer, [1, 2])
    write(writer, [3], trusted=(1, 0), compacted_through=1)
    assert len(list(tmp_path.glob(RESULTS_GLOB))) == 2
    assert slots(read_record(tmp_path, "c").trusted) == ([1], [])


def test_results_file_of_another_cluster_is_ignored(tmp_path):
    write(writer_of(tmp_path), [1])
    record = read_record(tmp_path, "other")
    assert (record.run, record.valid_bytes, slots(record.entries)) == (None, 0, ([], []))


@pytest.mark.parametrize("restarts", [False, True])
def test_compaction_prunes_recorded_results_only_for_compacted_slots(tmp_path, restarts):
    writer = writer_of(tmp_path)
    for slot in range(1, 101):
        compacted_through = max(0, slot // 10 * 10 - 15)
        write(writer, [slot], compacted_through=compacted_through)
        kept = read_record(tmp_path, "c").entries.results
        assert set(range(compacted_through + 1, slot + 1)) <= set(kept)
        assert len(kept) <= 45
        if restarts and slot % 7 == 0:
            writer = writer_of(tmp_path, slot)


def test_results_are_kept_at_any_size_while_the_log_has_their_slots(tmp_path):
    writer = writer_of(tmp_path)
    for slot in range(1, 4):
        writer.add_results(slot, 0, [bytes(40 * 1024 * 1024)])
        writer.flush(slot, (slot, slot), 0)
    assert list(read_record(tmp_path, "c").trusted.results) == [1, 2, 3]


def test_results_that_are_appended_between_flushes_are_readable_and_trusted(tmp_path):
    writer = writer_of(tmp_path)
    assert not writer.write_buffer()
    write(writer, [1], trusted=(ALL_SLOTS, ALL_SLOTS))
    writer.add_results(2, 0, [b"result"])
    assert writer.write_buffer()
    assert list(read_record(tmp_path, "c").trusted.results) == [1, 2]


def test_entries_after_an_incomplete_write_are_readable(tmp_path, monkeypatch):
    writer, pwrite = writer_of(tmp_path), os.pwrite
    write(writer, [1])
    with monkeypatch.context() as disk_full:
        disk_full.setattr(os, "pwrite", lambda file, data, at: pwrite(file, data[:9], at))
        with pytest.raises(OSError, match="incomplete"):
            write(writer, [2])
    write(writer, [3])
    assert slots(read_record(tmp_path, "c").trusted) == ([1, 3], [1, 3])


def test_results_file_deleted_at_runtime_is_recreated(tmp_path):
    writer = writer_of(tmp_path)
    write(writer, [1])
    writer.path.unlink()
    write(writer, [2])
    assert slots(read_record(tmp_path, "c").trusted) == ([2], [2])


def test_undecided_slot_is_replayed_only_if_the_node_applied_the_same_value(tmp_path):
    applied, outvoted = Value(5, b"batch"), Value(6, b"batch")
    writer = writer_of(tmp_path)
    for slot in (1, 2):
        writer.add_results(slot, value_checksum(applied), [])
    writer.flush(2, (0, 0), 0)
    held = {1: Held(Ballot(1, 1), applied, False), 2: Held(Ballot(1, 1), outvoted, False)}
    history = History(tmp_path, held, (), None, read_record(tmp_path, "c"), False)
    assert list(history.iter_decided_values(0)) == [(1, applied)]


def test_results_file_stores_the_last_slot_of_each_python_version(tmp_path, monkeypatch):
    for number, python in enumerate(["3.11", "3.11", "3.12"], 1):
        monkeypatch.setattr("paxos.replay.record.PYTHON_VERSION", python)
        write(writer_of(tmp_path, number), [number])
    assert read_record(tmp_path, "c").python_versions == {"3.11": 2, "3.12": 3}


def test_purge_keeps_later_results_their_trust_and_what_is_written_meanwhile(tmp_path):
    write(writer_of(tmp_path), [1, 2, 3, 4], trusted=(3, 0))
    writer = writer_of(tmp_path, 2)
    write(writer, [5], compacted_through=1)
    with writer.purging(2) as filter_files:
        write(writer, [6], compacted_through=6)  # a rotation would drop slot 3 early
        filter_files()
        write(writer, [7])
    write(writer, [8])
    assert slots(read_record(tmp_path, "c").trusted) == ([3, 5, 6, 7, 8], [5, 6, 7, 8])
    assert not any(b"result 2" in path.read_bytes() for path in tmp_path.iterdir())


def test_purge_that_is_interrupted_loses_no_result(tmp_path):
    writer = writer_of(tmp_path)
    write(writer, [1, 2])
    with suppress(KeyboardInterrupt), writer.purging(1) as filter_files:
        filter_files()
        raise KeyboardInterrupt
    write(writer, [3])
    assert slots(read_record(tmp_path, "c").trusted)[0] == [1, 2, 3]
