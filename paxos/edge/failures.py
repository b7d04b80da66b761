"""The classification of an edge's errors, which decides what is retried and what is logged."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from paxos.client.client import Client
from paxos.core.client.events import Done, Failed
from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import (
    CertificateRejected,
    CertificateUnusable,
    QuotaExceeded,
    TokenRejected,
    UpgradeRequired,
    parse_connection_error,
    parse_failure,
    parse_refusal,
)
from paxos.errors import (
    NoReplicaReachable,
    OutcomeUnknown,
    PayloadTooLarge,
    RequestForbidden,
    RequestRefused,
)
from paxos.security.errors import CredentialsInvalid
from statemachines.common.client import MachineClient
from statemachines.common.requests import AnswerInvalid, RequestInvalid


class StoreFailed(PaxosError):
    """The edge could not write to its own log, typically because its disk is full."""


class UpstreamUnrelated(RequestRefused):
    """Only a cluster that the edge does not follow responds at its upstream URLs."""


RECOVERABLE_ERRORS: Final = (
    RequestRefused,
    OutcomeUnknown,
    CommandFailed,
    RequestInvalid,
    AnswerInvalid,
    CredentialsInvalid,
    StoreFailed,
)
"""The errors that an edge survives. Any other exception is a bug, and stops the edge."""


class FailureCause(StrEnum):
    """Why a request failed. The values appear in an edge's status and metrics."""

    UNREACHABLE = "unreachable"
    UNRELATED = "unrelated"
    OUTDATED = "outdated"
    CERTIFICATE = "certificate"
    DENIED = "denied"
    QUOTA = "quota"
    DISK = "disk"
    REJECTED = "rejected"
    """The only permanent cause: the request itself is unacceptable, so a retry cannot succeed."""


def classify_error(error: BaseException) -> FailureCause:
    """Classify one of the ``RECOVERABLE_ERRORS``."""
    match error:
        case StoreFailed():
            return FailureCause.DISK
        case UpstreamUnrelated():
            return FailureCause.UNRELATED
        case CredentialsInvalid():
            return FailureCause.CERTIFICATE
        case NoReplicaReachable():
            return _classify_connection_error(error.reason)
        case RequestForbidden():
            return FailureCause.DENIED
        case CommandFailed() if isinstance(parse_failure(error), QuotaExceeded):
            return FailureCause.QUOTA
        case CommandFailed() | RequestInvalid():
            return FailureCause.REJECTED
        case RequestRefused() if _is_oversized(error):
            return FailureCause.REJECTED
        case _:
            return FailureCause.UNREACHABLE


def _classify_connection_error(reason: str) -> FailureCause:
    match parse_connection_error(reason):
        case TokenRejected():
            return FailureCause.DENIED
        case CertificateRejected() | CertificateUnusable():
            return FailureCause.CERTIFICATE  # the TLS handshake failed, on either side
        case UpgradeRequired():
            return FailureCause.OUTDATED
        case _:
            return FailureCause.UNREACHABLE


def _is_oversized(refusal: RequestRefused) -> bool:
    return isinstance(parse_refusal(refusal.reason), PayloadTooLarge)


async def apply_locally(local: MachineClient, machine: str, command: bytes) -> None:
    """Apply a command to the edge's own replica.

    Raises:
        StoreFailed: The command timed out. A distinct error keeps it from being blamed on the link.
    """
    try:
        await local.execute(machine, command)
    except (RequestRefused, OutcomeUnknown) as error:
        raise _store_failed(error) from error


async def apply_all_locally(local: Client, machine: str, commands: Sequence[bytes]) -> None:
    """Like ``apply_locally``, with few disk writes. After an error, any subset may be applied."""
    for outcome in await local.submit_many(machine, commands):
        if not isinstance(outcome, Done):
            error = local.error(outcome)
            raise error if isinstance(outcome, Failed) else _store_failed(error)


def _store_failed(error: PaxosError) -> StoreFailed:
    return StoreFailed(f"the edge cannot write to its data directory: {error}")
