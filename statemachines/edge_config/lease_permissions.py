"""The ACL permissions for using a lease, which native requests and those of ``KvClient`` share."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos.core.state_machine import Ownership, RequiredPermission, SharedUse, StoredPathPermission
from statemachines.edge_config.leases import LeaseTable


def lease_holder_permissions(
    leases: LeaseTable, lease: int, permission: str
) -> Iterator[RequiredPermission | Ownership]:
    """Yield what renewing or revoking a lease needs: ownership, and ``permission`` on its keys."""
    if owner := leases.owner(lease):
        yield Ownership(owner, f"lease {lease}")
    # An owner has sent those keys itself.
    permission_class = RequiredPermission if owner else StoredPathPermission
    yield from (permission_class(permission, key) for key in leases.owner_keys(lease))


def attachment_permission(leases: LeaseTable, lease: int, keys: Sequence[str]) -> Ownership:
    """Return the permission to write ``keys`` with a lease."""
    owner = leases.owner(lease)
    if owner and all(leases.lease_by_key.get(key) == lease for key in keys):
        # This leaves the lease as it is. A barrier releases other users' waiters in this way.
        return SharedUse(
            owner, f"lease {lease}", tuple(RequiredPermission("read", key) for key in keys)
        )
    # A lease without an owner may be used by every client that is allowed to renew it.
    renew_permissions = (
        () if owner else tuple(RequiredPermission("lease", key) for key in leases.keys(lease))
    )
    return Ownership(owner, f"lease {lease}", renew_permissions)
