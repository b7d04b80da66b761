"""Checkers for bounded staleness, and for the upload of writes accepted by edges.

They check histories of the ``ages`` and ``edges`` workloads; see ``workload.staleness``.

A read response reports its *age*: how stale its data can be when the response arrives. A history
records the arrival time only roughly, so the checker measures the age back from the invocation
instead. On a busy machine the checker may miss a small violation, but it never reports a false one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Sequence
from operator import itemgetter

from jepsen_like.checkers.watches import CheckResult
from jepsen_like.history import NEMESIS, Entry, answers

UPLOADS_ENTRY_NAME = "arrived"
"""The name of the nemesis entry that lists which edge writes reached the cluster.

The entry is recorded once no edge has pending writes.
"""


class RevisionWatermark:
    """The highest revision observed before any given time. Times must be added in order."""

    def __init__(self) -> None:
        self._observations: list[tuple[float, int]] = [(float("-inf"), 0)]

    def record(self, time: int, revision: int) -> None:
        """Record that ``revision`` was observed at ``time``."""
        self._observations.append((time, max(revision, self._observations[-1][1])))

    def before(self, time: float) -> int:
        """Return the highest revision observed before ``time``, or 0."""
        return self._observations[bisect_left(self._observations, time, key=itemgetter(0)) - 1][1]


def check_staleness(history: Sequence[Entry]) -> CheckResult:
    """Check reads with bounded staleness.

    A read must return a value that was written, and be no staler than it requested or reported. The
    revisions that one edge returns must never decrease.
    """
    written_values = {each.value for each in history if (each.type, each.f) == ("invoke", "write")}
    written_values -= {each.value for each in history if (each.type, each.f) == ("fail", "write")}
    values: dict[int, int | None] = {0: None}
    revisions: dict[int | None, int] = {None: 0}
    acked_watermark, bounded_reads = RevisionWatermark(), 0
    watermark_by_edge: dict[int, RevisionWatermark] = defaultdict(RevisionWatermark)
    for position, invocation, response in answers(history, "write", "read"):
        revision = response.value["revision"]
        value = invocation.value if invocation.f == "write" else response.value["value"]
        pair = (values.setdefault(revision, value), revisions.setdefault(value, revision))
        if pair != (value, revision) or not (value is None or value in written_values):
            return CheckResult("no", f"revision {revision} never had the value {value}", position)
        if invocation.f == "write":
            acked_watermark.record(response.time, revision)
            continue
        if invocation.value["max_age"] is not None:
            bounded_reads += 1
            age = min(invocation.value["max_age"], response.value["age"])
            if revision < (required := acked_watermark.before(invocation.time - age * 1e9)):
                reason = (
                    f"a read with age {age:.3f} s misses revision {required}, which"
                    " is older than that"
                )
                return CheckResult("no", reason, position)
        if (edge := invocation.value["edge"]) is not None:
            if revision < (previous := watermark_by_edge[edge].before(invocation.time)):
                reason = f"edge {edge} went back from revision {previous} to {revision}"
                return CheckResult("no", reason, position)
            watermark_by_edge[edge].record(response.time, revision)
    if not bounded_reads:
        return CheckResult("unknown", "no read reported its age")
    return CheckResult("yes", f"none of {bounded_reads} reads is staler than its reported age")


def check_outboxes(history: Sequence[Entry]) -> CheckResult:
    """Check that each accepted edge write was applied or saved as a conflict, exactly once."""
    found = next(
        (e.value for e in history if (e.process, e.f) == (NEMESIS, UPLOADS_ENTRY_NAME)), None
    )
    if found is None:
        return CheckResult("unknown", "the edges did not upload all their pending writes")
    counts = Counter(found["applied"] + found["kept"])
    allowed_counts = {"ok": (1,), "fail": (0,), "info": (0, 1)}
    for position, each in enumerate(history):
        if each.f == "offer" and each.type in allowed_counts:
            number = each.value["number"]
            if counts[number] not in allowed_counts[each.type]:
                reason = f"write {number} ended as {each.type}, and arrived {counts[number]} times"
                return CheckResult("no", reason, position)
    if not counts:
        return CheckResult("unknown", "nothing was written at an edge")
    applied, conflicts = len(found["applied"]), len(found["kept"])
    return CheckResult(
        "yes", f"{applied} writes at edges were applied once, {conflicts} saved as conflicts"
    )
