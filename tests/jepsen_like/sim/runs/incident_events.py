"""Scripted flight recorder events of three nodes, for the tests of ``paxos incident``."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

from paxos.core.limits import Timing

TIMING = asdict(Timing())


def events(node: int, *told: tuple[float, str, dict[str, Any]]) -> list[dict[str, Any]]:
    began = {"at": 0.0, "event": "began", "node": node, "voters": [1, 2, 6], "timing": TIMING}
    return [began, *({"at": at, "event": event, **more} for at, event, more in told)]


def leads(at: float, ballot: str) -> tuple[float, str, dict[str, Any]]:
    return (at, "leader changed", {"leader": int(ballot.partition(".")[2]), "ballot": ballot})


def missed(at: float) -> tuple[float, str, dict[str, Any]]:
    return (at, "leader changed", {"leader": 0, "ballot": "0.0"})


def write_logs(parent, files):
    """Create a data directory for each node's events, and return their paths."""
    directories = [parent / f"node-{number}" for number in range(1, len(files) + 1)]
    for directory, each in zip(directories, files, strict=True):
        directory.mkdir()
        (directory / "events.jsonl").write_text("".join(f"{json.dumps(e)}\n" for e in each))
    return list(map(str, directories))


ONE = leads(1.0, "1.6")
PAUSED_LEADER = [
    events(1, ONE, missed(10.5), leads(11.0, "2.1")),
    events(2, ONE, missed(10.5), leads(11.0, "2.1")),
    events(6, ONE, (14.0, "stood still", {"for_s": 4.0}), leads(14.1, "2.1")),
]
PARTITIONED_LEADER = [
    events(1, ONE, missed(10.5), leads(11.0, "2.1")),
    events(2, ONE, missed(10.6), leads(11.0, "2.1")),
    events(6, ONE, leads(13.0, "2.1")),
]
NEW_LEADER_SEEN_FIRST = [
    events(1, ONE, missed(10.5), leads(11.0, "2.1"), (12.0, "peer disconnected", {"peer": 6})),
    events(2, ONE, leads(10.6, "2.1")),
    events(6, ONE, missed(10.7), leads(13.0, "2.1")),
]
LEADERSHIP_TRANSFER = [
    events(1, ONE, leads(11.0, "2.1"), (30.0, "snapshot", {})),
    events(2, ONE, leads(15.0, "2.1")),
    events(6, ONE, leads(11.1, "2.1")),
]
LOST_CONNECTION = [
    events(1, ONE, (20.0, "peer disconnected", {"peer": 2}), (25.0, "peer connected", {"peer": 2})),
    events(2, ONE),
    events(6, ONE, (30.0, "ready", {})),
]
RESTARTED_NODE = [
    events(1, ONE, (20.0, "peer disconnected", {"peer": 2}), (29.0, "peer connected", {"peer": 2})),
    [*events(2, ONE), *({**each, "at": 28.0} for each in events(2))],
    events(6, ONE, (20.0, "peer disconnected", {"peer": 2})),
]
