"""Stores, file names, coverage and expiry, in a directory and on a real S3 server."""

from __future__ import annotations

import secrets
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.archive.coverage import log_chain, restorable_ranges
from paxos.archive.errors import ArchiveUnreachable, HistoryCorrupt
from paxos.archive.files import ClusterArchive
from paxos.archive.format import FileInfo, parse_key
from paxos.archive.settings import read_archive_setting
from paxos.archive.store import CHUNK_BYTES, open_store
from paxos.archive.timeline import Timeline
from paxos.core.consensus.replicated_clock import Moment
from paxos.core.errors import ConfigurationInvalid
from paxos.input.quantities import timestamp_text
from tests.archive.s3_server import BUCKET, point_at

CLUSTER, OTHER = "a" * 32, "b" * 32
ON_S3 = pytest.param("s3", marks=pytest.mark.slow)


@pytest.fixture(params=["directory", ON_S3])
def location(request, tmp_path, monkeypatch):
    if request.param == "directory":
        return str(tmp_path / "archive")
    point_at(monkeypatch, request.getfixturevalue("s3_port"))
    return f"s3://{BUCKET}/{secrets.token_hex(4)}"


def log(first, last):
    return FileInfo(last, first, first, last, 0)


def snapshot(slot, replicated_time=0):
    return FileInfo(slot, 0, slot, slot, replicated_time)


def write(archive, *files):
    for file in files:
        archive.write(file, [b"body"], "")


def slots(files):
    return [(file.first, file.last) for file in files]


def test_file_of_several_chunks_is_read_back(location):
    store, data = open_store(location), secrets.token_bytes(2 * CHUNK_BYTES + 5)
    store.write("a/b", (data[start : start + 100_000] for start in range(0, len(data), 100_000)))
    assert b"".join(store.read("a/b")) == data
    assert (store.directories(), list(store.keys("a"))) == (["a"], [("a/b", len(data))])


def test_write_that_fails_halfway_leaves_no_file(location):
    def chunks():
        yield bytes(CHUNK_BYTES + 1)
        raise LookupError("the snapshot is gone")

    with pytest.raises((LookupError, ArchiveUnreachable), match="the snapshot is gone"):
        open_store(location).write("a/b", chunks())
    assert list(open_store(location).keys("a")) == []


@pytest.mark.slow
def test_listing_follows_pages_and_starts_after_any_slot(location):
    archive = ClusterArchive(location, CLUSTER)
    files = [log(slot, slot) for slot in (*range(1, 1100), 999_999, 10**6, 10**9)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda file: write(archive, file), files))
    for after in (0, 1, 998, 999, 1000, 5000, 999_999, 10**6, 10**9):
        assert slots(archive.list_log(after)) == slots(f for f in files if f.last > after)


def test_empty_or_deleted_file_is_corrupt_and_not_an_outage(location):
    archive = ClusterArchive(location, CLUSTER)
    open_store(archive.location).write(log(1, 1).key, [])
    for file in (*archive.list_log(), log(2, 2)._replace(size=9)):
        with pytest.raises(HistoryCorrupt):
            archive.read_log(file)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bucket", "variable", "value", "fact"),
    [
        ("absent", "AWS_REGION", "us-east-1", "NoSuchBucket"),
        (BUCKET, "AWS_SECRET_ACCESS_KEY", "wrong", "403"),
        (BUCKET, "AWS_ALLOW_HTTP", "false", "AWS_ALLOW_HTTP"),
        (BUCKET, "AWS_ALLOW_HTTP", "perhaps", "perhaps"),
    ],
)
def test_s3_mistake_is_one_line_that_names_it(s3_port, monkeypatch, bucket, variable, value, fact):
    point_at(monkeypatch, s3_port)
    monkeypatch.setenv(variable, value)
    with pytest.raises(ArchiveUnreachable, match=fact) as caught:
        ClusterArchive(f"s3://{bucket}/shop", CLUSTER).list_log()
    assert "\n" not in str(caught.value)


def test_expiry_keeps_every_retained_slot_and_every_foreign_file(location):
    archive, other = ClusterArchive(location, CLUSTER), ClusterArchive(location, OTHER)
    files = [log(1, 10), log(11, 20), log(15, 25), log(26, 40)]
    files += [snapshot(10, 100), snapshot(20, 200), snapshot(30, 300)]
    write(archive, *files)
    write(other, *files)
    store, old = open_store(archive.location), log(1, 10).key
    foreign = ["log/notes.txt", "snapshots/mine.snapshot", f"{old}.bak", f"log/0/{old[4:]}"]
    for key in (*foreign, f"{old}.0123abcd.tmp"):
        store.write(key, [b"x"])
    archive.expire(archive.list_snapshots(), Moment(99, 10**18))
    archive.expire(archive.list_snapshots(), Moment(10**18, 9))
    assert len(archive.list_log() + archive.list_snapshots()) == len(files)
    archive.expire(archive.list_snapshots(), Moment(299, 35))
    kept = archive.list_log() + archive.list_snapshots()
    assert slots(kept) == [(15, 25), (26, 40), (0, 20), (0, 30)]
    keys = {key for prefix in ("log", "snapshots") for key, _ in store.keys(prefix)}
    assert keys == {*foreign, *(file.key for file in kept)}
    assert len(other.list_log() + other.list_snapshots()) == len(files)


