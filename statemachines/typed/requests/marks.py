"""The marks of a typed machine, which apply each edge's sent commands exactly once and in order.

An edge wraps each command of a send queue with its number, its digest and the digest of the command
before it (see ``statemachines.config_copy.send_queue``). The machine applies the command only if
the queue's *mark* has that previous digest, and advances the mark in the same step. A duplicate, a
command that has overtaken another, and a command from a copy of the edge therefore all fail.

A rejection advances the mark too, so one bad command does not stop a site. A command that may
succeed later does not: one that the code does not know yet, or one whose tasks exceed their quota.

The mark keeps the outcomes that the edge has not acknowledged, because their replies may be lost.
Marks never expire: without its mark, a site would conclude that the cluster was restored.

The cluster remembers which process of an edge sent which commands. A digest shows that two copies
of an edge's directory differ, but not from which command on. A copy always continues in a new
process, so the list of processes shows which commands both copies have. The operator then need not
choose between losing commands and repeating them.

The cluster keeps the reasons for recent rejections, but replicas do not compare them. The reply may
be lost, and the site must still learn why. New code may reword an error during a rollout, so those
texts are in snapshot chunks that digests leave out.

Each sent command is a log entry of its own, tied to its predecessor's digest. One entry for a whole
batch would share one timestamp, one permission check and one result, and could not be divided if
the commands are slow. Idempotency keys would not do either: they expire, and a rejection does not
use one up.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from paxos.core.serving.results import describe_failure
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import fail_malformed
from statemachines.common.send_format import BATCH_COMMANDS_MAX, ID_BYTES, Mark, Outcome, Verdict
from statemachines.typed.requests.base import NOT_KNOWN
from statemachines.typed.requests.outbox import OUTBOX_FULL_PREFIX
from statemachines.typed.values.encoding import from_bytes, to_bytes

SENT_COMMAND: Final = "\0sent"
SENT_ACKNOWLEDGMENT: Final = "\0settled"
MARK_QUERY: Final = "\0mark"
"""The names of the requests. The wire name of a class is printable."""

NOT_NEXT: Final = "this is not the next command of its edge"
NEEDS_FAILED_PREFIX: Final = "the command's needs() failed: "

RUNS_MAX: Final = 128
"""How many runs of an edge a mark remembers, to tell where a copied directory went its own way."""

RESULT_BYTES_MAX: Final = 1024 * 1024
"""The size of the results that one mark keeps. Further commands keep only their verdict."""

ONE_RESULT_BYTES_MAX: Final = 512 * 1024
"""The size of the largest result that a mark or an edge keeps."""

PAGE_BYTES: Final = 64 * 1024
"""The size of the outcomes in one response, which must pass a slow link. It has at least one."""

REASON_BYTES_MAX: Final = 1024
"""How much of an error text a mark keeps."""

_DIGEST_BYTES_MAX = 32
_OUTCOME_ENCODING_BYTES = 8
_REASON_ERASED = b"rejected; a purge has erased the reason"


class SentCommand(NamedTuple):
    """An encoded command from an edge, with its place in the queue.

    Attributes:
        queue_id: The name of the mark.
        number: The command's number. It skips numbers only if an operator has given some up.
        previous_digest: The digest that the mark must have.
        digest: The command's digest.
        run_id: The run of the edge that accepted the command.
        settled: The edge has stored the outcomes up to this number.
        command: The command, or a text. A text is recorded as the reason for a rejection.
    """

    queue_id: bytes
    number: int
    previous_digest: bytes
    digest: bytes
    run_id: bytes
    settled: int
    command: bytes | str

    @classmethod
    def parse(cls, fields: Any) -> SentCommand:
        """Validate the fields of the wrapping request."""
        if type(fields) is tuple and tuple(map(type, fields)) in _SENT_FIELD_TYPES:
            sent = cls(*fields)
            has_ids = len(sent.queue_id) == len(sent.run_id) == ID_BYTES
            if has_ids and 0 < len(sent.digest) <= _DIGEST_BYTES_MAX and sent.number > 0:
                return sent
        fail_malformed("invalid command from an edge")

    @property
    def seed(self) -> str:
        """The source of the command's random values and task IDs. Logs replay with it.

        A resend must have the same seed, so it omits ``queue_id``, which a copied queue changes.
        """
        return f"sent {self.run_id.hex()} {self.number} {self.digest.hex()}"

    def encode(self) -> bytes:
        """Return the wrapping request."""
        return to_bytes((SENT_COMMAND, tuple(self)))


_SENT_FIELD_TYPES = [(bytes, int, bytes, bytes, bytes, int, each) for each in (bytes, str)]


@dataclass(slots=True)
class _Mark:
    """See ``Mark`` for the first three fields."""

    number: int = 0
    digest: bytes = b""
    runs: tuple[tuple[bytes, int], ...] = ()
    # The number, verdict and data of each unacknowledged command, oldest first.
    outcomes: deque[tuple[int, int, bytes]] = field(default_factory=deque)
    # The size of the results in ``outcomes``. Error texts may differ between replicas, so they
    # must not count.
    result_bytes: int = 0

    def add_outcome(self, number: int, verdict: int, data: bytes) -> None:
        self.outcomes.append((number, verdict, data))
        self.result_bytes += len(data) if verdict == Verdict.APPLIED else 0

    def acknowledge(self, through: int) -> None:
        while self.outcomes and self.outcomes[0][0] <= through:
            _, verdict, data = self.outcomes.popleft()
            self.result_bytes -= len(data) if verdict == Verdict.APPLIED else 0


class MarkTable:
    """The marks of one machine, by the ID of their queue.

    Only the edge knows that random ID, so reading or acknowledging a mark needs no permission.
    """

    def __init__(self) -> None:
        self._marks: dict[bytes, _Mark] = {}

    @property
    def is_unused(self) -> bool:
        """Whether a snapshot needs no record of this table."""
        return not self._marks

    def require_next(self, sent: SentCommand) -> None:
        """Raise ``CommandFailed`` unless a command directly follows its queue's mark."""
        mark = self._marks.get(sent.queue_id) or _Mark()
        if sent.previous_digest != mark.digest or sent.number <= mark.number:
            raise CommandFailed(NOT_NEXT)

    def apply_next(
        self, sent: SentCommand, at: Stamp, apply: Callable[[bytes, Stamp], bytes]
    ) -> bytes:
        """Apply a command if it is the next one, and advance its mark unless it must be retried."""
        self.require_next(sent)
        if isinstance(sent.command, str):
            reason = sent.command.encode(errors="backslashreplace")
            self._advance(sent, Verdict.REJECTED, reason[:REASON_BYTES_MAX])
            raise CommandFailed(sent.command)
        try:
            result = apply(sent.command, at)
        except BaseException as error:  # as for the executor, any exception is the outcome
            reason = describe_failure(error)
            if not reason.startswith((NOT_KNOWN.encode(), OUTBOX_FULL_PREFIX.encode())):
                self._advance(sent, Verdict.REJECTED, reason[:REASON_BYTES_MAX])
            raise
        self._advance(sent, Verdict.APPLIED, result)
        return result

    def _advance(self, sent: SentCommand, verdict: int, data: bytes) -> None:
        if (mark := self._marks.get(sent.queue_id)) is None:
            mark = self._marks[sent.queue_id] = _Mark()
        if not mark.runs or mark.runs[-1][0] != sent.run_id:
            # Numbers that were given up must not extend the previous run, which a copy may share.
            mark.runs = (*mark.runs, (sent.run_id, mark.number + 1))[-RUNS_MAX:]
        mark.number, mark.digest = sent.number, sent.digest
        mark.acknowledge(max(sent.settled, sent.number - BATCH_COMMANDS_MAX))
        room = min(ONE_RESULT_BYTES_MAX, RESULT_BYTES_MAX - mark.result_bytes)
        if verdict == Verdict.APPLIED and len(data) > room:
            verdict, data = Verdict.RESULT_NOT_KEPT, b""
        mark.add_outcome(sent.number, int(verdict), data)

    def acknowledge(self, fields: Any) -> bytes:
        """Apply ``acknowledgment_command``."""
        queue_id, through = _parse_position(fields)
        if (mark := self._marks.get(queue_id)) is not None:
            mark.acknowledge(through)
        return b""

    def query(self, fields: Any) -> bytes:
        """Answer ``mark_query``."""
        queue_id, after = _parse_position(fields)
        mark = self._marks.get(queue_id) or _Mark()
        outcomes, size = [], 0
        for outcome in mark.outcomes:
            if outcome[0] > after and size < PAGE_BYTES:
                outcomes.append(outcome)
                size += _OUTCOME_ENCODING_BYTES + len(outcome[2])
        return to_bytes((mark.number, mark.digest, mark.runs, outcomes))

    def purge(self) -> None:
        """Erase the results and error texts. The verdicts stay."""
        for mark in self._marks.values():
            mark.result_bytes = 0
            mark.outcomes = deque(
                (number, verdict, _REASON_ERASED)
                if verdict == Verdict.REJECTED
                else (number, int(Verdict.RESULT_NOT_KEPT), b"")
                for number, verdict, _ in mark.outcomes
            )

    def capture(self) -> Iterator[tuple[Any, ...]]:
        """Return the marks as snapshot records, with the error texts left out."""
        marks = [
            (queue_id, mark.number, mark.digest, mark.runs, tuple(mark.outcomes))
            for queue_id, mark in self._marks.items()
        ]
        return (
            ("mark", queue_id, number, digest, to_bytes((runs, _without_reasons(outcomes))))
            for queue_id, number, digest, runs, outcomes in marks
        )

    def capture_reasons(self) -> list[tuple[Any, ...]]:
        """Return the error texts as snapshot records, which must follow those of ``capture``."""
        outcomes_by_mark = {queue_id: mark.outcomes for queue_id, mark in self._marks.items()}
        return [
            ("mark reasons", queue_id, to_bytes(reasons))
            for queue_id, outcomes in outcomes_by_mark.items()
            if (reasons := [data for _, verdict, data in outcomes if verdict == Verdict.REJECTED])
        ]

    def load(self, record: tuple[Any, ...]) -> None:
        """Add one record of ``capture`` or ``capture_reasons``."""
        if record[0] == "mark":
            _, queue_id, number, digest, data = record
            runs, outcomes = from_bytes(data)
            mark = self._marks[queue_id] = _Mark(number, digest, runs)
            for outcome in outcomes:
                mark.add_outcome(*outcome)
            return
        mark, reasons = self._marks[record[1]], list(reversed(from_bytes(record[2])))
        mark.outcomes = deque(
            (number, verdict, reasons.pop() if verdict == Verdict.REJECTED else data)
            for number, verdict, data in mark.outcomes
        )


