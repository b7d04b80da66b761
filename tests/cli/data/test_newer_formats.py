"""Data of a later release asks for an upgrade and stays unchanged. Corruption keeps its name."""

import shlex
import shutil
import sqlite3
from contextlib import closing, contextmanager

import pytest
from pydantic import SecretStr

import paxos
from paxos import typed
from paxos.archive import format as archive_format
from paxos.archive.errors import HistoryCorrupt
from paxos.codec import records, snapshot
from paxos.core.consensus.records import DecidedRecord
from paxos.core.consensus.value import NOOP
from paxos.core.serving.confirmation.votes import VoteRecord
from paxos.development.directory import STATE_FILE
from paxos.edge.data_directory import bootstrap_or_load
from paxos.logging.setup import logger
from paxos.operations import backups
from paxos.replay import record, vote_file
from paxos.storage import directory, segment_format, snapshots, sqlite
from paxos.storage.base import StorageError
from paxos.testing.processes import free_base_port
from tests.cli.data import crm
from tests.cli.replicas import paxos as run_command
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def run(line):
    return run_command(*shlex.split(line))


def url():
    return f"tcp://127.0.0.1:{free_base_port(1)}"


def newer_snapshots(patch):
    patch.setattr(snapshot, "SNAPSHOT_VERSION_LEVEL_13", 7)
    patch.setattr(snapshot, "_SUPPORTED_VERSIONS", range(1, 8))


def newer_records(patch):
    patch.setattr(records, "RECORD_VERSION_LEVEL_13", 9)
    patch.setattr(records, "_record_version", lambda _: 9)
    for kind in (3, 4):
        patch.setitem(records._RECORD_DECODERS, 0x90 | kind, records._RECORD_DECODERS[0x10 | kind])


def newer_segments(patch):
    patch.setattr(segment_format, "FORMAT_COMPACTED", 9)
    patch.setattr(segment_format, "FORMAT", 9)
    patch.setattr(segment_format, "_BATCH_FORMATS", (9,))


def newer_magic(module, name):
    return lambda patch: patch.setattr(module, name, getattr(module, name).replace(b"1", b"2"))


def record_cluster(root, **options):
    options = {"data": root / "data", "archive": root / "archive", "builtins": True, **options}
    with paxos.blocking.open_node(url=url(), **options) as node:
        node.client.config.put("a", 1)
        assert run(f"backup {root}/backup --endpoints {node.url}").exit_code == 0
        node.client.config.put("a", 2)
        wait_until(lambda: run(f"inspect {root}/archive --state config").stdout == '{"a":2}\n')
        return node.url


@contextmanager
def unchanged(root):
    def read():
        files = (each for each in root.rglob("*") if each.is_file() and each.name != "lock")
        return {each: each.read_bytes() for each in files}

    before = read()
    yield
    assert before.items() <= read().items()


def assert_asks_for_upgrade(text, root):
    text = " ".join(text.replace(str(root), "").split())
    assert "upgrade this program" in text
    for word in ("corrupt", "damage", "another backup", "missing", "without that"):
        assert word not in text.lower()


BACKUP = ["backup --verify {}/backup", "inspect {}/backup", "restore {0}/backup {0}/new --dev"]
ARCHIVE = [
    "inspect {}/archive",
    "inspect {}/archive --state config",
    "restore {0}/archive {0}/new --dev",
]
STATE = [
    "inspect {}/data --state config --machine crm=tests.cli.data.crm:machine",
    "recover {0}/new --from {0}/data --replicas 1 --machine crm=tests.cli.data.crm:machine",
]
LOG = ["inspect {}/data", "scrub {}/data"]


@pytest.mark.parametrize(
    ("change", "lines", "source"),
    [
        (newer_snapshots, BACKUP, "backup"),
        (newer_magic(backups, "_MAGIC"), BACKUP, "backup"),
        (newer_records, ARCHIVE, "archive"),
        (newer_magic(archive_format, "MAGIC"), ARCHIVE, "archive"),
    ],
)
def test_newer_backup_or_archive_keeps_status_and_class(tmp_path, change, lines, source):
    with pytest.MonkeyPatch.context() as patch:
        change(patch)
        record_cluster(tmp_path)
    with unchanged(tmp_path):
        for line in lines:
            result = run(line.format(tmp_path))
            assert result.exit_code == 5, (line, result.stderr)
            assert_asks_for_upgrade(result.stderr, tmp_path)
        with pytest.raises(
            backups.BackupInvalid if source == "backup" else HistoryCorrupt
        ) as raised:
            paxos.open_history(tmp_path / source).state("config")
        assert_asks_for_upgrade(raised.exconly(), tmp_path)


