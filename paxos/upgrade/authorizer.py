"""The permission checks of the feature levels below 12."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import takewhile

from paxos.core import acl
from paxos.core.ids import SessionId
from paxos.core.serving.authorizer import DEFAULT_COMMAND_PERMISSIONS, Authorizer
from paxos.core.state_machine import (
    Ownership,
    RequiredPermission,
    Stamp,
    StateMachine,
    StoredPathPermission,
)
from paxos.upgrade import levels

Requirement = RequiredPermission | Ownership

_LEVEL_6_PERMISSIONS = (*acl.PLAIN_RIGHTS, acl.ADMINISTER)


class OldAuthorizer(Authorizer):
    """The authorizer for one old level, which is that of its ACL."""

    def set_machines(self, machines: Mapping[str, StateMachine]) -> None:
        """See ``Authorizer.set_machines``."""
        super().set_machines(machines)
        if self.acl.feature < levels.OWNERS:
            self.acl.task_logs = list(machines)

    def _open_owned_session(self, name: str) -> SessionId:
        if self.acl.feature < levels.LRU_TIEBREAK:
            return self._sessions.open(name, _busiest_owner_by_name)
        return super()._open_owned_session(name)

    def _may_propose_policy(self, name: str) -> bool:
        return self.acl.feature >= levels.POLICY and super()._may_propose_policy(name)

    def check_command(self, name: str, machine: str, command: bytes, at: Stamp) -> None:
        """See ``Authorizer.check_command``. Calling it would take a frame from users' code."""
        level, guarded_machine = self.acl.feature, self._guarded_machines.get(machine)
        requirements: Iterable[Requirement]
        if guarded_machine is None and level < levels.POLICY:
            requirements = DEFAULT_COMMAND_PERMISSIONS
        elif guarded_machine is None:
            requirements = self._unguarded_requirements(name, machine, command)
        elif machine in self._key_lookups and self._key_lookups[machine](command, at):
            requirements = ()
        else:
            requirements = guarded_machine.command_needs(command)
        known = takewhile(self._passes_gate, requirements)
        self._check_permissions(name, machine, map(self._as_it_was_checked, known))

    def _as_it_was_checked(self, requirement: Requirement) -> Requirement:
        level = self.acl.feature
        if isinstance(requirement, StoredPathPermission) and level < levels.HIDDEN_PATHS:
            return RequiredPermission(*requirement)
        if isinstance(requirement, Ownership) and level < levels.SHARED_USE:
            owner, resource, fallback = requirement
            return Ownership(owner, resource, fallback if level >= levels.OWNERS else ())
        return requirement


def _busiest_owner_by_name(counts: Counter[str]) -> str:
    return max(counts, key=lambda owner: (counts[owner], owner))


def level_6_grant_fault(grant: acl.Grant) -> str:
    """Like ``grant_fault``, below ``levels.KV``: no gateways, and no slash at a path's start."""
    fault = acl.grant_fault(grant, levels.KV)
    is_named = grant.who == acl.EVERYONE or acl.is_name(grant.who.removeprefix(acl.GROUP))
    if not is_named or (grant.right == acl.BEARER and not fault):
        return fault
    if grant.right not in (*_LEVEL_6_PERMISSIONS, acl.MEMBER):
        choices = ", ".join(_LEVEL_6_PERMISSIONS)
        return f"there is no right {grant.right!r}: there are {choices} and {acl.MEMBER}"
    return fault or (acl.path_fault(grant.path) if grant.path.startswith("/") else "")
