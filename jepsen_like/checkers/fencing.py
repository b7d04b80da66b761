"""A checker for fencing tokens: a new lock holder must shut out all earlier holders.

A lock's fencing token is the store revision at which it was acquired. A write that is conditional
on the token must not succeed once another client has acquired the lock, even if the writer was
paused and still believes that it holds the lock.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence
from dataclasses import dataclass, field

from jepsen_like.checkers.watches import Judgement
from jepsen_like.history import Entry, answers


@dataclass(slots=True)
class Fence:
    """The acknowledged acquisitions and writes of one lock, which may be added in any order.

    Attributes:
        taken: The sorted revisions at which the lock is known to have been acquired.
        written: (revision, writer's token) for each successful write.
    """

    taken: list[int] = field(default_factory=list)
    written: list[tuple[int, int]] = field(default_factory=list)

    def takes(self, token: int) -> None:
        """Record that the lock was acquired with this token."""
        insort(self.taken, token)

    def writes(self, revision: int, token: int) -> None:
        """Record that a write with ``token`` succeeded at ``revision``."""
        self.written.append((revision, token))

    def trouble(self) -> str:
        """Describe a violation, or return "" if there is none."""
        for before, token in zip(self.taken, self.taken[1:], strict=False):
            if before == token:
                return f"two holders were given the token {token}"
        for revision, token in sorted(self.written):
            later = bisect_left(self.taken, revision) - 1
            if later >= 0 and self.taken[later] > token:
                return (
                    f"a write with the token {token} succeeded at revision {revision},"
                    f" although the lock was acquired again at revision {self.taken[later]}"
                )
        return ""


def check_fencing(history: Sequence[Entry]) -> Judgement:
    """Check a history of the ``locks`` workload; see ``workload.locks`` for its operations."""
    fence = Fence()
    for _, began, entry in answers(history, "take", "write"):
        if entry.value.get("done"):
            revision = entry.value["revision"]
            if entry.f == "take":
                fence.takes(revision)
            else:
                fence.writes(revision, began.value["token"])
    trouble = fence.trouble()
    if trouble:
        return Judgement("no", trouble)
    if not fence.written:
        return Judgement("unknown", "no lock holder made a successful write")
    return Judgement("yes", "no write with a stale fencing token succeeded")
