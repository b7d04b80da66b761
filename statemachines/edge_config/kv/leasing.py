"""The lease commands with etcd's semantics: whole seconds, chosen IDs and time to live.

Each function validates before it changes the table, and returns the response fields that follow the
revision.
"""

from __future__ import annotations

from typing import Final

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import Fields, fail_malformed
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.ranges import utf8_size
from statemachines.edge_config.kv.requests import LEASE_EXISTS_ERROR, parse_arguments
from statemachines.edge_config.kv.transactions import result_too_large_error
from statemachines.edge_config.leases import LeaseTable

TTL_SECONDS_MIN: Final = 2
"""A shorter TTL is raised to this, as by etcd with its default election timeout."""

_US_PER_SECOND = 1_000_000


def grant(fields: Fields, leases: LeaseTable, at: Stamp, limits: EdgeConfigLimits) -> Fields:
    """Create an outage-proof lease."""
    seconds, requested_id = parse_arguments(fields, int, int)
    if requested_id >= 2**63:
        fail_malformed("the lease is not a signed 64-bit number")
    seconds = max(seconds, TTL_SECONDS_MIN)
    leases.check_grant(seconds * _US_PER_SECOND, limits)
    if requested_id in leases:
        raise CommandFailed(f"{LEASE_EXISTS_ERROR}: ID {requested_id} is in use")
    return leases.grant_outage_proof(
        seconds * _US_PER_SECOND, at.time, at.caller, requested_id
    ), seconds


def keep_alive(fields: Fields, leases: LeaseTable, at: Stamp, _limits: EdgeConfigLimits) -> Fields:
    """Restart the TTL of a lease. A lease that has ended is not an error."""
    (lease_id,) = parse_arguments(fields, int)
    if (lease := leases.get(lease_id)) is None:
        return (0,)
    leases.renew(lease_id, at.time)
    return (_ceil_seconds(lease.ttl),)


def time_to_live(fields: Fields, leases: LeaseTable, at: Stamp, limits: EdgeConfigLimits) -> Fields:
    """Return the remaining and the granted TTL of a lease, and optionally its keys."""
    lease_id, with_keys = parse_arguments(fields, int, bool)
    if (lease := leases.get(lease_id)) is None:
        return -1, 0, ()
    keys = leases.keys(lease_id) if with_keys else []
    if sum(map(utf8_size, keys)) > limits.result_bytes_max:
        raise result_too_large_error(limits)
    return max(0, lease.expires_at - at.time) // _US_PER_SECOND, _ceil_seconds(lease.ttl), keys


def list_leases(fields: Fields, leases: LeaseTable, at: Stamp, _limits: EdgeConfigLimits) -> Fields:
    """Return the IDs of all leases, or of those that the caller owns."""
    (owned_only,) = parse_arguments(fields, bool)
    return ([each for each in leases if not owned_only or leases.owner(each) == at.caller],)


def _ceil_seconds(ttl_us: int) -> int:
    """Round up, because a native lease may be shorter than a second, and 0 means "ended"."""
    return -(-ttl_us // _US_PER_SECOND)
