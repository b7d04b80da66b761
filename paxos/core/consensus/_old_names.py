"""Names that the acceptor and the proposer had in earlier releases. Our own code uses none."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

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


_OLD_NAMES: dict[str, dict[str, object]] = {
    "paxos.core.consensus.acceptor": {
        "Acceptor.held": "entry_at",
        "Acceptor.kept_from": "compaction_point",
        "Acceptor.note_watermark": "queue_watermark",
        "Acceptor.under_watermark": "decided_by_watermark",
        "room": "encoded_size",
    },
    "paxos.core.consensus.proposer": {
        "Proposer.confirms": "can_confirm_reads",
        "Proposer.is_activating": property(is_activating),
        "Proposer.is_outbid_by": "is_preempted_by",
        "Proposer.note_compacted": "record_compacted",
        "Proposer.note_time": record_applied_time,
        "Proposer.notice_due": "is_watermark_due",
        "Proposer.only_read": "enter_read_only",
        "Proposer.owe_notice": "schedule_watermark",
        "Proposer.pass_time": request_timer_batch,
        "Proposer.reach_out": "request_promises",
        "Proposer.read_clock": read_clock,
        "Proposer.record_applied_time": record_applied_time,
        "Proposer.request_timer_batch": request_timer_batch,
        "Proposer.seek": "set_pending_configuration",
        "Proposer.set_pause": set_pause,
        "Proposer.set_preamble": set_preamble,
        "Proposer.start_clock": start_clock,
        "Proposer.told": "mark_watermark_sent",
        "Proposer.written": "mark_durable",
        "goes_on": "covers_next_slot",
        "outweighs": "supersedes",
    },
}
"""By module: the current name for each old one, or a method that forwards to ``BatchBuilder``."""


def add_old_names(module: dict[str, Any]) -> None:
    """Add the old names to a module's globals and to its classes."""
    for path, current in _OLD_NAMES[module["__name__"]].items():
        owner, _, name = path.rpartition(".")
        scope = vars(module[owner]) if owner else module
        value = scope[current] if isinstance(current, str) else current
        if owner:
            setattr(module[owner], name, value)
        else:
            module[name] = value
