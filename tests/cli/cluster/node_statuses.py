"""Canned status responses of reachable and unreachable nodes."""

from __future__ import annotations

from typing import Any

from paxos.operations.status import NodeResponse

URL = "tcp://127.0.0.1:700{}"


def answer(node: int, decided: int, applied: int, role: str = "follower") -> NodeResponse:
    document: dict[str, Any] = {
        "cluster_id": "c" * 32,
        "node": node,
        "role": role,
        "ballot": "4.1",
        "decided_through": decided,
        "applied_through": applied,
        "digest": "abcd",
        "connections": 2,
        "disk_bytes": 1024,
        "disk_full": False,
        "syncs": 40,
        "sync_s": 0.5,
        "cpu_s": 1.5,
        "part": "voter",
        "snapshot": {"through": 5, "size": 100, "digest": "abcd"},
        "compacted_through": 4,
        "unknown": [],
        "damage": [],
        "differs": {},
        "leader": node if role == "leader" else 0,
        "lags": {"1": 0, "2": 0, "3": 0} if role == "leader" else {},
        "configuration": {"version": 1, "members": []},
    }
    return NodeResponse(URL.format(node), node, document, "")


def silent(node: int | None) -> NodeResponse:
    return NodeResponse(URL.format(node or 9), node, None, "connection refused")
