"""Lookup of one request's progress in a replica's existing in-memory state.

The lookup reads the session table, the slots in memory and the queued submissions, and modifies
nothing. It adds no cost to the write path; each lookup is linear in the number of slots in memory.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from paxos import codec
from paxos.core.ids import Instant, RequestName, RequestNumber, Slot
from paxos.core.messages import Status
from paxos.core.replica import Replica


def find_request(replica: Replica, request: RequestName, now: Instant) -> dict[str, Any]:
    """Return what this node knows about a request, as a JSON object.

    ``stage`` is one of:

    - "applied": applied in ``slot``. ``failed`` is true if the state machine rejected the command,
      and null if the result is no longer kept, or waits for confirmation.
    - "proposed": proposed in ``slot``, which is not known to be decided.
    - "queued": queued at the leader, without a slot.
    - "ended": the client no longer needs a response.
    - "expired": the session has expired.
    - "unknown": none of the above.

    ``waiting`` describes what the request's slot is waiting for. It has the same format as the
    ``waiting`` field of a node's status.
    """
    base = {"stage": "unknown", "slot": None, "failed": None, "waiting": None}
    session, was_session_id_assigned = replica.executor.session(request.session)
    result = None if session is None else session.results.get(request.number)
    if result is not None:
        is_confirmed = min(result.slot, replica.executor.user_slot) <= replica.gate.open_through
        failed = result.status == Status.FAILED if is_confirmed else None
        return base | {"stage": "applied", "slot": result.slot, "failed": failed}
    slot = _find_request_slot(replica, request)
    if slot is not None and slot <= replica.learner.decided_through - replica.unapplied_count:
        return base | {"stage": "applied", "slot": slot}
    if slot is not None:
        return base | {
            "stage": "proposed",
            "slot": slot,
            "waiting": _wait_status_fields(replica, now, slot),
        }
    if _is_queued(replica, request):
        return base | {"stage": "queued", "waiting": _wait_status_fields(replica, now)}
    if session is not None and request.number <= session.acked_through:
        return base | {"stage": "ended"}
    return base | {"stage": "expired"} if session is None and was_session_id_assigned else base


def _find_request_slot(replica: Replica, request: RequestName) -> Slot | None:
    """Return the first slot in memory in which the request is or would be applied."""
    acceptor = replica.acceptor
    session_bytes = request.session.to_bytes(8, "big")
    previous_batches: list[bytes] = []  # earlier batches that contain later requests of the session
    for slot in acceptor.slots_above(acceptor.compacted_through):
        entry = acceptor.entry_at(slot)
        assert entry is not None
        commands = entry.value.commands
        first_request_numbers = codec.scan_request_numbers(session_bytes, commands)
        if first_request_numbers and _contains_request(commands, first_request_numbers, request):
            earlier_submissions = [
                each
                for batch in previous_batches
                for each in codec.find_session_submits(request.session, batch)
            ]
            # A request that its client has already acknowledged is not applied.
            return (
                None
                if any(each.acked_through >= request.number for each in earlier_submissions)
                else slot
            )
        if first_request_numbers and max(first_request_numbers) > request.number:
            previous_batches.append(commands)
    return None


def _is_queued(replica: Replica, request: RequestName) -> bool:
    session_bytes = request.session.to_bytes(8, "big")
    return any(
        _contains_request(
            submission, codec.scan_request_numbers(session_bytes, submission), request
        )
        for submission in replica.proposer.pending
    )


def _contains_request(
    commands: bytes, first_request_numbers: list[RequestNumber], request: RequestName
) -> bool:
    """Return whether a batch contains a request.

    ``first_request_numbers`` holds the first request number of each of the session's ``Submit``
    messages in the batch. It comes from a byte search, so it may include false positives.
    """
    number = request.number
    # Each command takes at least one byte, so a batch has at most ``len(commands)`` requests. This
    # check avoids decoding most batches.
    if not any(first <= number < first + len(commands) for first in first_request_numbers):
        return False
    for submit in codec.find_session_submits(request.session, commands):
        if submit.acked_through >= number:
            return False
        if submit.first <= number < submit.first + len(submit.commands):
            return True
    return False


def _wait_status_fields(
    replica: Replica, now: Instant, slot: Slot | None = None
) -> dict[str, Any] | None:
    waiting = replica.waiting(now, slot)
    return None if waiting is None else asdict(waiting)