def _without_reasons(outcomes: tuple[tuple[int, int, bytes], ...]) -> list[tuple[int, int, bytes]]:
    return [
        (number, verdict, b"" if verdict == Verdict.REJECTED else data)
        for number, verdict, data in outcomes
    ]


def _parse_position(fields: Any) -> tuple[bytes, int]:
    if type(fields) is not tuple or tuple(map(type, fields)) != (bytes, int):
        fail_malformed("not the ID of a queue and a number")
    return fields


def acknowledgment_command(queue_id: bytes, settled: int) -> bytes:
    """Build the command that lets a mark drop its outcomes up to a number."""
    return to_bytes((SENT_ACKNOWLEDGMENT, (queue_id, settled)))


def mark_query(queue_id: bytes, settled: int) -> bytes:
    """Build the query for a mark, and for the first page of its outcomes after a number."""
    return to_bytes((MARK_QUERY, (queue_id, settled)))


def decode_mark(data: bytes) -> tuple[Mark, dict[int, Outcome]]:
    """Decode the response to ``mark_query``.

    Raises:
        TypeError, ValueError: The response is that of another kind of state machine.
    """
    number, digest, runs, outcomes = from_bytes(data)
    if (type(number), type(digest), type(runs)) != (int, bytes, tuple):
        raise TypeError("not a mark")
    return Mark(number, digest, runs), {each: (verdict, data) for each, verdict, data in outcomes}
