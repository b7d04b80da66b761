"""The queue of the commands that a site has sent to one state machine of the cluster.

Commands are numbered from 1. Each has a *digest*, which covers it and every earlier one, and the ID
of the *run* of the edge's process that accepted it. The cluster keeps a *mark* for the queue: the
number and digest of the last command that it processed (see
``statemachines.typed.requests.marks``). A command is *settled* once the edge has stored its
outcome::

    first kept        settled           last
    |-- kept for a day --|---- pending ----|

Normally the mark is at ``settled``, or among the pending commands if a reply was lost. Otherwise
the two histories conflict, and the queue is held until an operator decides:

- The mark is at an earlier command of this queue: the cluster was *restored*. The commands after
  the mark can be sent again, which is why settled commands are kept.
- The mark is at a command that this queue never had: the directory was *copied*, or restored from a
  backup. Two copies cannot share a run after the copying, so the runs show where the histories
  part, as terms do in Raft. The later commands can continue under a mark of their own.

A resent command meets another state, so its result may change, while later commands still use the
first one. For example, sale 2 comes back as sale 3, and the next command refunds sale 2. A resent
command therefore ends its batch, and stays pending until an operator has seen a changed result.
"""

from __future__ import annotations

import struct
from bisect import bisect_right, insort
from collections import deque
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Final, NamedTuple, NoReturn

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.send_format import (
    BATCH_COMMANDS_MAX,
    ERROR_PREFIX,
    HISTORY_CONFLICTS,
    ID_BYTES,
    Action,
    ChangedResult,
    Head,
    Hold,
    HoldCause,
    Mark,
    Outcome,
    QueueStatus,
    StoredRejection,
    Upload,
    Verdict,
)
from statemachines.config_copy.block_list import BlockList
from statemachines.config_copy.rejections import Rejections
from statemachines.typed.interface import RUNS_MAX

RETENTION_US: Final = 24 * 3600 * 10**6
"""How long a settled command and its outcome are kept, unless their space is needed."""

UPLOADED_BY_COPY: Final = (
    b"another copy of this edge's data directory may have uploaded this command, and received its"
    b" outcome; check the cluster's state before you send it again"
)
_LOST_IN_RESTORE = b"the cluster was restored to an earlier time, and did not apply it again"
_TOO_MANY_REJECTIONS = Hold(
    HoldCause.REJECTIONS.value, "so many commands were rejected that the edge cannot keep more"
)
_OUTCOME_EXPIRED = b"the edge no longer has this command's outcome, and lists no rejection for it"

_SETTLE_TIME_STEP_US = 60 * 10**6
_DIGEST_BYTES = 8
_REJOINED_DIGEST = b"?"  # no mark has it, so the next comparison reports the loss
_ENTRY_HEADER = struct.Struct(f">q{_DIGEST_BYTES}s{ID_BYTES}s")  # the time, digest and run ID


def entry_size(command: bytes) -> int:
    """Return the bytes that a pending command counts toward the limit of the queues."""
    return _ENTRY_HEADER.size + len(command)


def fail_request(reason: str) -> NoReturn:
    """Fail a request for a send queue."""
    raise CommandFailed(ERROR_PREFIX + reason)


class _Entry(NamedTuple):
    time: int
    digest: bytes
    run_id: bytes
    command: bytes


class _Decision(NamedTuple):
    """An operator's action, for the holds of this cause and name up to a number."""

    action: str
    cause: str
    name: str
    through: int

    def is_about(self, hold: Hold) -> bool:
        return (self.cause, self.name) == (hold.cause, hold.name)


class _FormerId(NamedTuple):
    """The ID that a queue gave up as a copy, and the last command that this mark had of it."""

    queue_id: bytes
    starts_after: int
    shared: int


