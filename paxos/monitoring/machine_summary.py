"""The dashboard's summary of the user's state machines. It has names and counts, but no values."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any


def summarize_machines(
    names: Iterable[str], statuses: Sequence[Mapping[str, Any]]
) -> dict[str, Any]:
    """Return the fields ``machines``, ``code`` and ``commands``. A status may be an older one."""
    nodes = sorted((s for s in statuses if s.get("part") != "witness"), key=lambda s: s["node"])
    code: dict[str, list[int]] = {}
    for each in nodes:
        code.setdefault(each.get("code") or "unknown", []).append(each["node"])
    return {
        "machines": {name: _summarize(name, nodes) for name in sorted(names) if nodes},
        "code": code,
        "commands": {str(each["node"]): _count(each) for each in nodes if "commands" in each},
    }


def _summarize(name: str, nodes: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    latest = max(nodes, key=lambda each: each["applied_through"])
    reports = {each["node"]: each.get("machines", {}).get(name) for each in nodes}
    known = [each for each in (reports[latest["node"]], *reports.values()) if each]
    return {  # a hand-written machine without versions has no report
        "version": known[0]["version"] if known else 1,
        "newest": max((each["newest"] for each in known), default=1),
        "dictionaries": latest.get("dictionaries", {}).get(name, {}),
    }


def _count(status: Mapping[str, Any]) -> dict[str, Any]:
    *_, applied, apply_s = status["speed"]["applied"][-1]
    stall = status["stalls"].get("command", {})
    return {
        **status["commands"],
        "applied": applied,
        "apply_s": apply_s,
        "slowest": stall.get("call", ""),
        "slowest_s": stall.get("recent_max_s", 0.0),
    }
