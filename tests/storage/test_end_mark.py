"""The end mark on a real file system: which ways of copying a log it detects."""

import shutil

import pytest

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import PromisedRecord
from paxos.storage.base import Identity
from paxos.storage.end_mark import (
    END_MARK_NAME,
    accept_file_copy,
    allow_any_location,
    forbid_other_locations,
    is_file_copy,
)
from paxos.storage.scrub import scrub
from paxos.storage.segment_format import BLOCK_BYTES
from paxos.storage.segments import create, open_segments

IDENTITY = Identity("c0ffee", 3, 99)


def run(log, while_running=lambda: None):
    storage = open_segments(log, IDENTITY, segment_bytes=16 * BLOCK_BYTES)
    try:
        storage.load()
        while_running()
        for round_ in range(1, 4):
            storage.append([PromisedRecord(Ballot(round_, 1))])
            storage.sync()
    finally:
        storage.close()


@pytest.fixture
def log(tmp_path):
    create(tmp_path / "log", IDENTITY)
    return tmp_path / "log"


def test_restarted_or_renamed_log_is_no_copy(log):
    for _ in range(3):
        run(log)
        assert not is_file_copy(log, IDENTITY)
    for path in log.iterdir():
        path.chmod(0o660)
    assert not is_file_copy(log.rename(log.with_name("renamed")), IDENTITY)


def test_copy_is_detected_until_it_is_accepted_and_so_is_a_copy_of_that(log):
    run(log)
    copy = shutil.copytree(log, log.with_name("copy"))
    assert is_file_copy(copy, IDENTITY)
    accept_file_copy(copy, IDENTITY)
    assert not is_file_copy(copy, IDENTITY)
    assert scrub(copy).is_intact
    assert is_file_copy(shutil.copytree(copy, log.with_name("second")), IDENTITY)


def test_copy_of_a_running_log_is_detected_when_it_overwrites_the_files_in_place(log):
    backup = log.with_name("backup")
    run(log, lambda: shutil.copytree(log, backup))
    shutil.copytree(backup, log, dirs_exist_ok=True)
    assert is_file_copy(log, IDENTITY)


def test_log_may_be_copied_to_its_host_only_before_its_first_run(log):
    assert not is_file_copy(shutil.copytree(log, log.with_name("new")), IDENTITY)
    run(log)
    allow_any_location(log, IDENTITY)
    host = shutil.copytree(log, log.with_name("host"))
    assert not is_file_copy(host, IDENTITY)
    run(host)
    assert is_file_copy(shutil.copytree(host, log.with_name("backup")), IDENTITY)


def test_copy_of_an_unopened_log_is_detected_if_it_was_created_on_its_host(log):
    forbid_other_locations(log, IDENTITY)
    assert not is_file_copy(log, IDENTITY)
    assert is_file_copy(shutil.copytree(log, log.with_name("copy")), IDENTITY)


@pytest.mark.parametrize("damage", ["missing", "corrupt"])
def test_log_without_its_mark_may_have_lost_a_promise_at_every_start(log, damage):
    run(log)
    if damage == "missing":
        (log / END_MARK_NAME).unlink()
    else:
        (log / END_MARK_NAME).write_bytes(bytes(512))
    for _ in range(2):
        report = scrub(log)
        assert report.damage.hides_promise
        assert f"log-end: the file is {damage}" in report.findings[0]
        storage = open_segments(log, IDENTITY)
        assert storage.load().damage.hides_promise
        storage.close()


def test_zeroed_tail_of_a_stopped_log_fails_the_scrub(log):
    run(log)
    with max(log.glob("segment-*.log")).open("r+b") as file:
        file.seek(3 * BLOCK_BYTES)
        file.write(bytes(2 * BLOCK_BYTES))
    report = scrub(log)
    assert report.damage.hides_promise
    assert "batch 4 was durable" in report.findings[0]
