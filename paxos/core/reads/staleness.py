"""Reads that say how old they are: what a replica can prove about the age of its own state.

The replica notes its clock, then asks the leader for a barrier, in a question with a number. When
it has applied the slot that the answer *to that number* names, its state reflects everything that
was acknowledged before the note. So the state is as old as the latest note that was answered.

It guards invariant 18. A read that needs a newer state waits for a question that has not left yet:
one that has may have been answered already. Nothing is asked while no such reads come. Ages are
measured by a clock that runs while the machine sleeps; linearizable reads (``max_age`` 0) need no
clock at all.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass

from paxos.core.ballot import Ballot
from paxos.core.effects import Send
from paxos.core.ids import ClientId, Instant, NodeId, Slot
from paxos.core.limits import DEFAULT_TIMING, Timing
from paxos.core.messages import BarrierRequest, FreshRead

QUESTIONS_MAX = 16
"""Unanswered questions that are remembered. One is repeated, under a new number, after
``Timing.resend_interval_s``; over a slower link than that, the answer to an earlier one counts."""

NOTES_MAX = 16
"""Answered questions whose slot is not applied yet, of a replica that is behind."""

NEVER = -(2**62)
"""Stands for a note where none was answered: no clock has ever shown it."""


@dataclass(slots=True)
class TakenRead(FreshRead):
    """A read that has arrived here, ``at`` so many microseconds on this node's clock."""

    at: int


def arrived(read: FreshRead, now: Instant) -> TakenRead:
    """Return a read with the moment at which it arrived."""
    asked = (read.number, read.level, read.machine, read.query, read.at_least, read.max_age)
    return TakenRead(*asked, now.elapsed)


class Staleness:
    """The notes of one replica, and the reads that wait for the next one.

    Args:
        number: No question of an earlier life had a number soon after it.
        timing: When an unanswered question is repeated, and how long a read waits for an answer.
    """

    def __init__(self, number: int, timing: Timing = DEFAULT_TIMING) -> None:
        self._number = number  # of the last question that left
        self._resend_s = timing.resend_interval_s
        self._patience_us = int(timing.election_timeout_s * 1e6)
        self._leader: NodeId = 0  # whom it was put to
        self._asked_at = -math.inf  # when, in monotonic seconds
        self._notes: dict[int, int] = {}  # by number: the clock before each unanswered question
        # Answered, by rising slot and note: the state reflects a note once its slot is applied.
        self._answered: deque[tuple[Slot, int]] = deque()
        self._note = NEVER  # the latest that the state reflects
        # Reads, each with the number of the first question that left, or will, after it came.
        self._waiting: list[tuple[int, ClientId, TakenRead]] = []
        self._refreshing = False  # the state will soon be too old for reads like the last

    @property
    def wants_barrier(self) -> bool:
        """Whether a question is to be asked, unless it is under way."""
        return self._refreshing or bool(self._waiting)

    def is_overdue(self, now: Instant) -> bool:
        """Whether a read has waited for an answer longer than a leader that works ever needs."""
        return bool(self._waiting) and now.elapsed - self._waiting[0][2].at > self._patience_us

    def age(self, at: int, applied_through: Slot) -> int:
        """Return how old the state was ``at`` a moment, at most; both in microseconds."""
        while self._answered and self._answered[0][0] <= applied_through:
            self._note = max(self._note, self._answered.popleft()[1])
        return max(0, at - self._note)

    def trouble(self, leader: NodeId, now: Instant, applied_through: Slot) -> str:
        """Return why reads get no newer state: ``leader`` does not answer, or is 0 for none."""
        age = self.age(now.elapsed, applied_through)
        known = "of unknown age" if age >= -NEVER else f"up to {age / 1e6:.1f} s old"
        silent = f"has no answer from leader n{leader}" if leader else "hears no leader"
        return f"{silent}, and its state is {known}"

    def suffices(self, read: TakenRead, applied_through: Slot) -> bool:
        """Whether the state is known to be fresh enough for a read."""
        if not read.max_age:
            return False
        age = self.age(read.at, applied_through)
        if age > read.max_age:
            return False
        if 2 * age > read.max_age:
            self._refreshing = True  # ahead of time, so that a steady stream of reads never waits
        return True

    def wait(self, client: ClientId, read: TakenRead) -> None:
        """Let a read wait for the answer to a question that has not left yet."""
        self._waiting.append((self._number + 1, client, read))

    def ask(self, leader: NodeId, promised: Ballot, now: Instant) -> list[Send]:
        """Ask for a barrier, unless an answer may still come from the same leader.

        Args:
            leader: Whom to ask.
            promised: What this node has promised by ``now``.
            now: This node's clocks.
        """
        patient = now.monotonic - self._asked_at < self._resend_s
        if self._notes and patient and leader == self._leader:
            return []
        if len(self._notes) == QUESTIONS_MAX:
            del self._notes[next(iter(self._notes))]
        self._number += 1
        self._notes[self._number] = now.elapsed
        self._leader, self._asked_at = leader, now.monotonic
        self._refreshing = False
        return [Send(leader, BarrierRequest(self._number, promised))]

    def answered(self, number: int, through: Slot) -> list[tuple[ClientId, TakenRead]]:
        """Take the answer to a question: all that was acknowledged before it is in ``through``.

        Returns:
            The reads that may be answered once that slot is applied.
        """
        note = self._notes.get(number)
        if note is None:
            return []
        self._notes = {later: at for later, at in self._notes.items() if later > number}
        self._refreshing = False
        while self._answered and self._answered[-1][0] >= through:
            self._answered.pop()  # it says less
        if len(self._answered) == NOTES_MAX:
            self._answered.pop()
        self._answered.append((through, note))
        served = [(client, read) for first, client, read in self._waiting if first <= number]
        self._waiting = [each for each in self._waiting if each[0] > number]
        return served

    def forget(self, client: ClientId) -> None:
        """Drop the reads of a client that is gone."""
        self._waiting = [each for each in self._waiting if each[1] != client]

    def abandon(self) -> list[tuple[ClientId, TakenRead]]:
        """Nobody answers: return every read that waits."""
        waiting, self._waiting = self._waiting, []
        self._refreshing = False
        return [(client, read) for _, client, read in waiting]