@pytest.mark.parametrize(
    ("change", "lines"),
    [
        (newer_snapshots, STATE),
        (newer_records, STATE + LOG),
        (lambda patch: patch.setattr(snapshots, "_FORMAT_VERSION", 9), STATE + LOG),
        (newer_segments, STATE + LOG),
    ],
)
def test_newer_data_directory_is_refused_and_left_alone(tmp_path, change, lines):
    options = {"data": tmp_path / "data", "url": url(), "machines": {"crm": crm.machine}}
    with pytest.MonkeyPatch.context() as patch:
        change(patch)
        with paxos.blocking.open_node(**options, builtins=True) as node:
            node.client.config.put("a", 1)
            typed.BlockingClient(node.client, "crm").submit(
                crm.Put(1, crm.Customer("Ann", SecretStr("x")))
            )
            assert run(f"snapshot --endpoints {node.url}").exit_code == 0
    with unchanged(tmp_path):
        for line in lines:
            result = run(line.format(tmp_path))
            assert result.exit_code, line
            assert_asks_for_upgrade(result.stderr, tmp_path)
    with pytest.raises(paxos.PaxosError) as raised:
        paxos.blocking.open_node(**options, builtins=True).close()
    assert_asks_for_upgrade(raised.exconly(), tmp_path)
    with pytest.MonkeyPatch.context() as patch:
        change(patch)
        with paxos.blocking.open_node(**options, builtins=True) as node:
            assert node.client.config.get("a").value == 1


def test_backup_or_history_of_a_newer_cluster_asks_for_an_upgrade(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot, "SNAPSHOT_VERSION_LEVEL_13", 7)
    with paxos.blocking.open_node(data=tmp_path / "data", url=url(), builtins=True) as node:
        node.client.config.put("a", 1)
        for line in (f"backup {tmp_path}/backup", "inspect --state config"):
            result = run(f"{line} --endpoints {node.url}")
            assert result.exit_code == 5
            assert_asks_for_upgrade(result.stderr, tmp_path)
        with pytest.raises(snapshot.SnapshotInvalid, match="upgrade this program"):
            paxos.open_history(node.url)
    assert [each.name for each in tmp_path.iterdir()] == ["data"]


@pytest.mark.parametrize("has_newer_tables", [False, True])
def test_newer_sqlite_log_is_refused_and_left_alone(tmp_path, has_newer_tables):
    identity = directory.Identity("ab", 1, 1)
    sqlite.create(tmp_path, identity)
    with (
        pytest.MonkeyPatch.context() as patch,
        closing(sqlite.open_sqlite(tmp_path, identity)) as log,
    ):
        newer_records(patch)
        log.load()
        log.append([DecidedRecord(1, NOOP)])
        log.sync()
    if has_newer_tables:
        with closing(sqlite3.connect(tmp_path / sqlite.DATABASE_NAME)) as database:
            database.execute("PRAGMA user_version=9")
    with unchanged(tmp_path):
        for command in ("inspect", "scrub"):
            assert_asks_for_upgrade(run(f"{command} {tmp_path}").stderr, tmp_path)
        with (
            closing(sqlite.open_sqlite(tmp_path, identity)) as log,
            pytest.raises(StorageError, match="upgrade this"),
        ):
            log.load()


def test_newer_vote_file_is_refused_and_a_damaged_number_is_corruption(tmp_path, caplog):
    def open_file():
        return closing(vote_file.VoteFile(tmp_path, directory.Identity("ab", 1, 1), logger()))

    with pytest.MonkeyPatch.context() as patch, open_file() as file:
        newer_magic(vote_file, "MAGIC")(patch)
        assert file.write(VoteRecord())
    with open_file() as file:
        with pytest.raises(StorageError, match="upgrade this program"):
            file.read()
        assert file.write(VoteRecord())
        path = tmp_path / vote_file.VOTE_FILE_NAME
        path.write_bytes(path.read_bytes().replace(b"format 1", b"format 3"))
        assert file.read() == VoteRecord()
    assert "vote corrupt" in caplog.text


