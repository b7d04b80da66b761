"""From the events of real nodes to a simulated run with the same elections."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from jepsen_like.sim.faults.recorded import (
    RECORDED_CRASH_KIND,
    RECORDED_PARTITION_KIND,
    RECORDED_PAUSE_KIND,
)
from jepsen_like.sim.runs import incident, replay
from jepsen_like.sim.runs.incident import (
    Fault,
    InsufficientEvents,
    reconstruct,
    reproduce,
    reproduces_elections,
)
from paxos.logging.flight_recorder import FlightRecorder, read_events
from tests.cli.replicas import json_lines, paxos
from tests.jepsen_like.sim.runs.incident_events import (
    LEADERSHIP_TRANSFER,
    LOST_CONNECTION,
    NEW_LEADER_SEEN_FIRST,
    PARTITIONED_LEADER,
    PAUSED_LEADER,
    RESTARTED_NODE,
    TIMING,
    events,
    write_logs,
)


@pytest.mark.parametrize(
    ("files", "faults", "leaders"),
    [
        (PAUSED_LEADER, [Fault(RECORDED_PAUSE_KIND, (6,), 10.0, 14.0)], (6, 1)),
        (
            PARTITIONED_LEADER,
            [
                Fault(RECORDED_PARTITION_KIND, (1, 6), 10.0, 13.0),
                Fault(RECORDED_PARTITION_KIND, (2, 6), 10.1, 13.0),
            ],
            (6, 1),
        ),
        (
            NEW_LEADER_SEEN_FIRST,
            [
                Fault(RECORDED_PARTITION_KIND, (1, 6), 10, 13),
                Fault(RECORDED_PARTITION_KIND, (2, 6), 10.1, 13),
            ],
            (6, 1),
        ),
        (LEADERSHIP_TRANSFER, [], (6, 1)),
        (LOST_CONNECTION, [Fault(RECORDED_PARTITION_KIND, (1, 2), 19.5, 25.0)], (6,)),
        (RESTARTED_NODE, [Fault(RECORDED_CRASH_KIND, (2,), 20.0, 28.0)], (6,)),
    ],
)
def test_faults_and_leaders_are_inferred_from_events(
    files: list[list[dict[str, Any]]], faults: list[Fault], leaders: tuple[int, ...]
) -> None:
    happened = reconstruct(files, 600)
    assert [str(fault) for fault in happened.faults] == [str(fault) for fault in faults]
    assert happened.leaders == leaders
    assert bool(happened.unexplained_changes) == (files is LEADERSHIP_TRANSFER)


def test_analysis_covers_only_the_requested_time_window() -> None:
    happened = reconstruct(
        [*PAUSED_LEADER[:2], [*PAUSED_LEADER[2], {"at": 99.0, "event": "x"}]], 50
    )
    assert (happened.faults, happened.leaders) == ((), (1,))


@pytest.mark.parametrize(
    ("files", "why"),
    [
        ([], "there are no events"),
        ([[{"at": 1.0, "event": "ready"}]], "cannot identify the node"),
        ([events(1)], "most nodes are missing: 2, 6"),
        ([events(1), events(2)], "record no leader"),
    ],
)
def test_insufficient_events_are_rejected_with_the_reason(files: list[Any], why: str) -> None:
    with pytest.raises(InsufficientEvents, match=why):
        reconstruct(files, 600)


@pytest.mark.slow
@pytest.mark.parametrize("files", [PAUSED_LEADER, PARTITIONED_LEADER], ids=["pause", "partition"])
def test_incident_is_reproduced_with_the_same_elections_and_minimal_faults(
    files: list[list[dict[str, Any]]], tmp_path: Path
) -> None:
    idle = {"at": 40.0, "event": "stood still", "for_s": 0.3}  # it changed nothing
    found = reproduce(reconstruct([[*files[0], idle], *files[1:]], 600), lambda *_: None)
    assert found is not None
    assert found.fault_count <= 2
    replay.save(found.case, tmp_path / "case.json")
    again = replay.load(tmp_path / "case.json")
    assert again == found.case
    assert reproduces_elections(again, (3, 1))


@pytest.mark.slow
def test_replay_command_describes_the_incident_and_saves_the_run(tmp_path: Path) -> None:
    directories = write_logs(tmp_path, PAUSED_LEADER)
    told = paxos("incident", *directories, "--save", str(tmp_path / "case.json"))
    assert told.exit_code == 0, told.output
    assert "leaders: node 6, then 1" in told.stdout
    assert re.search(r"(?m)^\d{4}-\S+T\S+Z node 6 was paused for 4.0 s$", told.stdout)
    assert replay.load(tmp_path / "case.json").schedule.spells
    (document,) = json_lines(paxos("incident", *directories, "--json"))
    assert f"{document['fault_times'][0]} {document['faults'][0]}" in told.stdout
    assert (document["leaders"], document["found"], document["needed"]) == ([6, 1], True, 1)


def test_replay_command_fails_without_enough_events_or_a_matching_seed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "no events" in paxos("incident", str(tmp_path)).stderr
    text = "".join(f"{json.dumps(event)}\n" for each in PAUSED_LEADER[:1] for event in each)
    (tmp_path / "events.jsonl").write_text(text)
    refused = paxos("incident", str(tmp_path))
    assert (refused.exit_code, "most nodes are missing" in refused.stderr) == (2, True)
    monkeypatch.setattr(incident, "reproduce", lambda *_: None)
    monkeypatch.setattr(incident, "reconstruct", lambda *_: reconstruct(PAUSED_LEADER, 600))
    assert paxos("incident", str(tmp_path)).exit_code == 1


def test_leadership_transfer_is_reported_without_a_search(tmp_path, monkeypatch):
    monkeypatch.setattr(incident, "reproduces_elections", lambda *_: pytest.fail("searched"))
    first, *others = LEADERSHIP_TRANSFER
    unrelated = {"at": 40.0, "event": "stood still", "for_s": 0.3}
    result = paxos("incident", *write_logs(tmp_path, [[*first, unrelated], *others]))
    assert result.exit_code == 1
    assert "leaders: node 6, then 1" in result.stdout
    assert "the leader changed at 1970-01-01T00:00:11.000Z" in result.stderr


def test_fault_explains_a_leader_change_despite_clock_skew():
    *others, paused = PAUSED_LEADER
    skewed = [{**event, "at": event["at"] - 60} for event in paused]
    assert reconstruct([*others, skewed], 600).unexplained_changes == ()


def test_events_can_be_analyzed_after_file_rotation(tmp_path: Path) -> None:
    recorder = FlightRecorder(tmp_path, bytes_max=1000)
    recorder.record("began", node=1, voters=[1], timing=TIMING)
    recorder.record("leader changed", leader=1, ballot="1.1")
    for slot in range(100):
        recorder.record("snapshot", slot=slot)
        kept = read_events(tmp_path)
        assert [each["event"] for each in kept].count("began") == 1
        assert reconstruct([kept], 600).leaders == (1,)
    assert len(kept) < 50
