"""Details for violation messages: duplicate requests and evicted sessions.

They are computed from the chosen values only after a violation is found.
"""

from __future__ import annotations

from collections.abc import Mapping

from paxos.codec import unpack_batch
from paxos.core.ids import Slot
from paxos.core.messages import OpenSession, Proved, Submit, VersionEntry
from paxos.core.value import Value


def request_of(command: bytes, slot: Slot, chosen: Mapping[Slot, Value]) -> str:
    """Describe the session and request number of a command in a slot."""
    for submission in unpack_batch(chosen[slot].commands):
        if isinstance(submission, Submit) and command in submission.commands:
            number = submission.first + submission.commands.index(command)
            return f"request {number} of session {submission.session}"
    return "no request"


def session_that_came_back(chosen: Mapping[Slot, Value], most: int) -> str:
    """Describe the last use of an evicted session, or return "" if there was none.

    Args:
        chosen: The chosen values.
        most: The session limit, above which the least recently used session is evicted.
    """
    known: dict[int, None] = {}  # the least recently used first
    gone: dict[int, str] = {}
    opened, story = 0, ""
    for slot in sorted(chosen):
        for submission in unpack_batch(chosen[slot].commands):
            if isinstance(submission, OpenSession):
                opened += 1
                if len(known) >= most:
                    oldest = next(iter(known))
                    del known[oldest]
                    gone[oldest] = f"was evicted in slot {slot}, when session {opened} was opened"
                known[opened] = None
            elif isinstance(submission, Proved | VersionEntry):
                continue
            elif submission.session in known:
                del known[submission.session]
                known[submission.session] = None
            elif submission.session in gone:
                number, why = submission.session, gone[submission.session]
                story = f"session {number} {why}, but submits again in slot {slot}"
    return story
