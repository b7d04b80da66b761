"""Checkers for lease expiry and leader election.

They check histories of the ``leases`` and ``elections`` workloads; see ``workload.locks``.
"""

from __future__ import annotations

from collections.abc import Sequence

from jepsen_like.checkers.staleness import RevisionWatermark
from jepsen_like.checkers.watches import CheckResult
from jepsen_like.history import Entry, answers

TRUSTED_TTL_FRACTION = 0.9
"""The fraction of a lease's TTL during which the holder assumes that the lease is valid.

This time is measured from when the holder sent the grant or renewal request.
"""


def check_leases(history: Sequence[Entry]) -> CheckResult:
    """Check that no lease expires early, and that no expired lease is renewed."""
    released_at = {e.value["lease"]: e.time for e in reversed(history) if _is_release(e)}
    trusted_ttl_ns: dict[int, float] = {}
    renewed_at: dict[int, int] = {}
    expired_at: dict[int, int] = {}
    for position, invocation, response in answers(history, "grant", "renew", "take"):
        lease = (response if invocation.f == "grant" else invocation).value["lease"]
        if invocation.f == "grant":
            trusted_ttl_ns[lease] = TRUSTED_TTL_FRACTION * invocation.value["seconds"] * 1e9
            renewed_at[lease] = invocation.time
        elif "over" in response.value:
            expired_at.setdefault(lease, response.time)
            due = renewed_at[lease] + trusted_ttl_ns[lease]
            if response.time < min(due, released_at.get(lease, due)):
                remaining_ttl_s = (due - response.time) / 1e9
                return CheckResult(
                    "no", f"lease {lease} expired {remaining_ttl_s:.3f} s early", position
                )
        elif invocation.f == "renew":
            if expired_at.get(lease, invocation.time) < invocation.time:
                return CheckResult("no", f"lease {lease} was renewed after it ended", position)
            renewed_at[lease] = max(renewed_at[lease], invocation.time)
    if not expired_at:
        return CheckResult("unknown", "no lease expired")
    return CheckResult("yes", f"none of {len(renewed_at)} leases expired early or was revived")


def _is_release(entry: Entry) -> bool:
    return (entry.type, entry.f) == ("invoke", "end")


def check_elections(history: Sequence[Entry]) -> CheckResult:
    """Check that each term has one leader, and that observed terms never go backward."""
    leaders: dict[int, str] = {}
    terms, observations = RevisionWatermark(), 0
    for position, invocation, response in answers(history, "take", "leader"):
        if invocation.f == "leader" and response.value is not None:
            term, leader = response.value["token"], response.value["who"]
            observations += 1
        elif invocation.f == "take" and response.value.get("done"):
            term, leader = response.value["revision"], invocation.value["who"]
        else:
            continue
        if leaders.setdefault(term, leader) != leader:
            return CheckResult(
                "no", f"both {leaders[term]} and {leader} lead in term {term}", position
            )
        if term < (latest_term := terms.before(invocation.time)):
            return CheckResult(
                "no", f"{leader} leads in term {term}, after term {latest_term}", position
            )
        terms.record(response.time, term)
    if len(leaders) < 2 or not observations:
        return CheckResult("unknown", "no leader change was observed")
    return CheckResult("yes", f"each of {len(leaders)} terms had one leader, observed in order")
