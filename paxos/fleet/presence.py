"""The rule that tells from the nodes' connections whether an edge is online.

An edge repeats its report only every ten minutes, because each report uses a revision. But it talks
to one node every few seconds, and its report has the ID of that connection. Each node lists those
connections in its status. A relay tunnels the connection, and closes it when the edge's end closes.
This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from paxos.fleet.reports import EdgeReport

SILENCE_MAX_S: Final = 120.0
"""How long a connected edge may send nothing. Behind a relay, it pauses for up to 45 s."""

STOPPED: Final = "its edge was stopped"
DISCONNECTED: Final = "its edge is not connected"
SILENT: Final = "its edge has fallen silent"
NO_WITNESS: Final = "no replica that responds has heard from its edge"


class Liveness(NamedTuple):
    """The Unix time of an edge's last sign of life, and why it is offline or may be."""

    seen: float
    offline_reason: str = ""
    unknown_reason: str = ""


class Presence:
    """What the nodes that have responded know about the connections of edges.

    Args:
        statuses: The nodes' status documents. Those without ``edge_connections`` are ignored.
        now: When they were received, in seconds since the Unix epoch.
    """

    def __init__(self, statuses: Iterable[Mapping[str, Any]], now: float) -> None:
        self._now = now
        self._seen: dict[str, float] = {}
        self._connected: set[str] = set()
        # The status of an edge describes its own one-node cluster.
        nodes = [each for each in statuses if "edge_connections" in each and not each["is_edge"]]
        for node in nodes:
            connections = node["edge_connections"]
            self._connected.update(connections["open"])
            for name, silent_s in (*connections["open"].items(), *connections["closed"].items()):
                self._seen[name] = max(self._seen.get(name, 0.0), now - silent_s)
        members = {each["node"] for node in nodes for each in node["configuration"]["members"]}
        self._is_complete = bool(nodes) and members <= {node["node"] for node in nodes}

    def judge(self, report: EdgeReport, written_at: float) -> Liveness:
        """Judge the edge whose latest report was written at that Unix time."""
        if report.stopped:
            return Liveness(written_at, STOPPED)
        contact_at = self._seen.get(report.connection_id, 0.0)
        seen = max(contact_at, written_at)
        is_recent = self._now - seen <= SILENCE_MAX_S
        # An edge that has reported long after its last contact has moved to a node that did not
        # respond here, so the nodes that did respond know nothing about it.
        is_known = self._is_complete or contact_at > written_at - SILENCE_MAX_S
        if report.connection_id and is_known:
            if report.connection_id not in self._connected:
                return Liveness(seen, DISCONNECTED)
            if not is_recent:
                return Liveness(seen, SILENT)
        # A connection never makes up for missing reports: the edge's writes may be denied.
        if report.is_offline(self._now - written_at):
            return Liveness(written_at, SILENT)
        if report.connection_id and not is_recent:
            return Liveness(seen, unknown_reason=NO_WITNESS)
        return Liveness(seen)
