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


class Permission(NamedTuple):
    """A permission: a principal, an action and a path prefix."""

    who: str
    action: str
    path: str


class AccessAttempt(NamedTuple):
    """A request: its slot, the permission that it needs, and whether it was allowed."""

    slot: int
    permission: Permission
    was_allowed: bool


@dataclass(slots=True)
class AclChecker:
    """The ACL changes and the requests of one run.

    Attributes:
        changes: The acknowledged changes, as (slot, True for a grant or False for a revocation,
            permission).
        indeterminate_changes: The changes with an unknown outcome.
        attempts: The requests that were allowed or denied.
    """

    changes: list[tuple[int, bool, Permission]] = field(default_factory=list)
    indeterminate_changes: list[tuple[bool, Permission]] = field(default_factory=list)
    attempts: list[AccessAttempt] = field(default_factory=list)

    def find_violation(self) -> str:
        """Describe a violation, or return "" if there is none."""
        grants: dict[str, list[_GrantHistory]] = {}
        permissions = [
            *(permission for _, _, permission in self.changes),
            *(permission for _, permission in self.indeterminate_changes),
        ]
        for target in dict.fromkeys(permissions):
            known = sorted((at, is_grant) for at, is_grant, each in self.changes if each == target)
            unknown = {is_grant for is_grant, each in self.indeterminate_changes if each == target}
            grants.setdefault(target.who, []).append(_GrantHistory(target, known, unknown))
        first_slot = min((at for at, _, _ in self.changes), default=math.inf)
        for slot, required, was_allowed in sorted(self.attempts):
            principal, permission, path = required
            covering_grants = [
                each for each in grants.get(principal, ()) if covers(each.permission, required)
            ]
            if (
                was_allowed
                and slot > first_slot
                and not any(each.may_be_granted(slot) for each in covering_grants)
            ):
                return f"{principal} did {permission} {path!r} in slot {slot}, without permission"
            if was_allowed:
                continue
            for each in covering_grants:
                if each.must_be_granted(slot):
                    return (
                        f"{principal} was refused {permission} {path!r} in slot {slot},"
                        " though it was granted"
                        f" {each.permission.action} {each.permission.path!r}"
                    )
            if slot < first_slot and not self.indeterminate_changes:
                reason = "there were no grants yet"
                return (
                    f"{principal} was refused {permission} {path!r} in slot {slot}, though {reason}"
                )
        return ""


class _GrantHistory(NamedTuple):
    """The grants (True) and revocations (False) of one permission, by slot."""

    permission: Permission
    known: list[tuple[int, bool]]
    unknown: set[bool]

    def may_be_granted(self, slot: int) -> bool:
        """Return whether the permission may have been in effect at some point in the slot."""
        return True in self.unknown or True in self._possible_states(slot)

    def must_be_granted(self, slot: int) -> bool:
        """Return whether the permission was certainly in effect throughout the slot."""
        return False not in self.unknown and False not in self._possible_states(slot)

    def _possible_states(self, slot: int) -> set[bool]:
        """Return whether the permission may be granted (True) or revoked (False) in ``slot``.

        The set includes the last changes before the slot and all changes in the slot, because the
        order within a slot is unknown.
        """
        before = bisect_left(self.known, (slot, False))
        last = self.known[before - 1][0] if before else 0
        return {is_grant for at, is_grant in [(0, False), *self.known] if last <= at <= slot}


def covers(granted: Permission, required: Permission) -> bool:
    """Return whether the granted permission includes the needed one."""
    if granted.who != required.who:
        return False
    if granted.action == ADMINISTER:
        return True
    prefix, segments = granted.path.split("/"), required.path.split("/")
    return granted.action == required.action and (
        not granted.path or segments[: len(prefix)] == prefix
    )
