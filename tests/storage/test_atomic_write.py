"""``write_atomically``: permissions, leftovers, symlinks, concurrent writers and fsync order."""

import os
import stat

import pytest

from paxos.storage import disk
from paxos.storage.disk import unique_temp_name, write_atomically


@pytest.fixture
def path(tmp_path):
    (tmp_path / "file").write_bytes(b"old")
    return tmp_path / "file"


def contents(directory):
    return {each.name: each.read_bytes() for each in directory.iterdir()}


@pytest.mark.parametrize(
    ("options", "expected"), [({}, 0o600), ({"mode": 0o644}, 0o644), ({"mode": None}, 0o640)]
)
def test_mode_applies_from_the_first_byte_despite_a_leftover(path, options, expected):
    def chunks():
        assert stat.S_IMODE(temp_path.stat().st_mode) == expected
        yield b"new"

    temp_path = path.with_name("file.tmp")
    temp_path.write_bytes(b"torn")
    temp_path.chmod(0o666)
    umask = os.umask(0o027)
    try:
        write_atomically(path, chunks(), **options)
    finally:
        os.umask(umask)
    assert stat.S_IMODE(path.stat().st_mode) == expected
    assert contents(path.parent) == {"file": b"new"}


@pytest.mark.parametrize("link", ["key", "key.tmp"])
def test_symlink_is_not_followed(path, link):
    path.with_name(link).symlink_to(path)
    write_atomically(path.with_name("key"), [b"new"])
    assert contents(path.parent) == {"file": b"old", "key": b"new"}


@pytest.mark.parametrize("error", [OSError, KeyboardInterrupt])
def test_failed_write_leaves_only_the_old_file(path, error):
    def chunks():
        yield b"new"
        raise error

    with pytest.raises(error):
        write_atomically(path, chunks())
    assert contents(path.parent) == {"file": b"old"}


def test_concurrent_writers_with_unique_names_both_succeed(path):
    def chunks():
        yield b"fir"
        write_atomically(path, [b"second"], temp_name=unique_temp_name(path))
        assert path.read_bytes() == b"second"
        yield b"st"

    write_atomically(path, chunks(), temp_name=unique_temp_name(path))
    assert contents(path.parent) == {"file": b"first"}


def test_file_is_fsynced_before_the_rename_and_the_directory_after_it(path, monkeypatch):
    def record(descriptor):
        fsyncs.append((os.fstat(descriptor).st_ino, contents(path.parent)))

    fsyncs = []
    monkeypatch.setattr(disk, "full_fsync", record)
    write_atomically(path, [b"new"])
    assert fsyncs == [
        (path.stat().st_ino, {"file": b"old", "file.tmp": b"new"}),
        (path.parent.stat().st_ino, {"file": b"new"}),
    ]
