"""Requests about leases of the edge configuration, and what is answered to them.

Pure, like the rest of the client's requests: seconds to bytes, bytes to typed answers. Calls are
made by ``EdgeConfigClient``.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from paxos.core.state_machine import CommandFailed
from statemachines.common.requests import RequestInvalid, answer_fields, answer_list, request
from statemachines.edge_config import format as form
from statemachines.edge_config.format import DEFAULT_LIMITS, FORMAT, EdgeConfigLimits

_MACHINE = "edge configuration"


class LeaseEnded(CommandFailed):
    """The lease is over, and its keys are deleted. It never comes back: ask for another.

    Attributes:
        lease: Its number.
    """

    def __init__(self, lease: int) -> None:
        super().__init__(str(form.lease_ended(lease)))
        self.lease = lease


class LeasesUnavailable(CommandFailed):
    """The cluster does not know leases yet."""

    def __init__(self) -> None:
        super().__init__(
            "this cluster knows no leases yet: upgrade all its nodes, then run `paxos upgrade`"
        )


@dataclass(frozen=True, slots=True)
class LeaseGranted:
    """A new lease, by its number, and the store's revision."""

    lease: int
    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class LeaseRenewed:
    """A lease lives on; with the store's revision."""

    revision: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class LeaseGivenUp:
    """A lease was ended: how many keys were deleted with it, at which revision."""

    revision: int
    deleted: int
    slot: int = 0


@dataclass(frozen=True, slots=True)
class LeaseState:
    """A lease as it is.

    Attributes:
        seconds: How long it lives after each renewal; None if it has ended or never was.
        keys: What hangs on it, in order.
        revision: The store's.
        slot: The log slot this reflects.
    """

    seconds: float | None
    keys: tuple[str, ...]
    revision: int
    slot: int = 0

    def __bool__(self) -> bool:
        """Return whether the lease is alive."""
        return self.seconds is not None


def grant_command(seconds: float, limits: EdgeConfigLimits = DEFAULT_LIMITS) -> bytes:
    """Ask for a lease.

    Raises:
        RequestInvalid: It would be shorter than a microsecond or longer than the limit.
    """
    length = round(seconds * 1e6) if math.isfinite(seconds) else 0
    if not 1 <= length <= limits.lease_length_max:
        most = limits.lease_length_max // 1_000_000
        raise RequestInvalid(f"a lease lasts from 0.000001 to {most} seconds, not {seconds}")
    return request(FORMAT, form.GRANT, length)


def renew_command(lease: int) -> bytes:
    """Let a lease live for its length from now."""
    return request(FORMAT, form.RENEW, lease)


def end_command(lease: int) -> bytes:
    """End a lease, and delete its keys."""
    return request(FORMAT, form.END, lease)


def lease_query(lease: int) -> bytes:
    """Read what there is to know of a lease."""
    return request(FORMAT, form.LEASE, lease)


def decode_granted(data: bytes, slot: int = 0) -> LeaseGranted:
    """Read the answer to ``grant_command``."""
    revision, lease = answer_fields(data, 2, FORMAT, _MACHINE)
    return LeaseGranted(lease, revision, slot)


def decode_renewed(data: bytes, slot: int = 0) -> LeaseRenewed:
    """Read the answer to ``renew_command``."""
    (revision,) = answer_fields(data, 1, FORMAT, _MACHINE)
    return LeaseRenewed(revision, slot)


def decode_given_up(data: bytes, slot: int = 0) -> LeaseGivenUp:
    """Read the answer to ``end_command``."""
    revision, deleted = answer_fields(data, 2, FORMAT, _MACHINE)
    return LeaseGivenUp(revision, deleted, slot)


def decode_lease(data: bytes, slot: int = 0) -> LeaseState:
    """Read the answer to ``lease_query``."""
    revision, length, keys = answer_fields(data, 3, FORMAT, _MACHINE)
    seconds = None if length is None else length / 1e6
    return LeaseState(seconds, answer_list(keys), revision, slot)


def decode_lease_failure(text: str) -> CommandFailed | None:
    """Return the typed error that a refusal's text stands for, if it is about leases."""
    lease = form.parse_lease_ended(text)
    return None if lease is None else LeaseEnded(lease)
