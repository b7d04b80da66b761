"""The recent stalls of the nodes, for ``paxos doctor``; see ``paxos.runtime.user_code.stalls``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from paxos.operations.diagnostics import Diagnostic
from paxos.operations.preflight import PreflightResult

STALL_PROBLEM_S = 1.0
"""A shorter stall is only shown. At the default timeouts, it rarely causes an election."""

_TEXTS_AND_REMEDIES = {
    "command": (
        "in a command or migration",
        "every write waits for it, and 5 s can cost a lock. Split a slow command into several."
        " A migration runs only once: deploy a slow one at a quiet time",
    ),
    "query": (
        "in a query or watch",
        "it did not move to the background: if it is thread-safe, declare background=True on its"
        " class. That needs a typed.State; see docs/operate/monitoring.md#slow-queries",
    ),
    "fsync": ("waiting for its disk", 'use a faster disk, or set sync = "thread"'),
    "gil": (
        "waiting for the GIL",
        "other threads of its process compute: move that work to other processes, or run the node"
        " with `paxos serve`",
    ),
    "node": (
        "computing",
        "look for a slow snapshot(), and in trio for code that blocks the event loop",
    ),
    "paused": (
        "without running",
        "look for a CPU limit or swapping, and in trio for a blocking call in the event loop",
    ),
}


def check_stalls(documents: Sequence[Mapping[str, Any]]) -> Iterator[PreflightResult]:
    """Yield the longest recent stall of each cause, if any, and the problems of every node."""
    longest: dict[str, tuple[float, str]] = {}
    problems = []
    for document in documents:
        for cause, stalls in (document.get("stalls") or {}).items():
            if not stalls["recent_max_s"]:
                continue
            activity, remedy = _TEXTS_AND_REMEDIES.get(cause, (f"({cause})", ""))
            call = f" ({stalls['call']})" if stalls["call"] else ""
            text = f"node {document['node']} spent {stalls['recent_max_s']:.1f} s {activity}{call}"
            longest[cause] = max(longest.get(cause, (0.0, "")), (stalls["recent_max_s"], text))
            if stalls["recent_max_s"] >= STALL_PROBLEM_S:
                problems.append(Diagnostic(text, remedy))
    if longest:
        texts = "; ".join(text for _, text in sorted(longest.values(), reverse=True))
        yield PreflightResult("stalls", f"in the last 10 min, {texts}", tuple(problems))


def check_inline_calls(documents: Sequence[Mapping[str, Any]]) -> Iterator[PreflightResult]:
    """Yield each slow call that a shared object keeps out of the background.

    It is advice and fails no check, until ``check_stalls`` finds that it takes too long.
    """
    calls = [each for document in documents for each in document.get("inline_calls") or ()]
    longest = {each["call"]: each for each in sorted(calls, key=lambda each: each["max_s"])}
    for name, each in sorted(longest.items()):
        yield PreflightResult(
            "slow call",
            f"{name} has delayed writes for up to {each['max_s']:.2f} s, because it uses"
            f" {each['shared_object']}. If that is thread-safe, declare {each['declaration']}",
        )
