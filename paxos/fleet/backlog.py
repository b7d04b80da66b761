"""The summary of the commands that a site has sent, as edges report it and operators read it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Self

from paxos.input.quantities import duration_text
from statemachines.common.send_format import QueueStatus


@dataclass(frozen=True, slots=True)
class Backlog:
    """The commands of ``typed.Client.send`` that wait or were rejected, in one or more queues.

    It has no error texts, because those may quote a command, and reports are widely readable.

    Attributes:
        pending: How many commands the cluster has not confirmed.
        oldest: When the oldest of them was sent, in Unix time on the edge's clock, or None.
        rejected: How many rejections nobody has dismissed.
        held: Why a queue is held, such as ``"denied"``, or ``""`` if none is.
    """

    pending: int = 0
    oldest: float | None = None
    rejected: int = 0
    held: str = ""

    @classmethod
    def of_queue(cls, queue: QueueStatus) -> Self:
        """Return the backlog of one queue."""
        oldest = None if queue.oldest_time is None else queue.oldest_time / 1e6
        return cls(queue.pending, oldest, queue.rejected, queue.hold[0] if queue.hold else "")

    @classmethod
    def total(cls, backlogs: Iterable[Backlog]) -> Self:
        """Combine several backlogs."""
        parts = list(backlogs)
        return cls(
            sum(each.pending for each in parts),
            min((each.oldest for each in parts if each.oldest is not None), default=None),
            sum(each.rejected for each in parts),
            next((each.held for each in parts if each.held), ""),
        )

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> Self:
        """Invert ``dataclasses.asdict``, or raise ``KeyError``, ``TypeError`` or ``ValueError``."""
        oldest = None if fields["oldest"] is None else float(fields["oldest"])
        if oldest is not None and not 0 <= oldest < 2**53:
            raise ValueError(f"{oldest} is not a time")
        return cls(int(fields["pending"]), oldest, int(fields["rejected"]), str(fields["held"]))

    def describe(self, now: float) -> str:
        """Return a text such as ``3 pending, the oldest for 2h``. Empty if there is nothing."""
        age_s = None if self.oldest is None else now - self.oldest
        return _describe(self.pending, age_s, self.rejected, self.held)


def describe_send_queue(queue: Mapping[str, Any]) -> str:
    """Return a line about one of the ``send_queues`` in an edge's status."""
    cause = queue["hold"]["cause"] if queue["hold"] else ""
    text = _describe(queue["pending"], queue["oldest_s"], queue["rejected"], cause)
    return f"commands sent to {queue['machine']}: {text or 'none pending'}"


def _describe(pending: int, age_s: float | None, rejected: int, held: str) -> str:
    parts = [f"held ({held})"] if held else []
    if pending:
        age = duration_text(int(max(0.0, age_s or 0.0)) * 1_000_000)
        parts.append(f"{pending} pending, the oldest for {age}")
    if rejected:
        parts.append(f"{rejected} rejected")
    return ", ".join(parts)
