"""What clients asked, as the log has it: which request came twice, which session had to go.

For the words of a violation alone: it is worked out from the chosen values when one is found, and
costs nothing before.
"""

from __future__ import annotations

from collections.abc import Mapping

from paxos.codec import unpack_batch
from paxos.core.ids import Slot
from paxos.core.messages import OpenSession, Proved, Submit
from paxos.core.value import Value


def request_of(command: bytes, slot: Slot, chosen: Mapping[Slot, Value]) -> str:
    """Return which request a command is in a slot, in words."""
    for submission in unpack_batch(chosen[slot].commands):
        if isinstance(submission, Submit) and command in submission.commands:
            number = submission.first + submission.commands.index(command)
            return f"request {number} of session {submission.session}"
    return "no request"


def session_that_came_back(chosen: Mapping[Slot, Value], most: int) -> str:
    """Return which session was used last of those that had been evicted, in words; "" for none.

    Args:
        chosen: What is decided.
        most: How many sessions may be open: the next one evicts who was silent for longest.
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
            elif isinstance(submission, Proved):
                continue
            elif submission.session in known:
                del known[submission.session]
                known[submission.session] = None
            elif submission.session in gone:
                number, why = submission.session, gone[submission.session]
                story = f"session {number} {why}, and asks again in slot {slot}"
    return story
