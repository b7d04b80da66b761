"""The proposer: wins ballots with phase 1, and gives values to slots with phase 2.

It owns the ballots this node issues, the reports of phase 1, the submissions that wait for a slot
and what is in flight. It counts phase-1 quorums (here and nowhere else, as sets of voters). It
guards invariants 3 (a ballot is issued once; one value per ballot and slot), 4 (a value that may
be chosen is proposed again) and 8 for phase 1. It never counts Accepted votes and never knows what
a submission says. A slot is proposed only with promises from a phase-1 quorum of the configuration
that governs it, counted at that moment: a change of membership, and damage at a voter, make that a
question of the slot.

Paxos Made Simple, sections 2.2 and 3; docs/protocol.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from enum import Enum
from operator import attrgetter

from paxos.core.ballot import BALLOT_ZERO, Ballot
from paxos.core.config import FEATURE_CALENDAR, Change, Configuration, Configurations
from paxos.core.effects import Effect, Persist, Send
from paxos.core.ids import ClientId, Instant, Slot, Voter
from paxos.core.limits import Limits, Timing
from paxos.core.messages import Accept, HeartbeatAnswer, Prepare, Promise, Report
from paxos.core.proposal_queue import Batch, ProposalQueue
from paxos.core.records import IssuedRecord
from paxos.core.replicated_clock import Moment, ReplicatedClock
from paxos.core.value import NOOP, Value


class Phase(Enum):
    """What a proposer is doing with its ballot."""

    IDLE = "idle"
    PREPARING = "preparing"
    LEADING = "leading"
    READING = "reading"
    """Its ballot is won and it gives no values to slots: it only confirms reads."""


@dataclass(slots=True)
class InFlight:
    """A value proposed and not yet known decided; ``sent_at`` is when it last left."""

    value: Value
    sent_at: float
    batch: Batch | None = None
    """What it was made of, if that was submitted here."""


_NEVER = Instant(0.0, 0)
_sent_at = attrgetter("sent_at")


@dataclass(slots=True)
class Attempt:
    """What a proposer knows and does at one ballot. It is dropped whole when the ballot ends.

    Nothing of it may count for another ballot: a promise least of all.

    Attributes:
        pending: Submissions that wait for a slot.
        began: The clocks when the Prepare was first made.
        prepared: Those when it last left.
        parts: Incomplete answers to it, by ``above``.
        promised: Who has completely answered it.
        unknown: Slots of which a promise says nothing, as damage hides what was accepted there:
            inclusive ranges.
        compacted_through: The highest slot that a voter has forgotten: to be caught up, never
            proposed.
        lacking: Whether promises are missing for what is live, sought, or next to propose.
        sought: A configuration to be proposed once its voters have promised.
        reports: The strongest one for each slot not yet proposed.
        highest_reported: The highest slot of which there was a report.
        next_slot: The next one to propose.
        in_flight: What is proposed and undecided, in slot order.
        unwritten: This node's last new proposal, until its own acceptor has it durable.
        told_through: The watermark that last left.
        notice_at: When a watermark must leave by itself.
        change: What takes the next free slot, before all that is pending.
        changer: Who asked for it, by name. If anybody did, it waits until all before is decided.
        is_due: Whether a state machine waits for time to pass, if need be by an empty batch.
    """

    pending: ProposalQueue
    began: Instant = _NEVER
    prepared: Instant = _NEVER
    parts: dict[Voter, dict[Slot, Promise]] = field(default_factory=dict)
    promised: set[Voter] = field(default_factory=set)
    unknown: dict[Voter, tuple[tuple[Slot, Slot], ...]] = field(default_factory=dict)
    compacted_through: Slot = 0
    lacking: bool = False
    sought: Configuration | None = None
    reports: dict[Slot, Report] = field(default_factory=dict)
    highest_reported: Slot = 0
    next_slot: Slot = 0
    in_flight: dict[Slot, InFlight] = field(default_factory=dict)
    unwritten: Slot = 0
    told_through: Slot = 0
    notice_at: float = math.inf
    change: Change | None = None
    changer: str = ""
    is_due: bool = False


class Proposer:
    """One node's attempts to lead.

    Args:
        me: This node, as a voter (or not: a proposer need not be an acceptor).
        configurations: Who votes on which slot, and alpha.
        issued: The highest ballot this node ever issued, from its records.
        limits: Bounds.
        timing: Durations.

    Attributes:
        phase: What it is doing with its ballot. Only the proposer changes it.
        ballot: The one it campaigns or leads with; while idle, the last one.
    """

    def __init__(
        self,
        me: Voter,
        configurations: Configurations,
        issued: Ballot,
        limits: Limits,
        timing: Timing,
    ) -> None:
        self._me = me
        self._configurations = configurations
        self._issued = issued
        self._limits = limits
        self._timing = timing
        self.phase = Phase.IDLE
        self.ballot = BALLOT_ZERO
        self._attempt = self._new_attempt()
        self._issuing = False  # whether the last ballot issued is still on its way to disk
        self._clock = ReplicatedClock()

    def _new_attempt(self) -> Attempt:
        return Attempt(ProposalQueue(self._limits.batch_bytes_max))

    @property
    def issued(self) -> Ballot:
        """The highest ballot this node ever issued. Never decreases."""
        return self._issued

    @property
    def leading(self) -> bool:
        """Whether phase 1 is complete and nothing higher was seen."""
        return self.phase is Phase.LEADING

    @property
    def confirms(self) -> bool:
        """Whether reads can be confirmed: phase 1 is complete, and nothing higher was seen."""
        return self.phase in (Phase.LEADING, Phase.READING)

    @property
    def issuing(self) -> bool:
        """Whether the last ballot's record is not durable yet: a slow disk, so no further one."""
        return self._issuing

    @property
    def promised(self) -> Set[Voter]:
        """Who has completely promised the present ballot."""
        return self._attempt.promised

    @property
    def pending_bytes(self) -> int:
        """Bytes of submissions that have no slot yet."""
        return self._attempt.pending.waiting_bytes

    @property
    def pending(self) -> Iterable[bytes]:
        """Submissions that have no slot yet."""
        return self._attempt.pending

    @property
    def in_flight(self) -> Mapping[Slot, InFlight]:
        """What is proposed and undecided, by slot."""
        return self._attempt.in_flight

    @property
    def has_work(self) -> bool:
        """Whether a command or a slot waits to be decided."""
        attempt = self._attempt
        return self.leading and bool(
            attempt.in_flight
            or attempt.pending.waiting_bytes > 0
            or attempt.next_slot <= max(attempt.highest_reported, self._push_through)
        )

    @property
    def is_changing(self) -> bool:
        """Whether a change of the configuration is in flight, or reported and to be proposed."""
        values = (
            *(flight.value for flight in self._attempt.in_flight.values()),
            *(report.value for report in self._attempt.reports.values()),
        )
        return any(value.change is not None for value in values)

    def may_read(self, decided_through: Slot) -> bool:
        """Whether nothing that an earlier ballot chose can be missing here.

        That takes promises from a phase-1 quorum of *every* live configuration, one that became
        live only after leading began too; that those can tell what they accepted; and that all they
        reported, or have forgotten since it was decided, is decided here.
        """
        reported = decided_through >= max(
            self._attempt.highest_reported, self._attempt.compacted_through
        )
        return reported and self._has_promises(decided_through) and self._can_tell(decided_through)

    def is_outbid_by(self, ballot: Ballot) -> bool:
        """Whether ``ballot`` is above the one this node campaigns or leads with."""
        return self.phase is not Phase.IDLE and ballot > self.ballot

    # --- phase 1 ---

    def campaign(
        self, above: Ballot, decided_through: Slot, ahead: Mapping[Slot, Value], now: Instant
    ) -> list[Effect]:
        """Issue a ballot above ``above`` and everything issued before, and prepare it.

        ``ahead`` is what this node knows decided above a hole: never to be proposed again. The
        Prepare leaves only once the ballot is durably recorded as issued: a ballot that is
        used again after a crash would gather promises for two different proposals.
        """
        self.stop()
        self._issued = max(self._issued, above).next_for(self._me.node)
        self.ballot = self._issued
        self.phase = Phase.PREPARING
        self._attempt.began = now
        self._issuing = self._attempt.lacking = True
        for slot, value in ahead.items():
            self._merge(Report(slot, None, value))
        sends = self._prepares(decided_through, now)
        if self._me not in self._voters(decided_through):
            # This node has no vote, but must hear that its ballot is durable.
            sends = (*sends, Send(self._me.node, Prepare(self.ballot, decided_through)))
        return [Persist((IssuedRecord(self.ballot),), sends)]

    def handle_own_prepare(self, prepare: Prepare) -> None:
        """Note that a ballot is durable as issued: its Prepares have left."""
        if prepare.ballot == self._issued:
            self._issuing = False

    def handle_promise(
        self, sender: Voter, promise: Promise, decided_through: Slot, now: Instant
    ) -> list[Report]:
        """Take one part of an acceptor's answer.

        Returns:
            What the now complete answer marks decided; empty while it is not complete.
        """
        attempt = self._attempt
        if self.phase is Phase.IDLE or promise.ballot != self.ballot:
            return []
        if sender in attempt.promised:
            return []
        parts = self._complete(sender, promise, decided_through)
        if parts is None:
            return []
        attempt.promised.add(sender)
        waited_us = now.elapsed - attempt.began.elapsed  # it may answer any copy of the Prepare
        if waited_us <= self._timing.election_timeout_s * 1e6:
            # Else it may have lain here while this process was paused, or its machine slept.
            self._clock.read(sender, promise.clock, now)
        self.note_compacted(max(part.compacted_through for part in parts))
        unknown = tuple(dict.fromkeys(each for part in parts for each in part.unknown))
        if unknown:
            attempt.unknown[sender] = unknown
        reports = [report for part in parts for report in part.reports]
        for report in reports:
            self._merge(report)
        attempt.lacking = self._lacks(decided_through)
        return [report for report in reports if report.ballot is None]

    def note_compacted(self, through: Slot) -> None:
        """An acceptor has forgotten slots through ``through``: they are decided, never empty."""
        self._attempt.compacted_through = max(self._attempt.compacted_through, through)

    def is_catching_up(self, decided_through: Slot) -> bool:
        """Whether the ballot is won, and leading waits for slots that acceptors have forgotten."""
        return (
            self.phase is Phase.PREPARING
            and decided_through < self._attempt.compacted_through
            and self._has_promises(decided_through)
        )

    def seek(self, configuration: Configuration | None, decided_through: Slot) -> bool:
        """Gather promises of the voters of ``configuration`` too, which is to be proposed.

        Returns:
            Whether they form a phase-1 quorum of it.
        """
        attempt = self._attempt
        attempt.sought = configuration
        if configuration is None:
            return False
        attempt.lacking = self._lacks(decided_through)
        return configuration.quorums.is_phase1(attempt.promised)

    def reach_out(self, decided_through: Slot, now: Instant) -> list[Effect]:
        """Send Prepare to who has not promised: a configuration is new, live or sought."""
        if self.phase is Phase.IDLE or self._issuing:
            return []
        self._attempt.lacking = self._lacks(decided_through)
        return self._repeat_prepare(decided_through, now)

    def start_leading(self, decided_through: Slot) -> bool:
        """Lead if phase 1 is complete for every live configuration.

        Returns:
            Whether leading began now.
        """
        attempt = self._attempt
        if self.phase is not Phase.PREPARING:
            return False
        if decided_through < attempt.compacted_through or not self._has_promises(decided_through):
            return False
        self.phase = Phase.LEADING
        attempt.lacking = False
        attempt.next_slot = decided_through + 1
        attempt.reports = {s: r for s, r in attempt.reports.items() if s > decided_through}
        attempt.told_through = 0
        return True

    def only_read(self) -> None:
        """Begin nothing new at the present ballot, but go on confirming reads."""
        self.phase = Phase.READING
        self._attempt.change = None
        self._attempt.pending.clear()

    def stop(self) -> None:
        """Send nothing more at the present ballot, ever."""
        self.phase = Phase.IDLE
        self._attempt = self._new_attempt()

    # --- phase 2 ---

    def submit(self, client: ClientId, submission: bytes) -> bool:
        """Let a client's submission wait for the next batch.

        Returns:
            False if too much waits already: the client must ask later.
        """
        attempt = self._attempt
        total = attempt.pending.waiting_bytes + len(submission)
        if attempt.pending.waiting_bytes and total > self._limits.pending_bytes_max:
            return False  # one that is larger than the bound by itself would never be taken
        attempt.pending.add(client, submission)
        return True

    def forget(self, client: ClientId) -> None:
        """A client is gone: what of it has no slot yet gets none.

        It asks again at the node it turns to, and for both attempts to take up slots would make a
        cluster slower that is too slow for its clients already.
        """
        self._attempt.pending.forget(client)

    def submit_change(self, change: Change | None, changer: str = "") -> None:
        """Let a change take the next free slot, by itself; None takes it back.

        Args:
            change: See above.
            changer: Who asked for it, by name. Then it must be proposed only for a slot below which
                all is decided, for its right is judged by that: nothing new is until then.
        """
        self._attempt.change = change
        self._attempt.changer = "" if change is None else changer

    def pass_time(self, due: int, latest_stamp: int, now: Instant) -> None:
        """Let the log reach the replicated time ``due``, once it has come.

        Any batch does that. Where none is under way the next value is one, if need be without
        commands.
        """
        attempt = self._attempt
        attempt.is_due = not attempt.in_flight and self._clock.time(latest_stamp, now) >= due

    def propose(self, decided_through: Slot, latest_stamp: int, now: Instant) -> list[Accept]:
        """Give values to slots, as far as the window and the promises allow.

        Reported slots come first, with the value that may be chosen there; holes below a reported
        slot become no-ops; then a waiting change; then waiting submissions, in batches that form by
        themselves: a new one is made only when this node's own write of the one before is durable,
        from all that arrived meanwhile. While the latest configuration does not govern yet, and
        nothing waits, no-ops bring the log to where it does.
        """
        attempt = self._attempt
        accepts: list[Accept] = []
        if self.phase is not Phase.LEADING:
            return accepts
        if attempt.next_slot <= decided_through:
            attempt.next_slot = decided_through + 1
            attempt.reports = {s: r for s, r in attempt.reports.items() if s > decided_through}
        window_end = decided_through + self._configurations.alpha
        while attempt.next_slot <= window_end:
            slot = attempt.next_slot
            report = attempt.reports.get(slot)
            if report is not None and report.ballot is None:
                del attempt.reports[slot]
                attempt.next_slot += 1  # decided already: nothing to propose
                continue
            reported = report is not None or slot < attempt.highest_reported
            if not reported and not self._has_new(slot, now):
                break
            if not reported and attempt.changer and slot != decided_through + 1:
                break
            configuration = self._configurations.at(slot)
            counting = self._counting(slot)
            if slot <= attempt.compacted_through or not configuration.quorums.is_phase1(counting):
                attempt.lacking = True
                break
            batch = None
            if report is not None:
                value = attempt.reports.pop(slot).value
            elif reported:
                value = NOOP
            else:
                value, batch = self._new_value(slot, configuration, latest_stamp, now)
            attempt.next_slot += 1
            attempt.in_flight[slot] = InFlight(value, now.monotonic, batch)
            accepts.append(Accept(self.ballot, slot, value, decided_through))
            attempt.told_through = decided_through
            attempt.notice_at = math.inf
        return accepts

    def written(self, ballot: Ballot, slot: Slot) -> None:
        """Note that this node's own acceptor has ``slot`` durable: the next batch may form."""
        if ballot == self.ballot and slot >= self._attempt.unwritten:
            self._attempt.unwritten = 0

    def handle_decided(self, slot: Slot, value: Value) -> bool:
        """Note a decision, wherever it came from.

        Returns:
            False if it differs from what was proposed here at the present ballot. Then some higher
            ballot decided it, and this one must stop.
        """
        if self.phase is Phase.IDLE:
            return True
        flight = self._attempt.in_flight.pop(slot, None)
        if flight is not None:
            if flight.batch is not None:
                self._attempt.pending.decided(flight.batch)
            return flight.value == value
        self._merge(Report(slot, None, value))
        return True

    def handle_installed(self, through: Slot) -> bool:
        """Note that a snapshot was installed: everything at or below ``through`` is decided.

        Returns:
            False if something proposed there at the present ballot was not known decided. What it
            came to is not told, so this ballot must stop, as if it differed.
        """
        lost = [slot for slot in self._attempt.in_flight if slot <= through]
        for slot in lost:
            del self._attempt.in_flight[slot]
        return not lost

    def owe_notice(self, decided_through: Slot, now: Instant) -> None:
        """Followers must hear of ``decided_through`` soon, if nothing that carries it leaves."""
        attempt = self._attempt
        if attempt.told_through < decided_through and attempt.notice_at == math.inf:
            attempt.notice_at = now.monotonic + self._timing.notice_interval_s

    def told(self, decided_through: Slot) -> None:
        """Heartbeats with this watermark have left."""
        self._attempt.told_through = decided_through
        self._attempt.notice_at = math.inf

    def read_clock(self, sender: Voter, answer: HeartbeatAnswer, now: Instant) -> None:
        """Take the time of day of a node that has just answered a heartbeat, whoever leads."""
        self._clock.read(sender, answer.clock, now)

    def note_time(self, moment: Moment, now: Instant) -> None:
        """Note the latest stamp that this node has applied."""
        self._clock.applied(moment, now)

    def start_clock(self, decided_through: Slot, now: Instant) -> None:
        """Leading begins: fix from where replicated time goes on."""
        self._clock.read(self._me, now.wall, now)
        self._clock.lead(frozenset(self._voters(decided_through)), now)

    # --- repair and time ---

    def next_deadline(self) -> float:
        """When ``resend`` or a notice is due, in monotonic seconds."""
        attempt = self._attempt
        interval = self._timing.resend_interval_s
        due = attempt.notice_at
        if attempt.lacking and not self._issuing:
            due = min(due, attempt.prepared.monotonic + interval)
        if attempt.in_flight:
            oldest = min(map(_sent_at, attempt.in_flight.values()))
            due = min(due, oldest + interval)
        return due

    def notice_due(self, now: Instant) -> bool:
        """Whether followers wait too long for the watermark."""
        return now.monotonic >= self._attempt.notice_at

    def resend(
        self, votes: Mapping[Slot, Set[Voter]], decided_through: Slot, now: Instant
    ) -> list[Effect]:
        """Send again what has had no answer for an interval: outboxes and links may drop.

        Args:
            votes: Who has accepted what is in flight.
            decided_through: The watermark to send along.
            now: The node's clocks.
        """
        attempt = self._attempt
        # Computed as in ``next_deadline``, so that rounding cannot make the two disagree for ever.
        interval = self._timing.resend_interval_s
        sends: list[Effect] = []
        due = now.monotonic >= attempt.prepared.monotonic + interval
        if attempt.lacking and not self._issuing and due:
            sends.extend(self._repeat_prepare(decided_through, now))
        for slot, flight in attempt.in_flight.items():
            if now.monotonic >= flight.sent_at + interval:
                flight.sent_at = now.monotonic
                accept = Accept(self.ballot, slot, flight.value, decided_through)
                missing = (v for v in self._configurations.at(slot).voters if v not in votes[slot])
                sends.extend(Send(voter.node, accept) for voter in missing)
        return sends

    def resend_to(
        self, peer: Voter, votes: Mapping[Slot, Set[Voter]], decided_through: Slot
    ) -> list[Effect]:
        """Send again to one voter, on a new connection, whatever it has not answered."""
        attempt = self._attempt
        sends: list[Effect] = []
        missing = peer in self._voters(decided_through) and peer not in attempt.promised
        if attempt.lacking and missing and not self._issuing:
            prepare = Send(peer.node, Prepare(self.ballot, decided_through))
            sends.append(Persist((), (prepare,)))
        for slot, flight in attempt.in_flight.items():
            if peer in self._configurations.at(slot).quorums.voters and peer not in votes[slot]:
                accept = Accept(self.ballot, slot, flight.value, decided_through)
                sends.append(Send(peer.node, accept))
        return sends

    @property
    def _push_through(self) -> Slot:
        """The last slot before the latest configuration governs."""
        return self._configurations.latest_first - 1

    def _voters(self, decided_through: Slot) -> list[Voter]:
        """Whose promises matter: the voters of what is live, and of what is sought."""
        wanted = self._configurations.live(decided_through)
        if self._attempt.sought is not None:
            wanted = (*wanted, self._attempt.sought)
        return sorted({voter for configuration in wanted for voter in configuration.voters})

    def _has_promises(self, decided_through: Slot) -> bool:
        """Whether phase 1 is complete for every live configuration."""
        live = self._configurations.live(decided_through)
        return all(
            configuration.quorums.is_phase1(self._attempt.promised) for configuration in live
        )

    def _lacks(self, decided_through: Slot) -> bool:
        """Whether promises are missing for what is live or sought."""
        sought = self._attempt.sought
        lacks = sought is not None and not sought.quorums.is_phase1(self._attempt.promised)
        has = self._has_promises(decided_through) and self._can_tell(decided_through)
        return lacks or not has

    def _can_tell(self, decided_through: Slot) -> bool:
        """Whether, damage aside, no slot of the window lacks a quorum that knows what it holds."""
        if not self._attempt.unknown:
            return True
        end = decided_through + self._configurations.alpha
        return all(
            self._configurations.at(slot).quorums.is_phase1(self._counting(slot))
            for slot in range(decided_through + 1, end + 1)
        )

    def _counting(self, slot: Slot) -> Set[Voter]:
        """Return who has promised and can tell what it accepted in ``slot``."""
        attempt = self._attempt
        if not attempt.unknown:
            return attempt.promised
        return {
            voter
            for voter in attempt.promised
            if not any(first <= slot <= last for first, last in attempt.unknown.get(voter, ()))
        }

    def _prepares(self, decided_through: Slot, now: Instant) -> tuple[Send, ...]:
        self._attempt.prepared = now
        prepare = Prepare(self.ballot, decided_through)
        voters = self._voters(decided_through)
        return tuple(
            Send(voter.node, prepare) for voter in voters if voter not in self._attempt.promised
        )

    def _repeat_prepare(self, decided_through: Slot, now: Instant) -> list[Effect]:
        if self._attempt.promised.issuperset(self._voters(decided_through)):
            self._attempt.prepared = now
            return []
        return [Persist((), self._prepares(decided_through, now))]

    def _complete(
        self, sender: Voter, promise: Promise, decided_through: Slot
    ) -> list[Promise] | None:
        """Collect parts of an answer; return them once they cover all above ``decided_through``."""
        parts = self._attempt.parts.setdefault(sender, {})
        parts[promise.above] = promise
        used: list[Promise] = []
        covered: Slot | None = decided_through
        while covered is not None:
            part = next((each for each in parts.values() if goes_on(each, covered)), None)
            if part is None:
                return None
            used.append(part)
            covered = part.through
        del self._attempt.parts[sender]
        return used

    def _merge(self, report: Report) -> None:
        """Keep the strongest report per slot: decided before all, then the highest ballot."""
        attempt = self._attempt
        slot = report.slot
        attempt.highest_reported = max(attempt.highest_reported, slot)
        if slot < attempt.next_slot:
            return  # already proposed at this ballot: one value per (ballot, slot), ever
        known = attempt.reports.get(slot)
        if known is None or outweighs(report.ballot, known.ballot):
            attempt.reports[slot] = report

    def _has_new(self, slot: Slot, now: Instant) -> bool:
        """Whether something new is to stand in ``slot``."""
        attempt = self._attempt
        if attempt.change is not None:
            return True
        if attempt.pending.waiting_bytes:
            return not attempt.unwritten and attempt.pending.is_due(now.monotonic)
        return attempt.is_due or slot < self._configurations.latest_first

    def _new_value(
        self, slot: Slot, configuration: Configuration, latest_stamp: int, now: Instant
    ) -> tuple[Value, Batch | None]:
        """Make the value of a slot for which nothing was reported."""
        attempt = self._attempt
        if attempt.change is not None:
            change, attempt.change = attempt.change, None
            by, attempt.changer = attempt.changer.encode(), ""
            return Value(None, by, change), None
        if not attempt.pending.waiting_bytes and not attempt.is_due:
            return NOOP, None
        attempt.is_due = False
        if self._me in configuration.quorums.voters:
            attempt.unwritten = slot
            self._clock.read(self._me, now.wall, now)
        batch, commands = None, b""
        if attempt.pending.waiting_bytes:
            batch = attempt.pending.take(now.monotonic)
            commands = b"".join(batch.submissions)
        voters = configuration.quorums.voters
        if configuration.feature < FEATURE_CALENDAR:
            return Value(self._clock.stamp(voters, latest_stamp, now), commands), batch
        time, calendar = self._clock.moment(voters, latest_stamp, now)
        return Value(time, commands, None, calendar), batch


def goes_on(part: Promise, covered: Slot) -> bool:
    """Whether a part of an answer covers the slots right above ``covered``."""
    return part.above <= covered and (part.through is None or part.through > covered)


def outweighs(ballot: Ballot | None, known: Ballot | None) -> bool:
    """Whether a report at ``ballot`` beats one at ``known``; None marks a decided value."""
    return known is not None and (ballot is None or ballot > known)
