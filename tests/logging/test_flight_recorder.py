"""The flight recorder: which events a node records, and how many it retains."""

from __future__ import annotations

from pathlib import Path

import pytest

import paxos
from paxos.cluster import bootstrap_cluster
from paxos.logging.flight_recorder import (
    EVENTS_FILE_NAME,
    ROTATED_FILE_NAME,
    FlightRecorder,
    read_events,
)
from paxos.testing.processes import free_base_port
from tests.runtime.conftest import Ledger
from tests.waiting import until


async def test_node_records_starts_and_leader_changes(short_lived_path: Path) -> None:
    port = free_base_port(1)
    file = bootstrap_cluster(
        short_lived_path / "c", replicas=1, machines={"ledger": "a:B"}, base_port=port
    )

    def led() -> list[str]:
        events = read_events(file.data_directory(1))
        return [event["ballot"] for event in events if event["event"] == "leader changed"]

    for count in (1, 2):
        async with paxos.open_node(file, 1, machines={"ledger": Ledger()}) as node:
            await node.client.submit("ledger", b"x")
            # The change is recorded with the next heartbeat.
            await until(lambda count=count: len(led()) >= count)
    events = read_events(file.data_directory(1))
    began = [event for event in events if event["event"] == "began"]
    assert [event["voters"] for event in began] == [[1], [1]]
    assert began[0]["timing"]["election_timeout_s"] == file.timing.election_timeout_s
    assert led() == ["1.1", "2.1"]
    assert [event["at"] for event in events] == sorted(event["at"] for event in events)


def test_recorder_keeps_the_latest_events_in_two_files_of_bounded_size(tmp_path: Path) -> None:
    recorder = FlightRecorder(tmp_path, bytes_max=1000)
    for number in range(500):
        recorder.record("event", number=number, path=tmp_path)
    kept = list(tmp_path.iterdir())  # only one file just after a rotation
    assert {path.name for path in kept} <= {EVENTS_FILE_NAME, ROTATED_FILE_NAME}
    assert max(path.stat().st_size for path in kept) < 1300
    numbers = [event["number"] for event in read_events(tmp_path)]
    assert numbers == list(range(numbers[0], 500))
    assert len(numbers) > 4


def test_recorder_reports_how_many_events_it_failed_to_write(tmp_path: Path) -> None:
    directory = tmp_path / "node"
    recorder = FlightRecorder(directory)
    recorder.record("one")
    recorder.record("two")
    directory.mkdir()
    recorder.record("three")
    recorder.record("four")
    first, second = read_events(directory)
    assert (first["event"], first["lost"], "lost" in second) == ("three", 2, False)


def test_read_events_skips_truncated_lines_and_raises_without_a_file(
    tmp_path: Path,
) -> None:
    with pytest.raises(FileNotFoundError, match="no events"):
        read_events(tmp_path)
    (tmp_path / EVENTS_FILE_NAME).write_text('{"at": 1.0, "event": "began"}\n[1]\n{"at": 2.0, "ev')
    assert read_events(tmp_path) == [{"at": 1.0, "event": "began"}]
