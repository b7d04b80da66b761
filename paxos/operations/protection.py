"""The protection of a restored cluster: the stricter of what it had then, and what it had last.

Neither alone is safe. The earlier state has a token that was revoked in the incident, and the later
one has whatever an intruder granted or turned off.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from paxos.core.acl import (
    AUDIT_ENTRIES_MAX,
    PLAIN_RIGHTS,
    AccessControlList,
    AuditEntry,
    Grant,
    is_admin_grant,
    without_token_hash,
)
from paxos.core.ids import Slot
from paxos.core.serving.policy import (
    ARCHIVE,
    CONFIRM,
    INHERITED,
    ISSUED,
    RETENTION,
    REVOKED,
    Policy,
)
from paxos.core.snapshot import SnapshotHead
from paxos.core.state_machine import RequiredPermission
from paxos.input.quantities import duration_text

_AUTHOR = "(restore)"
"""Stands for the administrator in the audit log."""


class Protection(NamedTuple):
    """What protected one cluster at the end of its archive.

    Attributes:
        policy: Its policy.
        acl: Its ACL.
        holds_versions: Whether ``paxos upgrade --hold`` was in force.
        began_at: If it is a successor of the cluster to restore, the slot that it started from.
    """

    policy: Policy
    acl: AccessControlList
    holds_versions: bool
    began_at: Slot | None = None


@dataclass(frozen=True, slots=True)
class CarryOver:
    """The rules that carry later protection into the first state of a new cluster.

    Attributes:
        later: That of the old cluster and of its successors, oldest first.
        reverts_acl: Whether the operator wants the ACL of the restored time, to undo a revocation.
        notes: Receives a sentence for the operator about everything that was carried over.
    """

    later: Sequence[Protection] = ()
    reverts_acl: bool = False
    notes: list[str] = field(default_factory=list)

    def holds_versions(self, head: SnapshotHead) -> bool:
        """Return whether the new cluster starts with a hold."""
        was_held = head.governing[-1].configuration.holds_versions
        if is_held := was_held or any(each.holds_versions for each in self.later[-1:]):
            self.notes.append("new versions are on hold until `paxos upgrade --release`")
        return is_held

    def tighten_policy(self, policy: Policy, slot: Slot) -> Policy:
        """Return ``policy``, which was in force at ``slot``, with the later rules that protect."""
        kinds = {RETENTION, CONFIRM}
        if not (policy.archive or policy.values(INHERITED)):
            kinds |= {ARCHIVE, INHERITED}
        # A later certificate still works, and can be revoked only while the register has it.
        rules = {r for each in self.later for r in each.policy.rules if r.kind in (REVOKED, ISSUED)}
        rules |= {r for each in self.later[-1:] for r in each.policy.rules if r.kind in kinds}
        if not (added := rules - policy.rules):
            return policy
        result = Policy(policy.rules | added, policy.overridden - added, slot)
        if result.retention_us > policy.retention_us:
            self.notes.append(f"the retention stays {duration_text(result.retention_us)}")
        if serials := sorted(rule.value.split()[0] for rule in added if rule.kind == REVOKED):
            self.notes.append(f"these certificates stay revoked: {', '.join(serials)}")
        if result.always_confirms and not policy.always_confirms:
            self.notes.append("results still always wait for confirmation")
        return result

    def tighten_acl(self, acl: AccessControlList, head: SnapshotHead) -> None:
        """Change the ACL of the restored state, so that it allows only what both times allowed."""
        earlier = set(acl.grants)
        latest = self._latest_grants(earlier, head.through)
        if self.reverts_acl:
            self._note("valid again, as requested", earlier - latest)
            _audit(acl, head, "grant", earlier - latest)
            if latest and not earlier:
                self.notes.append("ACLs are off again, as requested: every client has full access")
            return
        if latest == earlier:
            return
        kept = {grant for grant in latest if _was_allowed(acl, grant)}
        if not any(map(is_admin_grant, kept)):
            kept |= set(filter(is_admin_grant, latest))
        if not earlier:
            self.notes.append("ACLs stay on, although they were off at the restored time")
        self._note("stays revoked", earlier - kept)
        self._note("granted later, and kept", kept - earlier)
        self._note("granted later, and NOT kept", latest - kept)
        acl._replace_grants(sorted(kept))
        _audit(acl, head, "revoke", earlier - kept)
        _audit(acl, head, "grant", kept - earlier)

    def _latest_grants(self, grants: set[Grant], slot: Slot) -> set[Grant]:
        """Return ``grants``, which were in force at ``slot``, after all later changes."""
        for _, acl, _, began_at in self.later:
            # A successor also has the audit log of its origin, whose archive may be gone.
            since = min(began_at or 0, slot + 1)
            actions = [each.what for each in acl.did if each.slot >= since]
            if began_at is None or len(actions) == AUDIT_ENTRIES_MAX:
                grants = set(acl.grants) or grants
                continue
            # A successor that went further back lacks grants that nobody has revoked.
            changed = {action.partition(" ")[2] for action in actions}
            grants = {each for each in grants if str(each) not in changed}
            grants |= {each for each in acl.grants if str(each) in changed}
            # The administrator of a new CA is in no audit log, and may have revoked all others.
            # Without it, nobody could change the ACL, and an empty ACL would allow everything.
            if not any(map(is_admin_grant, grants)):
                grants |= set(filter(is_admin_grant, acl.grants))
        return grants

    def _note(self, verdict: str, grants: Iterable[Grant]) -> None:
        self.notes.extend(f"{verdict}: {without_token_hash(grant)}" for grant in sorted(grants))


def _audit(acl: AccessControlList, head: SnapshotHead, verb: str, grants: set[Grant]) -> None:
    """Record a restore's changes, for the operator and for the next restore."""
    acl.did.extend(
        AuditEntry(head.through, head.calendar or head.time, _AUTHOR, f"{verb} {grant}")
        for grant in sorted(grants)
    )


def _was_allowed(acl: AccessControlList, grant: Grant) -> bool:
    """Whether a grant adds nothing to an ACL, such as a narrow one that replaced a wide one."""
    if not acl.grants or grant in acl.grants:
        return True
    need = RequiredPermission(grant.right, grant.path)
    return grant.right in PLAIN_RIGHTS and acl.why(grant.who, grant.machine, need) is not None
