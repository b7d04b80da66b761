"""The HTTP response for each of the library's errors.

Only a rejection's text is meant for the user. Other texts name replicas, identities and code, so
they go to the log instead.
"""

from __future__ import annotations

import logging

from paxos.core.state_machine import CommandFailed
from paxos.error_texts import UnknownMachine
from paxos.errors import (
    CommandCrashed,
    OutcomeUnknown,
    PayloadTooLarge,
    RequestForbidden,
    RequestInvalid,
    RequestRefused,
    ResultUnavailable,
)
from statemachines.typed import RequestNotKnown

_DETAILS = {
    208: "The request has succeeded, but its result is not available. Do not repeat it.",
    403: "The request is not allowed.",
    413: "The request is too large.",
    500: "The request has failed because of an internal error.",
    503: "The service is unavailable. Try again later.",
    504: "The request may have taken effect. Check that before you retry without the same key.",
}


def error_response(error: BaseException) -> tuple[dict[str, str], int]:
    """Return the JSON body and the HTTP status for an error that a client call has raised.

    The body is ``{"detail": text}``. The text is the error's own for a rejection (409) and an
    invalid argument (422). Any other error gets a fixed text, and is logged to the logger
    ``paxos``. An error that the library does not define gets 500, or 504 if it is a timeout.

    The status describes the call that failed, and not earlier calls of the same HTTP request.

    So a 503 does not undo what the route has written before. ``SubmitIncomplete`` gets 500, because
    a part of its batch may have been applied. ``typed.RequestNotKnown`` gets 503, because it ends
    with the deployment.

    After a 504, a retry without an idempotency key may write twice. nginx's ``proxy_next_upstream
    http_504`` and urllib3's ``status_forcelist`` repeat a ``PUT`` or ``DELETE``, and Envoy's retry
    conditions ``5xx`` and ``gateway-error`` include 504.
    """
    status = _select_status(error)
    if status not in _DETAILS:
        return {"detail": str(error)}, status
    if status == 500:
        logging.getLogger("paxos").error("responding with HTTP status 500", exc_info=error)
    else:  # ``%r`` keeps a user's line breaks out of the log
        logging.getLogger("paxos").warning("responding with HTTP status %d to %r", status, error)
    return {"detail": _DETAILS[status]}, status


def _select_status(error: BaseException) -> int:
    match error:
        case ResultUnavailable(applied=True):
            return 208
        case CommandCrashed() | ResultUnavailable():
            return 500
        case RequestForbidden():
            return 403
        case PayloadTooLarge():
            return 413
        case RequestRefused() | RequestNotKnown():  # the latter ends with the deployment
            return 503
        case UnknownMachine():
            return 503
        case RequestInvalid():
            return 422
        case CommandFailed():
            return 409
        case OutcomeUnknown() | TimeoutError():
            return 504
        case _:
            return 500
