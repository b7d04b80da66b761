"""Details for violation messages: duplicate requests and evicted sessions.

They are computed from the chosen values only after a violation is found.
"""

from __future__ import annotations

from collections.abc import Mapping

from paxos.codec import unpack_logged_batch
from paxos.core.consensus.value import Value
from paxos.core.ids import CLOSE_REQUEST, Slot
from paxos.core.messages import LeaderEntry, OpenSession, Proved, Submit


def describe_request(command: bytes, slot: Slot, chosen: Mapping[Slot, Value]) -> str:
    """Describe the session and request number of a command in a slot."""
    for submission in unpack_logged_batch(chosen[slot].commands):
        if isinstance(submission, Submit) and command in submission.commands:
            number = submission.first + submission.commands.index(command)
            return f"request {number} of session {submission.session}"
    return "no request"


def find_evicted_session_use(chosen: Mapping[Slot, Value], limit: int) -> str:
    """Describe the last use of an evicted session, or return "" if there was none.

    Args:
        chosen: The chosen values.
        limit: The session limit, above which the least recently used session is evicted.
    """
    active: dict[int, None] = {}  # the least recently used first
    evicted: dict[int, str] = {}
    session_count, text = 0, ""
    for slot in sorted(chosen):
        for submission in unpack_logged_batch(chosen[slot].commands):
            if isinstance(submission, OpenSession):
                session_count += 1
                if len(active) >= limit:
                    oldest = next(iter(active))
                    del active[oldest]
                    evicted[oldest] = (
                        f"was evicted in slot {slot}, when session {session_count} was opened"
                    )
                active[session_count] = None
            elif isinstance(submission, Proved | LeaderEntry):
                continue
            elif submission.session in active:
                del active[submission.session]
                if submission.first != CLOSE_REQUEST:
                    active[submission.session] = None
            elif submission.session in evicted:
                number, reason = submission.session, evicted[submission.session]
                text = f"session {number} {reason}, but submits again in slot {slot}"
    return text
