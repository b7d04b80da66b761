"""Checkers for lease expiry and leader election.

They check histories of the ``leases`` and ``elections`` workloads; see ``workload.locks``.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.checkers.staleness import Rising
from jepsen_like.checkers.watches import Judgement
from jepsen_like.history import Entry, answers

BELIEVED = 0.9
"""The fraction of a lease's TTL during which the holder assumes that the lease is valid.

This time is measured from when the holder sent the grant or renewal request.
"""


def check_leases(history: Sequence[Entry]) -> Judgement:
    """Check that no lease expires early, and that no expired lease is renewed."""
    given_up = {e.value["lease"]: e.time for e in reversed(history) if _gives_up(e)}
    believed_ns: dict[int, float] = {}
    renewed: dict[int, int] = {}
    over: dict[int, int] = {}
    for position, began, ended in answers(history, "grant", "renew", "take"):
        lease = (ended if began.f == "grant" else began).value["lease"]
        if began.f == "grant":
            believed_ns[lease], renewed[lease] = BELIEVED * began.value["seconds"] * 1e9, began.time
        elif "over" in ended.value:
            over.setdefault(lease, ended.time)
            due = renewed[lease] + believed_ns[lease]
            if ended.time < min(due, given_up.get(lease, due)):
                early = (due - ended.time) / 1e9
                return Judgement("no", f"lease {lease} expired {early:.3f} s early", position)
        elif began.f == "renew":
            if over.get(lease, began.time) < began.time:
                return Judgement("no", f"lease {lease} was renewed after it ended", position)
            renewed[lease] = max(renewed[lease], began.time)
    if not over:
        return Judgement("unknown", "no lease expired")
    return Judgement("yes", f"none of {len(renewed)} leases expired early or was revived")


def _gives_up(entry: Entry) -> bool:
    return (entry.type, entry.f) == ("invoke", "end")


def check_elections(history: Sequence[Entry]) -> Judgement:
    """Check that each term has one leader, and that observed terms never go backward."""
    leaders: dict[int, str] = {}
    known, looks = Rising(), 0
    for position, began, ended in answers(history, "take", "leader"):
        if began.f == "leader" and ended.value is not None:
            term, who = ended.value["token"], ended.value["who"]
            looks += 1
        elif began.f == "take" and ended.value.get("done"):
            term, who = ended.value["revision"], began.value["who"]
        else:
            continue
        if leaders.setdefault(term, who) != who:
            return Judgement("no", f"both {leaders[term]} and {who} lead in term {term}", position)
        if term < (later := known.before(began.time)):
            return Judgement("no", f"{who} leads in term {term}, after term {later}", position)
        known.note(ended.time, term)
    if len(leaders) < 2 or not looks:
        return Judgement("unknown", "no leader change was observed")
    return Judgement("yes", f"each of {len(leaders)} terms had one leader, observed in order")