class SendQueue:
    """One queue. It is part of the edge's replicated state.

    Args:
        queue_id: The name of its mark in the cluster.

    Attributes:
        pending_bytes: The ``entry_size`` of all pending commands.
        rejections: The commands that are kept until they are dismissed.
    """

    def __init__(self, queue_id: bytes) -> None:
        self._queue_id = queue_id
        # The commands up to this number were uploaded under an earlier ID. At most ``_settled``.
        self._id_starts_after = 0
        self._former_ids: list[_FormerId] = []  # oldest first
        # It moves back only when an operator resends after a restore.
        self._settled = 0
        # The mark's digest as of ``_settled``. It is that command's digest, unless an operator has
        # made the queue go on from another mark.
        self._mark_digest = b""
        # The pending commands, and the settled ones that are kept. Each has an ``_ENTRY_HEADER``.
        self._entries = BlockList()
        self._last_digest = b""
        # The first outcome of each command that was ever settled: its verdict, and then its data.
        self._outcomes = BlockList()
        # The ID and first number of each run that sent a command, oldest first.
        self._runs: list[tuple[bytes, int]] = []
        # Pairs of a time and the last number that was settled before it; at most one per minute.
        self._settle_times: deque[tuple[int, int]] = deque()
        # The first and last numbers of commands that were applied, lost in a restore, and then
        # skipped or rejected. ``_outcomes`` is wrong about them. Sorted and disjoint.
        self._lost_ranges: list[tuple[int, int]] = []
        self._hold: Hold | None = None
        self._decision: _Decision | None = None
        # An operator has accepted all changed results up to this number, for the current resend.
        self._accepted_through = 0
        # The commands that an operator has skipped because they followed a changed result.
        self._skipped = range(0)
        self._missing_bytes_cache = range(0), 0  # each ``send`` needs the size
        self.pending_bytes = 0
        self.rejections = Rejections()

    def _entry(self, number: int) -> _Entry:
        data = self._entries[number]
        time, digest, run_id = _ENTRY_HEADER.unpack_from(data)
        return _Entry(time, digest, run_id, data[_ENTRY_HEADER.size :])

    # --- for programs -----------------------------------------------------------------------------

    def append(self, command: bytes, run_id: bytes, at: Stamp) -> tuple[int, bytes]:
        """Add a command, and return its number and digest."""
        # With the time, even a machine that was cloned with its memory is noticed.
        source = b"%b%b%d %b" % (self._last_digest, run_id, at.calendar, command)
        digest = self._last_digest = blake2b(source, digest_size=_DIGEST_BYTES).digest()
        self._entries.append(_ENTRY_HEADER.pack(at.calendar, digest, run_id) + command)
        self.pending_bytes += entry_size(command)
        if not self._runs or self._runs[-1][0] != run_id:
            self._runs.append((run_id, self._entries.last))
        return self._entries.last, digest

    def outcome(self, number: int, digest: bytes) -> Outcome | None:
        """Return the outcome of the command of a receipt, or None if it has none yet."""
        is_replaced = number in self._entries and self._entry(number).digest != digest
        if number > self._entries.last or is_replaced:
            fail_request(
                f"this edge did not accept command {number}: its data directory was replaced"
            )
        return None if number > self._outcomes.last else self._known_outcome(number)

    def _known_outcome(self, number: int) -> Outcome:
        if (rejection := self.rejections.get(number)) is not None:
            return rejection.verdict, rejection.reason.encode()
        if self._is_lost(number):
            return Verdict.REJECTED, _LOST_IN_RESTORE
        if number not in self._outcomes:
            return Verdict.UNKNOWN, _OUTCOME_EXPIRED
        data = self._outcomes[number]
        return data[0], data[1:]

    def _is_lost(self, number: int) -> bool:
        index = bisect_right(self._lost_ranges, number, key=itemgetter(0))
        return index > 0 and number <= self._lost_ranges[index - 1][1]

    def status(self, machine: str) -> QueueStatus:
        """Return the summary that the edge reports."""
        pending = self._entries.last - self._settled
        oldest_time = self._entry(self._settled + 1).time if pending else None
        hold = _TOO_MANY_REJECTIONS if self.rejections.is_full else self._hold
        rejected = len(self.rejections)
        return QueueStatus(machine, pending, self.pending_bytes, oldest_time, rejected, hold)

    # --- uploads ----------------------------------------------------------------------------------

    def head(self) -> Head:
        """Return the position from which the next upload starts."""
        position = self._queue_id, self._settled, self._mark_digest, self._entries.last
        former_id = self._former_ids[-1].queue_id if self._former_ids else b""
        return Head(*position, self._hold, self.is_decided, former_id, self._outcomes.last)

    @property
    def is_resending(self) -> bool:
        """Whether some pending commands were settled before a restore."""
        return self._settled < self._outcomes.last

    def batch(self, bytes_max: int) -> list[Upload]:
        """Return the first pending commands: at least one if there is any."""
        uploads: list[Upload] = []
        for number in islice(range(self._settled + 1, self._entries.last + 1), BATCH_COMMANDS_MAX):
            entry = self._entry(number)
            bytes_max -= entry_size(entry.command)
            if uploads and bytes_max < 0:
                break
            refusal = self._refusal(number)
            uploads.append(Upload(number, entry.digest, entry.run_id, entry.command, refusal))
            if self._must_compare(number):
                break
        return uploads

    def _refusal(self, number: int) -> str:
        """Return why a pending command must not be applied, or ``""``."""
        if number in self._skipped:
            return f"skipped by an operator: the result of command {self._skipped[0] - 1} changed"
        hold = self._hold if number == self._settled + 1 and self.is_decided else None
        if hold is not None and hold.cause != HoldCause.CHANGED:
            return f"skipped by an operator: {hold.why}"
        if number > self._outcomes.last:
            return ""
        # It is sent again after a restore. The site was told of a rejection, and may have sent a
        # corrected command since, so the first one must not succeed now.
        verdict, data = self._known_outcome(number)
        if verdict == Verdict.REJECTED:
            return data.decode(errors="replace") or "rejected"
        # A discard is final even if the outcome is reported as uncertain: another copy
        # may have found the command missing, and resent it under a mark of its own.
        return _LOST_IN_RESTORE.decode() if self._is_lost(number) else ""

    def settle(self, first: int, outcomes: Sequence[Outcome], at: Stamp) -> None:
        """Store the cluster's outcomes of consecutive commands, except those that are known."""
        last = first + len(outcomes) - 1
        if first > self._settled + 1 or last > self._entries.last:
            fail_request(f"commands {first} to {last} are not the next ones")
        if last <= self._settled:
            return
        for verdict, data in outcomes[self._settled + 1 - first :]:
            self._mark_digest = self._settle_unless_lost(verdict, data).digest
        self._hold = None
        self._expire(at.time)

    def _settle_unless_lost(self, verdict: int, data: bytes) -> _Entry:
        # Refusing a lost command says nothing new, so an uncertain rejection stays uncertain.
        is_lost = self._is_lost(self._settled + 1)
        return self._advance() if is_lost else self._settle_next(verdict, data)

    def _advance(self) -> _Entry:
        self._settled += 1
        entry = self._entry(self._settled)
        self.pending_bytes -= entry_size(entry.command)
        return entry

    def _settle_next(self, verdict: int, data: bytes) -> _Entry:
        entry = self._advance()
        number = self._settled
        is_rejection = verdict in (Verdict.REJECTED, Verdict.UNKNOWN)
        if number > self._outcomes.last:
            self._outcomes.append(bytes([verdict]) + data)
        elif self._known_outcome(number)[0] in (verdict, Verdict.REJECTED):
            return entry  # a resend has changed nothing, and the site may have dismissed it
        elif verdict == Verdict.REJECTED:
            insort(self._lost_ranges, (number, number))
        if is_rejection:
            reason = data.decode(errors="replace")
            self.rejections.add(StoredRejection(number, entry.time, entry.command, verdict, reason))
        return entry

    # --- the space of settled commands ------------------------------------------------------------

    @property
    def size(self) -> int:
        """The bytes of everything that the queue holds, before compression."""
        return self._entries.size + self._outcomes.size + self.rejections.size

    @property
    def stored_size(self) -> int:
        """About the bytes that the queue takes in a snapshot. No command may depend on it."""
        return self._entries.stored_size + self._outcomes.stored_size + self.rejections.size

    @property
    def missing(self) -> range:
        """The kept, settled commands that the cluster is known to lack. There is no other copy."""
        if self._hold is not None and self._hold.cause in HISTORY_CONFLICTS:
            text = self._hold.name.partition(" ")[0]  # see ``_loss``
            shared = int(text) if text.isdecimal() else 0
        elif self._mark_digest == _REJOINED_DIGEST:
            shared = self._id_starts_after
        else:
            return range(0)
        return range(max(shared, self._last_not_kept) + 1, self._settled + 1)

    @property
    def missing_bytes(self) -> int:
        """The bytes of the ``missing`` commands and their outcomes."""
        if (missing := self.missing) != self._missing_bytes_cache[0]:
            size = self._entries.size_of(missing) + self._outcomes.size_of(missing)
            self._missing_bytes_cache = missing, size
        return self._missing_bytes_cache[1]

    def _expire(self, time: int) -> None:
        """Drop what was settled a day ago.

        This runs only when the cluster has confirmed an upload. A site that is offline for weeks
        therefore still has the last day before the outage, if it then finds a restored cluster.
        """
        times = self._settle_times
        if times and time < times[-1][0]:
            times[-1] = times[-1][0], self._settled
        else:
            times.append((time + _SETTLE_TIME_STEP_US, self._settled))
        expired_through = 0
        while times[0][0] + RETENTION_US <= time:
            expired_through = times.popleft()[1]
        while self.drop_oldest(expired_through):
            pass

    def drop_oldest(self, through: int | None = None) -> bool:
        """Drop one block of settled commands or outcomes. Return False if there is none."""
        through = self._settled if through is None else min(through, self._settled)
        # A command can be sent again only with its outcome, so first drop outcomes that have no
        # command, then commands, and only then the other outcomes, which may be much larger.
        if self._outcomes.drop_block(min(through, self._entries.first - 1)):
            return True
        if not self._entries.drop_block(through):
            return self._outcomes.drop_block(through)
        while self._lost_ranges and self._lost_ranges[0][1] < self._outcomes.first:
            del self._lost_ranges[0]
        while len(self._runs) > RUNS_MAX and self._runs[RUNS_MAX][1] <= self._entries.first:
            del self._runs[0]
        return True

    # --- holds ------------------------------------------------------------------------------------

    def set_hold(self, hold: Hold | None) -> None:
        """Record why the queue does not advance. A decision about another conflict is void."""
        self._hold = hold
        if self._decision is not None and self._decision.cause in HISTORY_CONFLICTS:
            self._decision = self._decision if self.is_decided else None

    @property
    def is_decided(self) -> bool:
        """Whether an operator's decision applies to the current hold."""
        hold, decision = self._hold, self._decision
        if hold is None or decision is None or not decision.is_about(hold):
            return False
        return hold.cause in HISTORY_CONFLICTS or self._settled < decision.through

    def decide(self, action: str) -> None:
        """Record an operator's decision. The uploader carries it out, against the current mark."""
        if self.rejections.is_full:
            fail_request("dismiss some rejections first")
        if self._hold is None:
            fail_request(f"the queue is not held, so there is nothing to {action}")
        cause = self._hold.cause
        if cause == HoldCause.CHANGED:
            fail_request("a result has changed: accept it, or skip the commands after it")
        if action == Action.RESEND and cause not in HISTORY_CONFLICTS:
            fail_request(f"the edge retries by itself, once this is corrected: {self._hold.why}")
        if action == Action.SKIP and cause == HoldCause.COPIED:
            fail_request(
                "the queue of a copied directory can only be resent; that repeats no command"
            )
        if action == Action.SKIP and cause == HoldCause.OUTDATED:
            fail_request(f"no command is at fault, and all will be uploaded: {self._hold.why}")
        if action == Action.SKIP and cause == HoldCause.UNSUPPORTED and self._mark_digest:
            fail_request("this state machine has accepted commands before: deploy it again")
        self._decision = _Decision(Action(action).value, cause, self._hold.name, self._entries.last)

    def set_aside(self, at: Stamp) -> None:
        """Reject the skipped commands of a state machine that the cluster does not have."""
        if self._hold is None or self._hold.cause != HoldCause.UNSUPPORTED or not self.is_decided:
            return
        assert self._decision is not None
        reason = self._refusal(self._settled + 1).encode()
        if self._set_aside_through(self._decision.through, Verdict.REJECTED, reason):
            self._hold = self._decision = None
            self._expire(at.time)

    def _set_aside_through(self, last: int, verdict: int, reason: bytes) -> bool:
        """Settle commands without an upload. Return False if the rejections are full first."""
        while self._settled < last and not self.rejections.is_full:
            self._settle_next(verdict, reason)
        return self._settled >= last

    # --- changed results --------------------------------------------------------------------------

    def _must_compare(self, number: int) -> bool:
        """Return whether a command was applied before, and a change would hold the queue."""
        return (
            max(self._settled, self._accepted_through) < number <= self._outcomes.last
            and number not in self._skipped
            and self._known_outcome(number)[0] in (Verdict.APPLIED, Verdict.RESULT_NOT_KEPT)
        )

    def find_change(self, first: int, outcomes: Sequence[Outcome]) -> ChangedResult | None:
        """Return the first of these commands whose outcome contradicts what the site was told."""
        for number, outcome in enumerate(outcomes, first):
            if not self._must_compare(number):
                continue
            known = self._known_outcome(number)
            # The site cannot have used a result that it never got.
            adds_result = (known[0], outcome[0]) == (Verdict.RESULT_NOT_KEPT, Verdict.APPLIED)
            if outcome != known and not adds_result:
                return ChangedResult(number, self._entry(number).command, known)
        return None

    def decide_change(self, action: str) -> None:
        """Accept the changed result of the next command, and decide about the later commands."""
        hold, number = self._hold, self._settled + 1
        if hold is None or hold.cause != HoldCause.CHANGED:
            fail_request("the queue is not held for a changed result")
        self._decision = _Decision(Action.ACCEPT.value, hold.cause, hold.name, number)
        if action == Action.ACCEPT_ALL:
            self._accepted_through = self._outcomes.last
        elif action == Action.SKIP:
            self._skipped = range(number + 1, self._entries.last + 1)

    # --- conflicts between the queue and its mark -------------------------------------------------

    def compare(self, mark: Mark) -> Hold | None:
        """Return the conflict between this queue and its mark, or None if uploads can go on."""
        if mark.digest == self._mark_digest:
            return None
        is_kept = mark.number in self._entries
        # A mark that does not exist yet has the number 0, but stands where its ID starts.
        is_ours = self._last_shared(mark) == max(mark.number, self._id_starts_after)
        if is_ours and (not is_kept or self._entry(mark.number).digest == mark.digest):
            if mark.number > self._settled:
                return None  # replies were lost
            return Hold(HoldCause.RESTORED.value, self._describe_restore(mark), self._loss(mark))
        return Hold(HoldCause.COPIED.value, self._describe_copy(mark), self._loss(mark))

    def _loss(self, mark: Mark) -> str:
        """Identify what a decision about a conflict would give up.

        A second restore can enlarge the loss before the decision is carried out, and so can a full
        queue until the hold is logged. The operator has not seen that loss, and must decide again.
        """
        shared = self._last_shared(mark)
        return f"{shared} {max(shared, self._last_not_kept)}"

    def _last_shared(self, mark: Mark) -> int:
        """Return a number after which the cluster has processed no command of this queue.

        For example, run A has sent commands 1 to 8 here, and run B 9 to 12. The mark is at 15, and
        lists only run A. Then the directory was copied after command 8, and A went on elsewhere.

        The result is exact, unless a virtual machine was cloned with its memory, which continues a
        run twice. So the commands up to it are kept as uncertain rejections, and not just dropped.
        """
        return max(self._id_starts_after, self._last_in_shared_run(mark))

    def _last_in_shared_run(self, mark: Mark) -> int:
        our_ends = _last_numbers(self._runs, self._entries.last)
        their_ends = _last_numbers(mark.runs, mark.number)
        ends = [min(end, their_ends[run]) for run, end in our_ends.items() if run in their_ends]
        if self._may_have_forgotten_shared_run(mark):
            ends = [min(mark.runs[0][1] - 1, self._entries.last)]
        return max(ends, default=0)

    def _may_have_forgotten_shared_run(self, mark: Mark) -> bool:
        return len(mark.runs) >= RUNS_MAX and dict(mark.runs).keys().isdisjoint(dict(self._runs))

    @property
    def _last_not_kept(self) -> int:
        """The number of the last command that cannot be sent again."""
        return max(self._entries.first, self._outcomes.first) - 1

    def _describe_restore(self, mark: Mark) -> str:
        shared = self._last_shared(mark)
        return (
            "the cluster was restored to an earlier time, and has lost"
            f" {_format_range(shared, self._settled)} of this site. {self._describe_resend(shared)}"
        )

    def _describe_copy(self, mark: Mark) -> str:
        shared = self._last_shared(mark)
        text = (
            "this edge's data directory was copied or restored from a backup: the cluster has"
            f" commands after number {shared} that this directory did not send."
        )
        if shared > self._settled:
            text += (
                f" The other copy may have uploaded {_format_range(self._settled, shared)}, which"
                " will be listed with the rejections, and not sent again."
            )
        confirmed = min(shared, self._settled)
        if self._may_have_forgotten_shared_run(mark) and confirmed > self._id_starts_after:
            text += (
                " The cluster no longer records where the copies part: if it was also restored, it"
                f" may lack {_format_range(self._id_starts_after, confirmed)}."
            )
        return f"{text} {self._describe_resend(shared, self._entries.last)}"

    def _describe_resend(self, shared: int, last: int | None = None) -> str:
        last = self._settled if last is None else last
        kept_after = max(shared, self._last_not_kept)
        text = f"The edge can send {_format_range(kept_after, last)} again, with no duplicates"
        if kept_after > shared:
            text += f"; it no longer has {_format_range(shared, kept_after)}"
        return text

    def resume(self, mark: Mark, new_queue_id: bytes) -> None:
        """Carry out the decision about a conflict, if ``mark`` still has that conflict."""
        conflict, decision = self.compare(mark), self._decision
        if conflict is None or decision is None or not decision.is_about(conflict):
            return
        shared = self._last_shared(mark)
        if not self._set_aside_through(shared, Verdict.UNKNOWN, UPLOADED_BY_COPY):
            return
        if decision.action == Action.RESEND:
            self._rewind(max(shared, self._last_not_kept))
        elif shared < self._settled:
            self._give_up(shared + 1, self._settled)
        self._mark_digest = mark.digest
        self._accepted_through = 0
        if conflict.cause == HoldCause.COPIED:
            self._branch_off(shared, new_queue_id)
        self._hold = self._decision = None

    def _give_up(self, first: int, last: int) -> None:
        """Make sure that no later resend applies these commands."""
        before = [(start, min(end, first - 1)) for start, end in self._lost_ranges if start < first]
        after = [(max(start, last + 1), end) for start, end in self._lost_ranges if end > last]
        self._lost_ranges = [*before, (first, last), *after]

    def _branch_off(self, shared: int, random_id: bytes) -> None:
        """Go on under a mark of this copy's own."""
        self._former_ids.append(_FormerId(self._queue_id, self._id_starts_after, shared))
        if self._settled + 1 in self._entries:
            # Any copy with these commands chooses this ID too, so they are still applied once.
            source = self._queue_id + self._entry(self._settled + 1).digest
            self._queue_id = blake2b(source, digest_size=ID_BYTES).digest()
        else:
            self._queue_id = random_id
        self._id_starts_after, self._mark_digest = self._settled, b""

    def rejoin(self, former_mark: Mark) -> None:
        """Go back to the former ID, if a restore has taken commands of this queue from its mark.

        Call this only if the current ID has no mark. ``compare`` then reports the loss.
        """
        former = self._former_ids[-1] if self._former_ids else None
        if (
            former
            and max(former.starts_after, self._last_in_shared_run(former_mark)) < former.shared
        ):
            self._queue_id, self._id_starts_after, _ = self._former_ids.pop()
            self._mark_digest = _REJOINED_DIGEST
            self._hold = self._decision = None

    def _rewind(self, settled: int) -> None:
        """Make the commands after ``settled`` pending again."""
        for number in range(settled + 1, self._settled + 1):
            self.pending_bytes += len(self._entries[number])
        self._settled = settled

    # --- snapshots --------------------------------------------------------------------------------

    def records(self) -> Iterator[tuple[Any, ...]]:
        """Capture the queue as snapshot records. Each list follows its length."""
        header: tuple[Any, ...] = (
            *(self._queue_id, self._id_starts_after, self._settled, self._mark_digest),
            *(self._last_digest, self.pending_bytes, self._hold, self._decision),
        )
        if self._accepted_through or self._skipped:
            header += (self._accepted_through, self._skipped.start, self._skipped.stop)
        lists: list[Sequence[tuple[Any, ...]]] = [
            *(self._former_ids, self._runs, self._settle_times),
            *(self._lost_ranges, list(self.rejections)),
        ]
        items = list(chain.from_iterable([(len(each),), *each] for each in lists))
        return chain([header], items, self._entries.records(), self._outcomes.records())

    @classmethod
    def from_records(cls, records: Iterator[tuple[Any, ...]]) -> SendQueue:
        """Rebuild a queue from the output of ``records``, consuming only those records."""

        def read_list() -> Iterator[Any]:
            return islice(records, next(records)[0])

        header = next(records)
        queue_id, *position, hold, decision = header[:8]
        queue = cls(queue_id)
        if header[8:]:
            queue._accepted_through, queue._skipped = header[8], range(*header[9:])
        queue._id_starts_after, queue._settled, queue._mark_digest = position[:3]
        queue._last_digest, queue.pending_bytes = position[3:]
        queue._hold, queue._decision = hold and Hold(*hold), decision and _Decision(*decision)
        queue._former_ids = [_FormerId(*record) for record in read_list()]
        queue._runs = list(read_list())
        queue._settle_times = deque(read_list())
        queue._lost_ranges = list(read_list())
        for record in read_list():
            queue.rejections.add(StoredRejection(*record))
        queue._entries = BlockList.from_records(records)
        queue._outcomes = BlockList.from_records(records)
        return queue


def _last_numbers(runs: Sequence[tuple[bytes, int]], last: int) -> dict[bytes, int]:
    """Return the number of the last command of each run, given the last number of all."""
    ends = [first - 1 for _, first in runs[1:]] + [last]
    return {run_id: end for (run_id, _), end in zip(runs, ends, strict=False)}


def _format_range(after: int, through: int) -> str:
    if through - after > 1:
        return f"commands {after + 1} to {through}"
    return f"command {through}" if through > after else "no command"
