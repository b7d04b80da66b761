"""Watch events of the configuration store are checked against an independent model."""

from __future__ import annotations

import pytest

from jepsen_like.sim.invariants.edge_events import Meaning
from jepsen_like.sim.invariants.machines import Ran
from jepsen_like.workload.registers import EDGE_CONFIG
from paxos.core.state_machine import Stamp
from statemachines.edge_config.client import Event, WatchBatch
from tests.simulator.stage import Stage, violates

MEANINGS = (
    Meaning("", True, {"a": b"1"}, {}),
    Meaning("a", False, {"a": b"no"}, {}),  # there is one: nothing is written
    Meaning("a", True, {"a": None, "b": b"2"}, {"a": b"no"}),
    Meaning("a", True, {"a": None, "b": b"no"}, {"a": b"3"}),
)


def event(revision: int, key: str, value: bytes | None) -> Event:
    return Event("delete" if value is None else "put", key, value, "", revision, 1, 1, 0)


EVENTS = (event(1, "a", b"1"), event(2, "a", None), event(2, "b", b"2"), event(3, "a", b"3"))


@pytest.fixture
def written(stage: Stage) -> Stage:
    """Return three nodes whose configuration is at revision 3."""
    for slot, meaning in enumerate(MEANINGS, 1):
        command = b"%d" % slot
        stage.checks.histories.means(command, meaning)
        ran = Ran(EDGE_CONFIG, Stamp(slot, 0, 1), command, b"", False)
        stage.checks.machines.ran.append(ran)
    return stage


def told(stage: Stage, after: int, revision: int, *events: Event, pattern: str = "") -> None:
    stage.checks.histories.told_changes(pattern, after, WatchBatch(events, revision))


def test_watch_that_tells_all_in_whole_revisions_is_let_pass(written: Stage) -> None:
    told(written, 0, 3, *EVENTS)
    assert not written.checks.marks.counts["watch was told in parts"]
    told(written, 0, 2, *EVENTS[:3])
    told(written, 2, 3, EVENTS[3])
    told(written, 1, 3, EVENTS[2], pattern="b")
    assert written.checks.marks.counts["watch was told in parts"] == 1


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
def test_watch_that_tells_anything_else_violates_twelve(
    written: Stage, after: int, revision: int, events: tuple[Event, ...]
) -> None:
    with violates(12):
        told(written, after, revision, *events)
