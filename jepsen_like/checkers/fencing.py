"""Does a fencing token fence? Whoever took a lock later shuts out all who had it before.

A lock's token is the revision of the store at which it was taken. What a holder writes on condition
that the lock is still its own may go through only until somebody else has taken it, however long
the holder slept and whatever it believes.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence
from dataclasses import dataclass, field

from jepsen_like.checkers.watches import Judgement
from jepsen_like.history import Entry, answers


@dataclass(slots=True)
class Fence:
    """What the holders of one lock were told, in any order.

    Attributes:
        taken: The revisions at which it is known to have been taken, in order.
        written: What went through: the revision that a write made, and its writer's token.
    """

    taken: list[int] = field(default_factory=list)
    written: list[tuple[int, int]] = field(default_factory=list)

    def takes(self, token: int) -> None:
        """Somebody was told that the lock is his, with this token."""
        insort(self.taken, token)

    def writes(self, revision: int, token: int) -> None:
        """Somebody was told that his write made this revision."""
        self.written.append((revision, token))

    def trouble(self) -> str:
        """Return what is wrong, or nothing."""
        for before, token in zip(self.taken, self.taken[1:], strict=False):
            if before == token:
                return f"two holders were given the token {token}"
        for revision, token in sorted(self.written):
            later = bisect_left(self.taken, revision) - 1
            if later >= 0 and self.taken[later] > token:
                return (
                    f"a write with the token {token} went through at revision {revision},"
                    f" though the lock was taken at {self.taken[later]}"
                )
        return ""


def check_fencing(history: Sequence[Entry]) -> Judgement:
    """Judge a history of the workload ``locks``; its words are told there."""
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
        return Judgement("unknown", "no holder wrote anything")
    return Judgement("yes", "nobody wrote behind the next holder's back")
