"""The ACL permissions for using a lease, which native requests and those of ``KvClient`` share."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos.core.state_machine import Need, Ownership, SharedUse, StoredNeed
from statemachines.edge_config.leases import Leases


def holder_needs(leases: Leases, lease: int, right: str) -> Iterator[Need | Ownership]:
    """Yield the permissions to renew or revoke a lease: ownership, and ``right`` on its keys."""
    if owner := leases.owner(lease):
        yield Ownership(owner, f"lease {lease}")
    need = Need if owner else StoredNeed  # an owner has sent those keys itself
    yield from (need(right, key) for key in leases.own_keys(lease))


def attachment_needs(leases: Leases, lease: int, keys: Sequence[str]) -> Ownership:
    """Return the permission to write ``keys`` with a lease."""
    owner = leases.owner(lease)
    if owner and all(leases.lease_of.get(key) == lease for key in keys):
        # This leaves the lease as it is. A barrier releases other users' waiters in this way.
        return SharedUse(owner, f"lease {lease}", tuple(Need("read", key) for key in keys))
    # A lease without an owner may be used by every client that is allowed to renew it.
    renewal = () if owner else tuple(Need("lease", key) for key in leases.keys(lease))
    return Ownership(owner, f"lease {lease}", renewal)