def test_node_neither_marks_nor_deletes_newer_files_in_its_archive(tmp_path, caplog):
    with pytest.MonkeyPatch.context() as patch:
        newer_magic(archive_format, "MAGIC")(patch)
        address = record_cluster(tmp_path)
    files = {each: each.read_bytes() for each in tmp_path.glob("archive/*/*/**/*.*")}
    options = {"data": tmp_path / "data", "archive": tmp_path / "archive", "builtins": True}
    with paxos.blocking.open_node(url=address, **options) as node:
        node.client.config.put("a", 3)
        wait_until(lambda: "upgrade this program" in caplog.text)
    assert "archive_corrupt" not in caplog.text
    assert files
    assert all(path.read_bytes() == data for path, data in files.items())


def test_newer_edge_directory_asks_for_an_upgrade(tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        newer_segments(patch)
        bootstrap_or_load(tmp_path)
    with unchanged(tmp_path):
        result = run(f"edge --data {tmp_path} --upstream {url()} --listen {url()} --scope a/")
    assert result.exit_code
    assert_asks_for_upgrade(result.stderr, tmp_path)


def test_newer_identity_file_asks_for_an_upgrade(tmp_path, monkeypatch):
    identity = directory.Identity("ab", 1, 1)
    monkeypatch.setattr(directory, "IDENTITY_FORMAT", 2)
    with pytest.raises(paxos.PaxosError, match="upgrade this program"):
        directory.decode_identity(directory.encode_identity(identity), tmp_path)


def test_newer_development_state_waits_aside_for_the_upgrade(tmp_path, caplog):
    def open_node():
        return paxos.blocking.open_node(data=tmp_path, url=url(), builtins=True, dev=True)

    with pytest.MonkeyPatch.context() as patch:
        newer_snapshots(patch)
        with open_node() as node:
            node.client.config.put("a", 1)
    state = (tmp_path / STATE_FILE).read_bytes()
    open_node().close()
    assert_asks_for_upgrade(caplog.text, tmp_path)
    assert (tmp_path / "aside-1" / STATE_FILE).read_bytes() == state
    with pytest.MonkeyPatch.context() as patch:
        newer_snapshots(patch)
        with open_node() as node:
            assert node.client.config.get("a").value == 1


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"paxsnap\x06", b"paxsnap\x07"), (b" format 1\n", b" format 3\n"), (b'{"', b'{"x":1,"')],
)
def test_damage_that_looks_like_a_newer_format_is_called_corrupt(tmp_path, old, new, caplog):
    record_cluster(tmp_path)
    assert run(f"restore {tmp_path}/backup {tmp_path}/dev --dev").exit_code == 0
    shutil.rmtree(tmp_path / "data")
    for path in filter(lambda each: each.is_file() and each.stem != "owner", tmp_path.rglob("*")):
        path.write_bytes(path.read_bytes().replace(old, new, 1))
    result = run(f"backup --verify {tmp_path}/backup")
    assert (result.exit_code, "corrupt" in result.stderr) == (5, True)
    archive = run(f"inspect {tmp_path}/archive --state config")
    paxos.blocking.open_node(data=tmp_path / "dev", url=url(), builtins=True, dev=True).close()
    assert "upgrade" not in result.stderr + archive.stderr + caplog.text


def test_flipped_format_digit_in_the_optional_results_file_does_not_stop_a_node(tmp_path):
    """No checksum covers that digit, so it cannot tell a later release from corruption."""
    options = {"data": tmp_path, "url": url(), "machines": {"crm": crm.machine}, "builtins": True}
    with paxos.blocking.open_node(**options) as node:
        node.client.config.put("a", 1)
    (path,) = tmp_path.rglob(record.RESULTS_FILE_NAME)
    assert record.MAGIC in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(record.MAGIC, record.MAGIC.replace(b"1", b"3")))
    with paxos.blocking.open_node(**options) as node:
        assert node.client.config.get("a").value == 1
