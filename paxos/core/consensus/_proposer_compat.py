"""Methods that ``Proposer`` had in earlier releases. They forward to its ``BatchBuilder``."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from paxos.core.consensus.proposer import Proposer
    from paxos.core.consensus.replicated_clock import Moment
    from paxos.core.ids import Instant, Slot, Voter
    from paxos.core.messages import HeartbeatAnswer


def request_timer_batch(self: Proposer, due: int, latest_stamp: int, now: Instant) -> None:
    self.batches.request_timer_batch(due, latest_stamp, not self.in_flight, now)


def is_activating(self: Proposer) -> bool:
    return self.batches.is_activating


def set_pause(self: Proposer, pause: tuple[Slot, bytes] | None) -> bool:
    return self.batches.set_pause(pause)


def set_preamble(self: Proposer, entries: bytes, is_urgent: bool) -> None:
    self.batches.set_preamble(entries, is_urgent and not self.in_flight)


def read_clock(self: Proposer, sender: Voter, answer: HeartbeatAnswer, now: Instant) -> None:
    self.batches.clock.record_reading(sender, answer.clock, now)


def record_applied_time(self: Proposer, moment: Moment, now: Instant) -> None:
    self.batches.clock.on_applied(moment, now)


def start_clock(self: Proposer, decided_through: Slot, now: Instant) -> None:
    self.batches.start_clock(self.ballot, decided_through, now)
