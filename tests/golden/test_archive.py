"""The golden archive of format 1 keeps its meaning, and this tree writes the same bytes."""

from __future__ import annotations

from pathlib import Path

import paxos
from paxos.archive.files import ClusterArchive
from paxos.archive.format import describe_entries, describe_snapshot, encode_entries, encode_file
from paxos.codec.snapshot import encode
from tests.archive.bank import Add
from tests.archive.clusters import restored_money

ARCHIVE = Path(__file__).parent / "archive-1"


def test_golden_archive_replays_to_its_recorded_results_and_states():
    history = paxos.open_history(ARCHIVE)
    commands = [each for each in history.commands() if each.machine == "bank"]
    expected = [(Add("ann", 1), 1), (Add("ann", 2), 3), (Add("ann", 4), 7)]
    assert [(each.command, each.result) for each in commands] == expected
    assert history.state("bank", commands[0].time).money == {"ann": 1}
    assert history.state("config") == {"site/fps": 25}


def test_golden_archive_restores_from_its_snapshot(tmp_path):
    assert restored_money(ARCHIVE, tmp_path / "restored") == {"ann": 7}


def test_golden_archive_files_encode_to_the_same_names_and_bytes():
    (directory,) = ARCHIVE.iterdir()
    archive = ClusterArchive(str(ARCHIVE), directory.name)
    written = {}
    for file in archive.list_log():
        header, entries = archive.read_log(file)
        written[describe_entries(entries).key] = encode_file(header, [encode_entries(entries)])
    (file,) = archive.list_snapshots()
    state = archive.open_snapshot(file)
    written[describe_snapshot(state.head).key] = encode_file(archive.verify(file), encode(state))
    stored = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    assert {directory / key: b"".join(chunks) for key, chunks in written.items()} == stored
