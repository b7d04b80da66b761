"""A late heartbeat is attributed to its cause, logged, counted, and shown by the doctor."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest
import trio

from paxos.core.limits import DEFAULT_TIMING
from paxos.operations.stalls import check_stalls
from paxos.runtime.user_code import stalls
from paxos.runtime.user_code.stalls import CAUSES, RECENT_S, SlowCall, StallMonitor
from tests.runtime.shaped_cluster import open_shaped_cluster


class Process:
    """A monitor on fake CPU clocks."""

    def __init__(self, monkeypatch):
        self.own_s = self.others_s = self.sync_s = self.now = 0.0
        self.events = []
        clocks = SimpleNamespace(
            thread_time=lambda: self.own_s, process_time=lambda: self.own_s + self.others_s
        )
        monkeypatch.setattr(stalls, "time", clocks)
        self.monitor = StallMonitor(self, DEFAULT_TIMING)

    def warning(self, event, *, code, **fields):
        self.events.append((event, fields))

    error = warning

    def stall(self, late_s, *calls, own_s=0.0, others_s=0.0, sync_s=0.0):
        self.own_s, self.others_s = self.own_s + own_s, self.others_s + others_s
        self.sync_s, self.now = self.sync_s + sync_s, self.now + late_s
        self.monitor.on_heartbeat(late_s, list(calls), self.sync_s, self.now)
        return self.monitor.status(self.now)


@pytest.fixture
def process(monkeypatch):
    return Process(monkeypatch)


@pytest.mark.parametrize(
    ("cause", "calls", "times"),
    [
        ("command", [SlowCall("command", "Work.apply", 2.0)], {"own_s": 2.0}),
        ("command", [SlowCall("command", "Work.apply", 2.0)], {"others_s": 1.0}),
        ("query", [SlowCall("query", "Report.answer", 2.0)], {}),
        ("fsync", [], {"sync_s": 2.0}),
        ("node", [], {"own_s": 1.9}),
        ("gil", [], {"others_s": 2.0, "own_s": 0.01}),
        ("gil", [], {"others_s": 1.2, "sync_s": 1.5}),
        ("paused", [], {"own_s": 0.01}),
    ],
)
def test_stall_is_attributed_to_its_cause(process, cause, calls, times):
    name = calls[0].name if calls else ""
    expected = {cause: {"count": 1, "total_s": 2.0, "recent_max_s": 2.0, "call": name}}
    assert process.stall(2.0, *calls, **times) == expected
    event, fields = process.events[-1]
    assert (event, fields["cause"], fields.get("call", "")) == ("stood still", cause, name)


def test_short_stall_is_counted_but_not_logged(process):
    assert process.stall(0.05) == {}
    assert process.stall(0.2)["paused"]["count"] == 1
    assert process.events == []


def test_slow_call_is_logged_once_for_each_name(process):
    for name in ("A.apply", "A.apply", "B.apply"):
        process.stall(0.0, SlowCall("command", name, 0.2), SlowCall("query", "Fast.answer", 0.05))
    assert [(event, fields["why"]) for event, fields in process.events] == [
        ("slow command", "A.apply"),
        ("slow command", "B.apply"),
    ]


def test_status_shows_the_longest_stall_of_the_last_ten_minutes(process):
    process.stall(3.0)
    process.now += RECENT_S / 2
    for seconds in (0.5, 1.0, 0.3):
        assert process.stall(seconds)["paused"]["recent_max_s"] == 3.0
    process.now += RECENT_S / 2
    assert process.stall(0.2)["paused"]["recent_max_s"] == 1.0
    later = process.monitor.status(process.now + 2 * RECENT_S)
    assert later["paused"] == {"count": 5, "total_s": 5.0, "recent_max_s": 0.0, "call": ""}
    assert list(check_stalls([{"node": 1, "stalls": later}])) == []


def test_doctor_shows_short_stalls_and_reports_long_ones(process):
    process.stall(0.4, others_s=0.4)
    status = process.stall(2.0, SlowCall("command", "Work.apply", 2.0))
    (result,) = check_stalls([{"node": 2, "stalls": status}, {"node": 3}])
    assert "node 2 spent 0.4 s waiting for the GIL" in result.summary
    (problem,) = result.diagnostics
    assert problem.text == "node 2 spent 2.0 s in a command or migration (Work.apply)"


@pytest.mark.parametrize("cause", CAUSES)
def test_doctor_has_a_remedy_for_every_cause(cause):
    (result,) = check_stalls([{"node": 1, "stalls": {cause: {"recent_max_s": 5.0, "call": ""}}}])
    assert result.diagnostics[0].remedy


async def test_follower_whose_campaign_was_blocked_reports_no_stall(autojump_clock):
    async with open_shaped_cluster() as cluster:
        (leader,) = cluster.leaders
        name, follower = next(each for each in cluster.nodes.items() if each[0] != leader)
        cluster.bytes_per_s = lambda source, target: 0 if target == name else math.inf
        await trio.sleep(3)
        follower._connections.abort(cluster.nodes[leader].id, "the leader restarts")
        await trio.sleep(1)
        assert not follower.status()["stalls"]
