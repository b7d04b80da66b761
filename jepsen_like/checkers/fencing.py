"""A checker for fencing tokens: a new lock holder must shut out all earlier holders.

A lock's fencing token is the store revision at which it was acquired. A write that is conditional
on the token must not succeed once another client has acquired the lock, even if the writer was
paused and still believes that it holds the lock.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence
from dataclasses import dataclass, field

from jepsen_like.checkers.watches import CheckResult
from jepsen_like.history import Entry, answers


@dataclass(slots=True)
class FencingChecker:
    """The acknowledged acquisitions and writes of one lock, which may be added in any order.

    Attributes:
        acquisitions: The sorted revisions at which the lock is known to have been acquired.
        fenced_writes: (revision, writer's token) for each successful write.
    """

    acquisitions: list[int] = field(default_factory=list)
    fenced_writes: list[tuple[int, int]] = field(default_factory=list)

    def record_acquire(self, token: int) -> None:
        """Record that the lock was acquired with this token."""
        insort(self.acquisitions, token)

    def record_write(self, revision: int, token: int) -> None:
        """Record that a write with ``token`` succeeded at ``revision``."""
        self.fenced_writes.append((revision, token))

    def find_violation(self) -> str:
        """Describe a violation, or return "" if there is none."""
        for before, token in zip(self.acquisitions, self.acquisitions[1:], strict=False):
            if before == token:
                return f"two holders were given the token {token}"
        for revision, token in sorted(self.fenced_writes):
            latest = bisect_left(self.acquisitions, revision) - 1
            if latest >= 0 and self.acquisitions[latest] > token:
                return (
                    f"a write with the token {token} succeeded at revision {revision},"
                    f" although the lock was acquired again at revision {self.acquisitions[latest]}"
                )
        return ""


def check_fencing(history: Sequence[Entry]) -> CheckResult:
    """Check a history of the ``locks`` workload; see ``workload.locks`` for its operations."""
    checker = FencingChecker()
    for _, invocation, entry in answers(history, "take", "write"):
        if entry.value.get("done"):
            revision = entry.value["revision"]
            if entry.f == "take":
                checker.record_acquire(revision)
            else:
                checker.record_write(revision, invocation.value["token"])
    violation = checker.find_violation()
    if violation:
        return CheckResult("no", violation)
    if not checker.fenced_writes:
        return CheckResult("unknown", "no lock holder made a successful write")
    return CheckResult("yes", "no write with a stale fencing token succeeded")
