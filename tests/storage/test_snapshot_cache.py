"""The caches beside a snapshot: verification, disk use, full disks and deletion."""

import pytest

from paxos.storage import snapshot_cache
from paxos.storage.inspection import inspect
from paxos.storage.snapshot_cache import FREE_BYTES_MIN, CacheUnusable, find_caches
from paxos.testing.snapshot_checks import save
from tests.storage.test_snapshots import DIRECTORY, disk_with_log, opened

CHUNKS = [b"first", b"second" * 3, b"third"]
LARGE = [bytes(100_000)] * 3


class Cached:
    """A storage with one snapshot and its cache."""

    def __init__(self, chunks=CHUNKS):
        self.disk = disk_with_log()
        self.storage = opened(self.disk)
        self.name = save(self.storage, 5, 100)
        self.caches = self.storage.snapshot_caches
        self.caches.write(self.name, "m", chunks)
        (self.path,) = (DIRECTORY / each for each in self.files())

    def files(self):
        return find_caches(self.disk, DIRECTORY)

    def read(self, machine="m"):
        """Return the chunks, and whether the cache was then refused."""
        chunks = []
        try:
            chunks.extend(self.caches.read(self.name, machine))
        except CacheUnusable:
            return chunks, True
        return chunks, False

    def restart(self):
        self.disk.kill()
        self.storage = opened(self.disk)
        self.caches = self.storage.snapshot_caches

    def leave_free(self, size):
        self.disk.capacity = 10**12
        self.disk.capacity -= self.disk.free_bytes(DIRECTORY) - size


def test_cache_survives_a_restart_and_counts_toward_disk_use():
    cached = Cached()
    cached.restart()
    assert (cached.read(), cached.read("other")) == ((CHUNKS, False), ([], False))
    before = cached.storage.disk_bytes, inspect(DIRECTORY, disk=cached.disk).disk_bytes
    size = cached.disk.size(cached.path)
    assert cached.caches.clear()
    after = cached.storage.disk_bytes, inspect(DIRECTORY, disk=cached.disk).disk_bytes
    assert before == tuple(each + size for each in after)


def test_any_flipped_bit_or_cut_yields_only_earlier_chunks():
    cached = Cached()
    size = cached.disk.size(cached.path)
    for offset in range(size):
        cached.disk.flip(cached.path, offset)
        chunks, is_refused = cached.read()
        assert is_refused
        assert chunks in (CHUNKS[:0], CHUNKS[:1], CHUNKS[:2])
        cached.disk.flip(cached.path, offset)
    for length in reversed(range(size)):
        cached.disk.truncate(cached.path, length)
        assert cached.read()[0] in (CHUNKS[:0], CHUNKS[:1], CHUNKS[:2])


def test_cache_of_another_release_is_refused(monkeypatch):
    cached = Cached()
    monkeypatch.setattr(snapshot_cache, "version", lambda: "99.0")
    assert cached.read() == ([], True)


def test_cache_that_was_copied_from_another_snapshot_is_refused():
    cached = Cached()
    old = cached.disk.read(cached.path)
    cached.name = save(cached.storage, 6, 100)
    assert cached.files() == {}
    cached.caches.write(cached.name, "m", CHUNKS)
    cached.disk.overwrite(DIRECTORY / next(iter(cached.files())), 0, old)
    assert cached.read() == ([], True)


def test_cache_of_an_earlier_snapshot_is_not_written_and_is_deleted_at_the_start():
    cached = Cached()
    save(cached.storage, 6, 100)
    cached.caches.write(cached.name, "m", CHUNKS)
    assert cached.files() == {}
    cached.disk.create(cached.path).close()  # as a release without caches leaves it
    cached.restart()
    assert cached.files() == {}


def test_crash_before_the_next_snapshot_is_published_keeps_only_the_previous_cache():
    cached = Cached()
    cached.caches.write(cached.name._replace(through=6), "m", LARGE, is_next=True)
    assert len(cached.files()) == 2
    cached.restart()
    assert (list(cached.files()), cached.read()) == ([cached.path.name], (CHUNKS, False))


@pytest.mark.parametrize("through", [5, 6], ids=["latest", "next"])
def test_purge_deletes_a_cache_that_is_being_written(through):
    cached = Cached()

    def chunks():
        yield b"secret"
        cached.storage.finish_purge(7)
        yield b"secret"

    cached.caches.write(cached.name._replace(through=through), "m", chunks(), through == 6)
    assert (cached.files(), cached.caches.disk_bytes) == ({}, 0)


def test_cache_is_not_written_with_little_free_space():
    cached = Cached()
    cached.leave_free(FREE_BYTES_MIN + 50_000)
    with pytest.raises(CacheUnusable, match="too little free space"):
        cached.caches.write(cached.name, "m", LARGE)
    assert (cached.files(), cached.caches.disk_bytes) == ({}, 0)


@pytest.mark.parametrize("free_bytes_min", [FREE_BYTES_MIN, 0], ids=["disk", "quota"])
def test_snapshot_takes_the_space_of_the_cache(free_bytes_min, monkeypatch):
    monkeypatch.setattr(snapshot_cache, "FREE_BYTES_MIN", free_bytes_min)
    cached = Cached(LARGE)
    cached.leave_free(10_000)
    name = save(cached.storage, 6, 200_000)
    assert (cached.storage.snapshots[-1], cached.files()) == (name, {})


@pytest.mark.parametrize("free_bytes_min", [FREE_BYTES_MIN, 0], ids=["disk", "quota"])
def test_start_on_a_full_disk_takes_the_space_of_the_cache(free_bytes_min, monkeypatch):
    monkeypatch.setattr(snapshot_cache, "FREE_BYTES_MIN", free_bytes_min)
    cached = Cached(LARGE)
    cached.leave_free(0)
    cached.restart()
    assert cached.files() == {}


def test_failed_fsync_of_a_cache_deletes_it_and_does_not_stop_the_storage(monkeypatch):
    monkeypatch.setattr(snapshot_cache, "_FSYNC_INTERVAL_BYTES", 1000)
    cached = Cached()
    cached.disk.fail_sync()
    with pytest.raises(CacheUnusable, match="cannot be written"):
        cached.caches.write(cached.name, "m", LARGE)
    assert cached.files() == {}
    assert save(cached.storage, 6, 100).through == 6
