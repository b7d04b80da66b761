"""The errors that faults cause in a correct application, as opposed to those that fail a test."""

from __future__ import annotations

import importlib
import importlib.util
from typing import Any

from paxos.core.errors import PaxosError
from paxos.errors import NodeFailed, OutcomeUnknown, RequestInvalid, RequestRefused
from statemachines.common.errors import LeaseLost

HTTP_CLIENTS: list[Any] = [
    importlib.import_module(name) for name in ("httpx", "httpx2") if importlib.util.find_spec(name)
]
"""httpx, and its fork if that is installed. They have the same interface, but their own classes."""

UNAVAILABLE = (
    *(OutcomeUnknown, RequestRefused, LeaseLost, TimeoutError),
    *(each.TransportError for each in HTTP_CLIENTS),
)

RESPONSE_ERRORS = (PaxosError, TimeoutError, *(each.HTTPError for each in HTTP_CLIENTS))
"""What faults can cause. A route that raises one answers 500, and any other fails the test."""


def is_unavailable(error: BaseException) -> bool:
    """Return whether a fault can explain an error, or all errors of a group."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_unavailable, error.exceptions))
    return isinstance(error, UNAVAILABLE) and not isinstance(error, NodeFailed | RequestInvalid)
