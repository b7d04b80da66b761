"""Whether an edge is online, judged from its report and the nodes' connections."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import pytest

from paxos.fleet.presence import DISCONNECTED, NO_WITNESS, SILENT, STOPPED, Presence
from paxos.fleet.reports import EdgeReport
from paxos.fleet.sync_status import SyncStatus
from paxos.net.edge_secret import connection_id, encode_edge_secret, parse_connection_id
from paxos.runtime.network.edge_connections import CLOSED_MAX, EdgeConnections

NOW = 1e9
REPORT = EdgeReport(SyncStatus(), 1, ("a/",), 0.0, 0.0, heartbeat=600.0, connection_id="e")


def node(number: int, **silent_s: float) -> dict[str, Any]:
    """Return the status of one of two members. ``open=3`` means that the edge sent 3 s ago."""
    connections = {"open": {}, "closed": {}} | {key: {"e": s} for key, s in silent_s.items()}
    return {
        "node": number,
        "is_edge": False,
        "configuration": {"members": [{"node": 1}, {"node": 2}]},
        "edge_connections": connections,
    }


CASES = {
    "connected": ([node(1, open=3), node(2)], REPORT, 500, 3, ""),
    "killed": ([node(1, closed=3), node(2)], REPORT, 500, 3, DISCONNECTED),
    "killed, with a node down": ([node(1, closed=3)], REPORT, 500, 3, DISCONNECTED),
    "killed just after a report": ([node(1, closed=40)], REPORT, 1, 1, DISCONNECTED),
    "killed, and its node restarted": ([node(1), node(2)], REPORT, 500, 500, DISCONNECTED),
    "moved": ([node(1, closed=90), node(2, open=1)], REPORT, 500, 1, ""),
    "moved to an unreachable node": ([node(1, closed=900)], REPORT, 500, 500, NO_WITNESS),
    "at a node of release 1.1.0": ([node(1), {"node": 2}], REPORT, 500, 500, NO_WITNESS),
    "at a frozen node": ([node(1)], REPORT, 500, 500, NO_WITNESS),
    "at a frozen node, without reports": ([node(1)], REPORT, 1600, 1600, SILENT),
    "frozen": ([node(1, open=130), node(2)], REPORT, 500, 130, SILENT),
    "connected without reports": ([node(1, open=1), node(2)], REPORT, 1600, 1600, SILENT),
    "stopped": ([node(1, open=1), node(2)], replace(REPORT, stopped=True), 2, 2, STOPPED),
    "release 1.1.0": ([node(1), node(2)], replace(REPORT, connection_id=""), 500, 500, ""),
    "asked through an edge": ([node(n) | {"is_edge": True} for n in (1, 2)], REPORT, 9, 9, ""),
}


@pytest.mark.parametrize("case", CASES)
def test_edge_is_judged_by_its_connections_and_its_report(case: str) -> None:
    statuses, report, report_age_s, seen_ago_s, reason = CASES[case]
    stored = EdgeReport.decode(report.encode())
    assert stored is not None
    verdict = Presence(statuses, NOW).judge(stored, NOW - report_age_s)
    reasons = ("", reason) if reason == NO_WITNESS else (reason, "")
    assert verdict == (NOW - seen_ago_s, *reasons)


@pytest.mark.parametrize("secret", ["", "x" * 65, "\N{SNOWMAN}", "a=b"])
def test_invalid_edge_secret_is_ignored(secret: str) -> None:
    assert parse_connection_id(encode_edge_secret(secret)) == ""


def test_only_the_secret_proves_a_connection_id() -> None:
    public = connection_id("secret")
    assert parse_connection_id(encode_edge_secret("secret")) == public
    assert parse_connection_id(encode_edge_secret(public)) != public


@dataclass(eq=False)
class Connection:
    received_at: float


def test_dead_connection_does_not_hide_the_new_one_of_the_same_edge() -> None:
    edges, dead, new = EdgeConnections(), Connection(1.0), Connection(9.0)
    edges.add(dead, "e")
    edges.add(new, "e")
    assert edges.status(10.0)["open"] == {"e": 1.0}
    edges.remove(dead)
    edges.remove(Connection(0.0))  # another client
    assert edges.status(10.0)["open"] == {"e": 1.0}
    edges.remove(new)
    assert edges.status(10.0) == {"open": {}, "closed": {"e": 1.0}}


def test_node_remembers_only_the_latest_closed_connections() -> None:
    edges = EdgeConnections()
    for number in range(CLOSED_MAX + 1):
        edges.add(connection := Connection(0.0), str(number))
        edges.remove(connection)
    assert list(edges.status(1.0)["closed"]) == [str(n) for n in range(1, CLOSED_MAX + 1)]


def test_most_recently_active_connection_of_an_edge_counts() -> None:
    edges = EdgeConnections()
    edges.add(Connection(9.0), "e")
    edges.add(Connection(1.0), "e")
    assert edges.status(10.0)["open"] == {"e": 1.0}
