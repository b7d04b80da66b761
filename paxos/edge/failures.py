"""The classification of an edge's errors, which decides what is retried and what is logged."""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Final

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.errors import NoReplicaReachable, OutcomeUnknown, RequestForbidden, RequestRefused
from paxos.security.settings import CredentialsInvalid
from statemachines.common.client import MachineClient
from statemachines.common.quota import QUOTA_EXCEEDED
from statemachines.common.requests import AnswerInvalid, RequestInvalid

_TOO_LONG = re.compile(r"a (command|submission) may have \d+ bytes, not \d+").search
"""Matches the refusal of an oversized command, by the client or by the leader."""


class StoreFailed(PaxosError):
    """The edge could not write to its own log, typically because its disk is full."""


FAILURES: Final = (
    RequestRefused,
    OutcomeUnknown,
    CommandFailed,
    RequestInvalid,
    AnswerInvalid,
    CredentialsInvalid,
    StoreFailed,
)
"""The errors that an edge survives. Any other exception is a bug, and stops the edge."""


class Cause(StrEnum):
    """Why a request failed. The values appear in an edge's status and metrics."""

    UNREACHABLE = "unreachable"
    CERTIFICATE = "certificate"
    DENIED = "denied"
    QUOTA = "quota"
    DISK = "disk"
    REJECTED = "rejected"
    """The only permanent cause: the request itself is unacceptable, so a retry cannot succeed."""


def cause_of(error: BaseException) -> Cause:
    """Classify one of the ``FAILURES``."""
    match error:
        case StoreFailed():
            return Cause.DISK
        case CredentialsInvalid():
            return Cause.CERTIFICATE
        case NoReplicaReachable() if "certificate" in error.reason:
            return Cause.CERTIFICATE  # the TLS handshake failed, on either side
        case RequestForbidden():
            return Cause.DENIED
        case CommandFailed() if str(error).startswith(QUOTA_EXCEEDED):
            return Cause.QUOTA
        case CommandFailed() | RequestInvalid():
            return Cause.REJECTED
        case RequestRefused() if _TOO_LONG(error.reason):
            return Cause.REJECTED
        case _:
            return Cause.UNREACHABLE


async def store(local: MachineClient, machine: str, command: bytes) -> None:
    """Apply a command to the edge's own replica.

    Raises:
        StoreFailed: The command timed out. A distinct error keeps it from being blamed on the link.
    """
    try:
        await local.execute(machine, command)
    except (RequestRefused, OutcomeUnknown) as error:
        raise StoreFailed(f"the edge cannot write to its data directory: {error}") from error