def test_nothing_expires_behind_a_corrupt_snapshot_or_without_replicated_time(location):
    archive = ClusterArchive(location, CLUSTER)
    write(archive, log(1, 10), log(11, 20), snapshot(10))
    archive.expire(archive.list_snapshots(), Moment(10**18, 10**18))
    open_store(archive.location).write(snapshot(20, 200).key, [b"rot"])
    with pytest.raises(HistoryCorrupt, match="nothing expires"):
        archive.expire(archive.list_snapshots(), Moment(10**18, 10**18))
    assert len(archive.list_log() + archive.list_snapshots()) == 4


_slots = st.integers(1, 30)


@pytest.mark.slow
@given(st.lists(st.tuples(_slots, st.integers(0, 6))), st.sets(_slots))
def test_ranges_and_chains_cover_exactly_the_reachable_slots(spans, snapshots):
    logs = [log(first, first + length) for first, length in spans]
    files = [*logs, *map(snapshot, snapshots)]
    reachable = {0}
    for slot in range(1, 40):
        is_logged = any(file.first <= slot <= file.last for file in logs)
        if slot in snapshots or (slot - 1 in reachable and is_logged):
            reachable.add(slot)
    covered = [s for each in restorable_ranges(files) for s in range(each.first, each.last + 1)]
    assert covered == sorted(reachable - {0})
    for slot in reachable:
        after = max((each for each in snapshots if each <= slot), default=0)
        for file in log_chain(files, after, slot):
            assert file.first <= after + 1 <= file.last
            after = file.last
        assert after >= slot
    assert all(parse_key(file.key) == file for file in files)


@pytest.mark.parametrize(
    ("value", "fact"),
    [
        ("s3://bucket?retention=7", "at least 1h"),
        ("s3://bucket?retention=1m", "at least 1h"),
        ("s3://bucket?retention=week", "not a duration"),
        ("s3://bucket?region=eu", "only parameter"),
        ("s3://", "neither a directory"),
        ("s3:/bucket", "neither a directory"),
        ("https://bucket.example/shop", "AWS_ENDPOINT_URL"),
        ("s3://key:secret@bucket/a b", "'bucket/a b'"),
        (f"s3://bucket/shop/{CLUSTER}", "use s3://bucket/shop$"),
        ("/data/archive", "inside the data directory"),
    ],
)
def test_invalid_setting_names_the_fix(value, fact):
    with pytest.raises(ConfigurationInvalid, match=fact):
        read_archive_setting(value, "/data")


def test_setting_defaults_to_the_variable_and_seven_days(monkeypatch):
    monkeypatch.setenv("PAXOS_ARCHIVE", "s3://bucket/shop/")
    assert read_archive_setting(None, "/data") == ("s3://bucket/shop", 7 * 86_400 * 10**6)
    assert read_archive_setting("/data2?retention=2h", "/data") == ("/data2", 7200 * 10**6)
    assert read_archive_setting("", "/data") is None


def test_time_within_a_small_clock_correction_means_its_first_occurrence():
    start = 2 * 10**15
    times = [start + offset for offset in (0, 300_000, 100_000, 400_000)]
    files = [FileInfo(slot, slot, time, time, 0) for slot, time in enumerate(times, 1)]
    timeline = Timeline(SimpleNamespace(files=files))
    points = (100_000, 200_000, 350_000, 400_000)
    assert [timeline.resolve(timestamp_text(start + each)) for each in points] == [1, 1, 3, 4]


@pytest.mark.parametrize(("is_corrupt", "slot"), [(False, 3), (True, 1)])
def test_time_between_two_files_includes_the_no_ops_before_the_next_batch(is_corrupt, slot):
    start = 2 * 10**15
    files = [FileInfo(1, 1, start, start, 0), FileInfo(4, 2, start + 9, start + 9, 0)]

    def read_log(_):
        if is_corrupt:
            raise HistoryCorrupt("wrong checksum")
        times = {2: 0, 3: 0, 4: start + 9}
        return None, [SimpleNamespace(slot=each, time=time) for each, time in times.items()]

    timeline = Timeline(SimpleNamespace(files=files, read_log=read_log))
    assert timeline.resolve(timestamp_text(start + 5)) == slot


def test_verification_holds_one_chunk_of_a_file_in_memory(tmp_path):
    archive, file = ClusterArchive(str(tmp_path), CLUSTER), FileInfo(1, 0, 1, 1, 1)
    settings = "#" * 100_000  # a header may be longer than a piece
    archive.write(file, [bytes(CHUNK_BYTES)] * 3, settings)
    (listed,) = archive.list_snapshots()
    tracemalloc.start()
    try:
        assert archive.verify(listed).cluster_file == settings
        assert tracemalloc.get_traced_memory()[1] < 1.25 * CHUNK_BYTES
    finally:
        tracemalloc.stop()
