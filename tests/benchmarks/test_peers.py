"""The comparison with peers: its loads, its turns, and a cluster of ours that loses its leader."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from benchmarks.peers import run
from benchmarks.peers.children import ClusterFailed, children
from benchmarks.peers.figures import PAUSE, RESTART, rate
from benchmarks.peers.floor import Floor
from benchmarks.peers.our_load import Tally
from benchmarks.peers.ours import Ours
from benchmarks.peers.servers import Servers, cores


@pytest.mark.parametrize(
    ("available", "servers", "load"),
    [({3}, {3}, {3}), ({0, 1}, {0, 1}, {0, 1}), ({0, 2, 5, 7}, {0, 2, 5}, {7})],
)
def test_load_has_a_processor_of_its_own_where_there_are_more_than_two(
    monkeypatch: pytest.MonkeyPatch, available: set[int], servers: set[int], load: set[int]
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: available)
    assert cores() == (servers, load)


def test_load_tells_what_ended_since_it_told_last(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = iter([10.0, 10.0, 11.0, 11.5, 14.0, 15.0, 15.0, 16.0, 16.0])
    monkeypatch.setattr("benchmarks.peers.our_load.time.perf_counter", lambda: next(clock))
    tally = Tally()
    tally.note(started=10.5)
    tally.note(started=10.5)
    tally.note(started=11.0)
    told = tally.told()
    assert (told["done"], told["failed"], told["seconds"], told["pause_s"]) == (3, 0, 5.0, 2.5)
    assert (told["p50_ms"], told["p99_ms"]) == (1000.0, 3000.0)
    assert tally.told()["done"] == 0


def test_systems_take_turns_and_what_fails_is_noted_beside_what_was_found(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    order: list[str] = []

    def turn(servers: str, window_s: float, _warm_up_s: float) -> Iterator[Mapping[str, float]]:
        order.append(servers)
        yield {PAUSE: window_s}
        if servers == "a":
            raise ClusterFailed("no leader")

    class Absent:
        @staticmethod
        def missing() -> list[str]:
            return ["absent-server"]

    class Fresh(Ours):
        def __init__(self, _directory: Path) -> None:
            pass

    monkeypatch.setattr(run, "SYSTEMS", {"a": Fresh, "b": Fresh, "c": Absent})
    monkeypatch.setattr(run, "Servers", lambda _, owned: owned.directory.name[0])
    monkeypatch.setattr(run, "turn", turn)
    record = run.measure(["a", "b", "c"], 2, 0.5, tmp_path)
    assert order == ["a", "b", "b", "a"]
    assert record["samples"] == {"a": {PAUSE: [0.5, 0.5]}, "b": {PAUSE: [0.5, 0.5]}}
    assert record["failures"] == {
        "a": ["no leader", "no leader"],
        "c": ["not installed: absent-server"],
    }


@pytest.mark.slow
@pytest.mark.processes
def test_replicas_of_ours_are_loaded_restarted_and_lose_their_leader(tmp_path: Path) -> None:
    with children("ours", tmp_path) as owned:
        servers = Servers(Ours(owned.directory), owned)
        for operation in ("write", "read"):
            found = run.put_load(servers, operation, 16, 0.2)
            assert found[rate(operation, 16)] > 0
        assert run.restart(servers)[RESTART] > 0
        assert run.kill_leader(servers)[PAUSE] > 0
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.skipif(not hasattr(os, "RWF_DSYNC"), reason="the comparison runs on Linux only")
def test_floor_is_written_to_and_read_from_by_one_load_after_another(tmp_path: Path) -> None:
    with children("floor", tmp_path) as owned:
        servers = Servers(Floor(owned.directory), owned)
        for operation in ("write", "read"):
            found = run.put_load(servers, operation, 16, 0.2)
            assert found[rate(operation, 16)] > 0
        logs = [path.read_bytes() for path in owned.directory.glob("floor-*.data")]
        assert [b"v" * 64 in log for log in logs] == [True] * 3
