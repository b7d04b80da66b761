"""The lease commands with etcd's semantics: whole seconds, chosen IDs and time to live.

Each function validates before it changes the table, and returns the response fields that follow the
revision.
"""

from __future__ import annotations

from typing import Final

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import Fields, fail_malformed
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.ranges import text_bytes
from statemachines.edge_config.kv.requests import LEASE_EXISTS, arguments
from statemachines.edge_config.kv.transactions import result_too_large
from statemachines.edge_config.leases import Leases

SECONDS_MIN: Final = 2
"""A shorter TTL is raised to this, as by etcd with its default election timeout."""

_SECOND = 1_000_000


def grant(fields: Fields, leases: Leases, at: Stamp, limits: EdgeConfigLimits) -> Fields:
    """Create an outage-proof lease."""
    seconds, requested_id = arguments(fields, int, int)
    if requested_id >= 2**63:
        fail_malformed("the lease is not a signed 64-bit number")
    seconds = max(seconds, SECONDS_MIN)
    leases.check_grant(seconds * _SECOND, limits)
    if requested_id in leases:
        raise CommandFailed(f"{LEASE_EXISTS}: ID {requested_id} is in use")
    return leases.grant_outage_proof(seconds * _SECOND, at.time, at.caller, requested_id), seconds


def keep_alive(fields: Fields, leases: Leases, at: Stamp, _limits: EdgeConfigLimits) -> Fields:
    """Restart the TTL of a lease. A lease that has ended is not an error."""
    (lease_id,) = arguments(fields, int)
    if (lease := leases.get(lease_id)) is None:
        return (0,)
    leases.renew(lease_id, at.time)
    return (_seconds(lease.ttl),)


def time_to_live(fields: Fields, leases: Leases, at: Stamp, limits: EdgeConfigLimits) -> Fields:
    """Return the remaining and the granted TTL of a lease, and optionally its keys."""
    lease_id, with_keys = arguments(fields, int, bool)
    if (lease := leases.get(lease_id)) is None:
        return -1, 0, ()
    keys = leases.keys(lease_id) if with_keys else []
    if sum(map(text_bytes, keys)) > limits.result_bytes_max:
        raise result_too_large(limits)
    return max(0, lease.expires_at - at.time) // _SECOND, _seconds(lease.ttl), keys


def list_leases(fields: Fields, leases: Leases, at: Stamp, _limits: EdgeConfigLimits) -> Fields:
    """Return the IDs of all leases, or of those that the caller owns."""
    (owned_only,) = arguments(fields, bool)
    return ([each for each in leases if not owned_only or leases.owner(each) == at.caller],)


def _seconds(length: int) -> int:
    """Round up, because a native lease may be shorter than a second, and 0 means "ended"."""
    return -(-length // _SECOND)
