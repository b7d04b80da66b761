"""The errors that faults cause in a correct application, as opposed to those that fail a test."""

from __future__ import annotations

import httpx

from paxos.errors import NodeFailed, OutcomeUnknown, RequestInvalid, RequestRefused
from statemachines.common.errors import LeaseLost

UNAVAILABLE = (OutcomeUnknown, RequestRefused, LeaseLost, TimeoutError, httpx.TransportError)


def is_unavailable(error: BaseException) -> bool:
    """Return whether a fault can explain an error, or all errors of a group."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_unavailable, error.exceptions))
    return isinstance(error, UNAVAILABLE) and not isinstance(error, NodeFailed | RequestInvalid)
