"""Watch events of the configuration store are checked against an independent model."""

from __future__ import annotations

import pytest

from jepsen_like.sim.invariants.edge_events import CommandEffect
from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.workload.registers import EDGE_CONFIG
from paxos.core.state_machine import Stamp
from statemachines.edge_config.client import Event, WatchBatch
from tests.jepsen_like.sim.scripted_cluster import ScriptedCluster, violates

MEANINGS = (
    CommandEffect("", True, {"a": b"1"}, {}),
    CommandEffect("a", False, {"a": b"no"}, {}),  # there is one: nothing is written
    CommandEffect("a", True, {"a": None, "b": b"2"}, {"a": b"no"}),
    CommandEffect("a", True, {"a": None, "b": b"no"}, {"a": b"3"}),
)


def event(revision: int, key: str, value: bytes | None) -> Event:
    return Event("delete" if value is None else "put", key, value, "", revision, 1, 1, 0)


EVENTS = (event(1, "a", b"1"), event(2, "a", None), event(2, "b", b"2"), event(3, "a", b"3"))


@pytest.fixture
def written(stage: ScriptedCluster) -> ScriptedCluster:
    """Return three nodes whose configuration is at revision 3."""
    for slot, meaning in enumerate(MEANINGS, 1):
        command = b"%d" % slot
        stage.checks.histories.register_command(command, meaning)
        ran = AppliedCommand(EDGE_CONFIG, Stamp(slot, 0, 1), command, b"", False)
        stage.checks.machines.on_executed.append(ran)
    return stage


def deliver(
    stage: ScriptedCluster, after: int, revision: int, *events: Event, pattern: str = ""
) -> None:
    stage.checks.histories.check_config_watch(pattern, after, WatchBatch(events, revision))


def test_checker_accepts_watch_that_delivers_complete_revisions(written: ScriptedCluster) -> None:
    deliver(written, 0, 3, *EVENTS)
    assert not written.checks.coverage.counts["watch was told in parts"]
    deliver(written, 0, 2, *EVENTS[:3])
    deliver(written, 2, 3, EVENTS[3])
    deliver(written, 1, 3, EVENTS[2], pattern="b")
    assert written.checks.coverage.counts["watch was told in parts"] == 1


@pytest.mark.parametrize(
    ("after", "revision", "events"),
    [
        (0, 2, EVENTS[:2]),  # half of a transaction
        (0, 3, (EVENTS[0], *EVENTS[2:])),
        (1, 2, EVENTS[:3]),  # a duplicate
        (0, 2, (EVENTS[0], EVENTS[2], EVENTS[1])),
        (0, 4, EVENTS),  # there is no revision 4
        (2, 2, ()),  # no progress
    ],
)
def test_checker_detects_missing_duplicate_or_reordered_watch_events(
    written: ScriptedCluster, after: int, revision: int, events: tuple[Event, ...]
) -> None:
    with violates(12):
        deliver(written, after, revision, *events)
