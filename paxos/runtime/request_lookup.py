"""Where one request is: what a node finds of it in what its replica holds anyway.

It reads the session table, the slots that are still in memory and the submissions that wait, and
changes nothing. It costs nothing until somebody asks, and then 1 us for each slot in memory.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from paxos import codec
from paxos.core.ids import Instant, RequestName, RequestNumber, Slot
from paxos.core.messages import Status
from paxos.core.replica import Replica


def find_request(replica: Replica, request: RequestName, now: Instant) -> dict[str, Any]:
    """Return what this node knows of a request, for JSON.

    ``stage`` is "applied" (in ``slot``; ``failed`` if the state machine refused it, null if that is
    kept no longer), "proposed" (in ``slot``, which is not known decided), "queued" (by the leader,
    without a slot), "ended" (its client needs no answer any more), "expired" (its session is gone)
    or "unknown". ``waiting`` is as in a status, and of that slot.
    """
    found = {"stage": "unknown", "slot": None, "failed": None, "waiting": None}
    session, is_past = replica.executor.session(request.session)
    result = None if session is None else session.results.get(request.number)
    if result is not None:
        failed = result.status == Status.FAILED
        return found | {"stage": "applied", "slot": result.slot, "failed": failed}
    slot = _slot_of(replica, request)
    if slot is not None and slot <= replica.learner.decided_through:
        return found | {"stage": "applied", "slot": slot}
    if slot is not None:
        return found | {"stage": "proposed", "slot": slot, "waiting": _waiting(replica, now, slot)}
    if _is_queued(replica, request):
        return found | {"stage": "queued", "waiting": _waiting(replica, now)}
    if session is not None and request.number <= session.acked_through:
        return found | {"stage": "ended"}
    return found | {"stage": "expired"} if session is None and is_past else found


def _slot_of(replica: Replica, request: RequestName) -> Slot | None:
    """Return the first slot in which a request counts, or would, of those that are remembered."""
    acceptor = replica.acceptor
    mark = request.session.to_bytes(8, "big")
    ahead: list[bytes] = []  # batches with later requests of the session that come before it
    for slot in acceptor.slots_above(acceptor.compacted_through):
        held = acceptor.held(slot)
        assert held is not None
        commands = held.value.commands
        firsts = codec.first_requests(mark, commands)
        if firsts and _holds(commands, firsts, request):
            submits = [each for batch in ahead for each in codec.submits_of(request.session, batch)]
            # Once its client needs no answer any more, it is not applied.
            return None if any(each.acked_through >= request.number for each in submits) else slot
        if firsts and max(firsts) > request.number:
            ahead.append(commands)
    return None


def _is_queued(replica: Replica, request: RequestName) -> bool:
    mark = request.session.to_bytes(8, "big")
    return any(
        _holds(submission, codec.first_requests(mark, submission), request)
        for submission in replica.proposer.pending
    )


def _holds(commands: bytes, firsts: list[RequestNumber], request: RequestName) -> bool:
    """Whether a batch has a request, given where Submits of its session may begin."""
    number = request.number
    # A command takes a byte at least, so no more can be in one batch. Most are not decoded.
    if not any(first <= number < first + len(commands) for first in firsts):
        return False
    for submit in codec.submits_of(request.session, commands):
        if submit.acked_through >= number:
            return False
        if submit.first <= number < submit.first + len(submit.commands):
            return True
    return False


def _waiting(replica: Replica, now: Instant, slot: Slot | None = None) -> dict[str, Any] | None:
    waiting = replica.waiting(now, slot)
    return None if waiting is None else asdict(waiting)
