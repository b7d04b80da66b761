"""Lease and wait queue requests and responses of the configuration store.

These functions only encode and decode. ``EdgeConfigClient`` sends the requests.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from paxos.core.state_machine import CommandFailed
from statemachines.common.requests import RequestInvalid, expect_list, request, unpack_response
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import DEFAULT_LIMITS, FORMAT, EdgeConfigLimits
from statemachines.edge_config.request_formats import unfiltered_query

_MACHINE_LABEL = "the configuration store"


class LeaseEnded(CommandFailed):
    """The lease has expired or was revoked, and its keys are deleted. Request a new lease.

    Attributes:
        lease: The lease ID.
    """

    def __init__(self, lease: int) -> None:
        super().__init__(str(fmt.lease_expired_error(lease)))
        self.lease = lease


@dataclass(frozen=True, slots=True)
class LeaseGranted:
    """The ID of a new lease, and the store's current revision."""

    lease: int
    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class LeaseRenewed:
    """The result of renewing a lease, with the store's current revision."""

    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class LeaseGivenUp:
    """The result of revoking a lease: how many keys were deleted, and at which revision."""

    revision: int
    deleted: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class LeaseState:
    """The current state of a lease.

    Attributes:
        seconds: The time to live (TTL) after each renewal. None if the lease has ended or never
            existed.
        keys: The keys attached to the lease, sorted.
        revision: The store's current revision.
        slot: The log slot that this state reflects.
    """

    seconds: float | None
    keys: tuple[str, ...]
    revision: int
    slot: int = 0

    def __bool__(self) -> bool:
        """Return whether the lease is alive."""
        return self.seconds is not None


@dataclass(frozen=True, slots=True)
class Position:
    """A key's position in its wait queue.

    Attributes:
        revision: The store's current revision.
        ahead: The number of older keys that block this one. None if the key does not exist.
        predecessor: The newest of those keys.
        holders: The number of keys in the second queue that the query named, or 0.
    """

    revision: int
    ahead: int | None
    predecessor: str | None
    holders: int


def grant_command(seconds: float, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> bytes:
    """Build the command that creates a lease with a TTL of ``seconds``.

    Raises:
        RequestInvalid: The TTL is shorter than a microsecond or longer than the limit.
    """
    ttl = round(seconds * 1e6) if math.isfinite(seconds) else 0
    if not 1 <= ttl <= limits.lease_length_max:
        limit = limits.lease_length_max // 1_000_000
        raise RequestInvalid(f"a lease must last 0.000001 to {limit} seconds, not {seconds}")
    return request(FORMAT, fmt.GRANT, ttl)


def renew_command(lease: int) -> bytes:
    """Build the command that restarts a lease's TTL."""
    return request(FORMAT, fmt.RENEW, lease)


def revoke_command(lease: int) -> bytes:
    """Build the command that revokes a lease and deletes its keys."""
    return request(FORMAT, fmt.REVOKE, lease)


def lease_query(lease: int) -> bytes:
    """Build the query for a lease's TTL and keys."""
    return unfiltered_query(FORMAT, fmt.LEASE, lease)


def position_query(key: str, holders: str | None = None) -> bytes:
    """Build the query for a key's ``Position``. ``holders`` is the prefix of a queue to count."""
    return request(FORMAT, fmt.QUEUE_POSITION, key, holders)


def decode_position(data: bytes) -> Position:
    """Decode the response to ``position_query``."""
    return Position(*unpack_response(data, 4, FORMAT, _MACHINE_LABEL))


def decode_grant_response(data: bytes, slot: int = 0) -> LeaseGranted:
    """Decode the response to ``grant_command``."""
    revision, lease = unpack_response(data, 2, FORMAT, _MACHINE_LABEL)
    return LeaseGranted(lease, revision, slot)


def decode_renew_response(data: bytes, slot: int = 0) -> LeaseRenewed:
    """Decode the response to ``renew_command``."""
    (revision,) = unpack_response(data, 1, FORMAT, _MACHINE_LABEL)
    return LeaseRenewed(revision, slot)


def decode_revoke_response(data: bytes, slot: int = 0) -> LeaseGivenUp:
    """Decode the response to ``revoke_command``."""
    revision, deleted = unpack_response(data, 2, FORMAT, _MACHINE_LABEL)
    return LeaseGivenUp(revision, deleted, slot)


def decode_lease(data: bytes, slot: int = 0) -> LeaseState:
    """Decode the response to ``lease_query``."""
    revision, ttl, keys = unpack_response(data, 3, FORMAT, _MACHINE_LABEL)
    seconds = None if ttl is None else ttl / 1e6
    return LeaseState(seconds, expect_list(keys), revision, slot)


def decode_lease_failure(text: str) -> CommandFailed | None:
    """Return the typed error for a lease failure message, or None for any other message."""
    lease = fmt.parse_lease_expired_error(text)
    return None if lease is None else LeaseEnded(lease)
