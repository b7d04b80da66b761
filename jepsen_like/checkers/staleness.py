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

from jepsen_like.checkers.watches import Judgement
from jepsen_like.history import NEMESIS, Entry, answers

ARRIVED = "arrived"
"""The name of the nemesis entry that lists which edge writes reached the cluster.

The entry is recorded once no edge has pending writes.
"""


class Rising:
    """The highest revision observed before any given time. Times must be added in order."""

    def __init__(self) -> None:
        self._told: list[tuple[float, int]] = [(float("-inf"), 0)]

    def note(self, time: int, revision: int) -> None:
        """Record that ``revision`` was observed at ``time``."""
        self._told.append((time, max(revision, self._told[-1][1])))

    def before(self, time: float) -> int:
        """Return the highest revision observed before ``time``, or 0."""
        return self._told[bisect_left(self._told, time, key=itemgetter(0)) - 1][1]


def check_ages(history: Sequence[Entry]) -> Judgement:
    """Check reads with bounded staleness.

    A read must return a value that was written, and be no staler than it requested or reported. The
    revisions that one edge returns must never decrease.
    """
    written = {each.value for each in history if (each.type, each.f) == ("invoke", "write")}
    written -= {each.value for each in history if (each.type, each.f) == ("fail", "write")}
    values: dict[int, int | None] = {0: None}
    revisions: dict[int | None, int] = {None: 0}
    acknowledged, aged = Rising(), 0
    shown: dict[int, Rising] = defaultdict(Rising)
    for position, began, ended in answers(history, "write", "read"):
        revision = ended.value["revision"]
        value = began.value if began.f == "write" else ended.value["value"]
        pair = (values.setdefault(revision, value), revisions.setdefault(value, revision))
        if pair != (value, revision) or not (value is None or value in written):
            return Judgement("no", f"revision {revision} never had the value {value}", position)
        if began.f == "write":
            acknowledged.note(ended.time, revision)
            continue
        if began.value["max_age"] is not None:
            aged += 1
            age = min(began.value["max_age"], ended.value["age"])
            if revision < (due := acknowledged.before(began.time - age * 1e9)):
                why = f"a read with age {age:.3f} s misses revision {due}, which is older than that"
                return Judgement("no", why, position)
        if (edge := began.value["edge"]) is not None:
            if revision < (had := shown[edge].before(began.time)):
                why = f"edge {edge} went back from revision {had} to {revision}"
                return Judgement("no", why, position)
            shown[edge].note(ended.time, revision)
    if not aged:
        return Judgement("unknown", "no read reported its age")
    return Judgement("yes", f"none of {aged} reads is staler than its reported age")


def check_outboxes(history: Sequence[Entry]) -> Judgement:
    """Check that each accepted edge write was applied or saved as a conflict, exactly once."""
    found = next((e.value for e in history if (e.process, e.f) == (NEMESIS, ARRIVED)), None)
    if found is None:
        return Judgement("unknown", "the edges did not upload all their pending writes")
    times = Counter(found["applied"] + found["kept"])
    allowed = {"ok": (1,), "fail": (0,), "info": (0, 1)}
    for position, each in enumerate(history):
        if each.f == "offer" and each.type in allowed:
            number = each.value["number"]
            if times[number] not in allowed[each.type]:
                why = f"write {number} ended as {each.type}, and arrived {times[number]} times"
                return Judgement("no", why, position)
    if not times:
        return Judgement("unknown", "nothing was written at an edge")
    applied, kept = len(found["applied"]), len(found["kept"])
    return Judgement(
        "yes", f"{applied} writes at edges were applied once, {kept} saved as conflicts"
    )
