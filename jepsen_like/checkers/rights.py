"""An ACL checker: each request must be allowed if and only if the grants at its slot permit it.

The checker recomputes permissions independently, from the acknowledged grants and revocations. A
grant on a path covers every path that starts with the same segments. A change with an unknown
outcome may have taken effect in any slot, or never. A change in the same slot as a request may have
come before or after it.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from dataclasses import dataclass, field
from typing import NamedTuple

ADMINISTER = "administer"


class Right(NamedTuple):
    """A permission: a principal, an action and a path prefix."""

    who: str
    right: str
    path: str


class Deed(NamedTuple):
    """A request: its slot, the permission that it needs, and whether it was allowed."""

    slot: int
    right: Right
    was_allowed: bool


@dataclass(slots=True)
class Charter:
    """The ACL changes and the requests of one run.

    Attributes:
        changes: The acknowledged changes, as (slot, True for a grant or False for a revocation,
            permission).
        doubtful: The changes with an unknown outcome.
        deeds: The requests that were allowed or denied.
    """

    changes: list[tuple[int, bool, Right]] = field(default_factory=list)
    doubtful: list[tuple[bool, Right]] = field(default_factory=list)
    deeds: list[Deed] = field(default_factory=list)

    def trouble(self) -> str:
        """Describe a violation, or return "" if there is none."""
        given: dict[str, list[_Given]] = {}
        rights = [*(right for _, _, right in self.changes), *(right for _, right in self.doubtful)]
        for one in dict.fromkeys(rights):
            known = sorted((at, verb) for at, verb, each in self.changes if each == one)
            doubts = {verb for verb, each in self.doubtful if each == one}
            given.setdefault(one.who, []).append(_Given(one, known, doubts))
        began = min((at for at, _, _ in self.changes), default=math.inf)
        for slot, needed, was_allowed in sorted(self.deeds):
            who, right, path = needed
            holding = [each for each in given.get(who, ()) if covers(each.right, needed)]
            if was_allowed and slot > began and not any(each.may_stand(slot) for each in holding):
                return f"{who} did {right} {path!r} in slot {slot}, without permission"
            if was_allowed:
                continue
            for each in holding:
                if each.must_stand(slot):
                    return (
                        f"{who} was refused {right} {path!r} in slot {slot}, though it was granted"
                        f" {each.right.right} {each.right.path!r}"
                    )
            if slot < began and not self.doubtful:
                why = "there were no grants yet"
                return f"{who} was refused {right} {path!r} in slot {slot}, though {why}"
        return ""


class _Given(NamedTuple):
    """The grants (True) and revocations (False) of one permission, by slot."""

    right: Right
    known: list[tuple[int, bool]]
    doubts: set[bool]

    def may_stand(self, slot: int) -> bool:
        """Return whether the permission may have been in effect at some point in the slot."""
        return True in self.doubts or True in self._verbs(slot)

    def must_stand(self, slot: int) -> bool:
        """Return whether the permission was certainly in effect throughout the slot."""
        return False not in self.doubts and False not in self._verbs(slot)

    def _verbs(self, slot: int) -> set[bool]:
        """Return whether the permission may be granted (True) or revoked (False) in ``slot``.

        The set includes the last changes before the slot and all changes in the slot, because the
        order within a slot is unknown.
        """
        before = bisect_left(self.known, (slot, False))
        last = self.known[before - 1][0] if before else 0
        return {verb for at, verb in [(0, False), *self.known] if last <= at <= slot}


def covers(granted: Right, needed: Right) -> bool:
    """Return whether the granted permission includes the needed one."""
    if granted.who != needed.who:
        return False
    if granted.right == ADMINISTER:
        return True
    above, below = granted.path.split("/"), needed.path.split("/")
    return granted.right == needed.right and (not granted.path or below[: len(above)] == above)
