"""The sender, which uploads an edge's send queues to the cluster's typed state machines.

Each queue has one batch in flight. The cluster's mark makes any repetition harmless (see
``statemachines.typed.requests.marks``), so the sender keeps nothing that a crash could lose.
Whenever it is in doubt, it reads the mark: on each new connection, and after each batch in which a
command did not succeed. The mark says how far the cluster got, and has the outcomes whose replies
were lost.

The sender does not reconnect. The follower runs it while the cluster is reachable.

The edge compares the results of a resend, one round trip at a time. If the replicas compared them,
a resend could use batches. But resends are rare.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, Final, NoReturn

import trio

from paxos.client.client import Client
from paxos.core.client import events
from paxos.core.state_machine import CommandFailed, request_name
from paxos.edge.batch_size import BatchSize
from paxos.edge.failures import FailureCause, apply_locally, classify_error
from paxos.error_texts import (
    NeedsFailed,
    ReplicasDisagree,
    SentOutOfOrder,
    UnknownMachine,
    UnknownTypedRequest,
    decode_request_error,
    parse_refusal,
)
from paxos.errors import RequestRefused
from paxos.logging.setup import NodeLog
from paxos.support.exception_groups import unwrap_groups
from statemachines.common.send_format import (
    BATCH_COMMANDS_MAX,
    EDGE_MACHINE,
    HISTORY_CONFLICTS,
    ID_BYTES,
    ChangedResult,
    Head,
    Hold,
    HoldCause,
    Kind,
    Mark,
    Outcome,
    Upload,
    Verdict,
    decode_response,
    encode_request,
)
from statemachines.config_copy.send_queue import UPLOADED_BY_COPY, entry_size
from statemachines.typed.interface import describe_command, describe_outcome, marks

RETRY_MIN_S, RETRY_MAX_S = 1.0, 30.0
"""The backoff of a held queue. It is long because even a refused attempt takes a log entry."""

TIMEOUT_S: Final = 10.0
SLOWEST_BYTES_PER_S: Final = 4000
"""A batch gets ``TIMEOUT_S`` and its time at this rate, so a large command passes a slow link."""

SETTLE_BYTES_MAX: Final = 512 * 1024
"""About the size of one ``SETTLE`` command."""

REASON_BYTES_MAX: Final = 16 * 1024
"""How much of an error text the edge keeps."""

UNACKNOWLEDGED_BYTES_MAX: Final = 4096
"""What an idle site may leave in its mark. The next upload would acknowledge it at no cost."""

_QUOTE_CHARS_MAX = 1000
_OBSTACLE_PREFIX = ". A decision takes effect once this is corrected: "
_OUTCOME_OVERHEAD_BYTES = 100  # in the memory of a replica
_MARK_TIMEOUT_S = TIMEOUT_S + (marks.PAGE_BYTES + marks.ONE_RESULT_BYTES_MAX) / SLOWEST_BYTES_PER_S
_MARK_OVERDUE_S = 5.0
_HOLDS_ENDED_BY_A_MARK = (
    *HISTORY_CONFLICTS,
    HoldCause.UNSUPPORTED,
    HoldCause.OUTDATED,
    HoldCause.DISAGREEMENT,
)


async def run_senders(
    upstream: Client, local: Client, log: NodeLog, rng: random.Random
) -> NoReturn:
    """Upload every send queue, also those that are created later, until the connection fails."""
    count = 0
    async with trio.open_nursery() as nursery:
        while True:
            _, data = await local.watch_once(EDGE_MACHINE, encode_request(Kind.MACHINES, count))
            for machine in decode_response(data)[count:]:
                nursery.start_soon(Sender(upstream, local, machine, log, rng).run)
                count += 1


class Sender:
    """Uploads the queue of one state machine.

    Args:
        upstream: A client of the cluster.
        local: A client of the edge's local replica.
        machine: The name of the state machine in the cluster.
        log: Logs holds and rejections.
        rng: The source of jitter and of IDs.
    """

    def __init__(
        self, upstream: Client, local: Client, machine: str, log: NodeLog, rng: random.Random
    ) -> None:
        self._upstream = upstream
        self._local = local
        self._machine = machine
        self._log = log
        self._rng = rng
        self._batch_size = BatchSize()
        self._retry_s = RETRY_MIN_S
        # The number of a command whose ``needs`` has failed, and that error. The replicas reject
        # such a command before they reach its mark, so the next batch records the rejection.
        self._failed_needs = 0, ""

    async def run(self) -> NoReturn:
        """Upload until cancelled, or until the connection fails."""
        while True:
            try:
                can_upload = await self._reconcile({}) is not None
                while can_upload:
                    can_upload = await self._upload_batch()
            except RequestRefused as error:
                if not isinstance(parse_refusal(error.reason), ReplicasDisagree):
                    raise
                # The link is fine, and the edge's copy of the store must keep following.
                head = await self._read_head()
                hold = Hold(HoldCause.DISAGREEMENT.value, error.reason)
                await self._wait_for_machine(head, _keep_conflict(head, hold))

    # --- uploads ----------------------------------------------------------------------------------

    async def _upload_batch(self) -> bool:
        """Wait for pending commands, and upload some. Return False if the mark must be read."""
        head_fields, rows = await self._watch(Kind.BATCH, self._batch_size.bytes_max)
        head, batch = Head(*head_fields), [Upload(*row) for row in rows]
        if batch[0].number == self._failed_needs[0]:
            batch[0] = batch[0]._replace(refusal=self._failed_needs[1])
        size = sum(entry_size(each.command) for each in batch)
        started_at = trio.current_time()
        replies = await self._upstream.submit_many(
            self._machine, list(_wrap(head, batch)), timeout=TIMEOUT_S + size / SLOWEST_BYTES_PER_S
        )
        self._batch_size.record(size, trio.current_time() - started_at)
        applied = [_to_outcome(each) for each in takewhile(_is_done, replies)]
        await self._settle(head, applied)
        if len(applied) < len(batch):
            replies_by_number = dict(enumerate(replies, batch[0].number))
            if (position := await self._reconcile(replies_by_number)) is None:
                return False
            if position.settled < batch[-1].number:
                index = position.settled + 1 - batch[0].number
                await self._handle_unprocessed(position, batch[index], replies[index])
                return True
        await self._acknowledge_if_idle(head.queue_id, batch[-1].number, replies)
        return True

    async def _handle_unprocessed(self, head: Head, upload: Upload, reply: events.Outcome) -> None:
        """Deal with the command of a batch at which the mark has stopped."""
        if isinstance(reply, events.Done) or isinstance(
            failure := decode_request_error(reply.reason), SentOutOfOrder
        ):
            return  # the command before it arrived late, so this one can simply be repeated
        self._batch_size.shrink()
        if isinstance(failure, NeedsFailed):
            self._failed_needs = upload.number, reply.reason
            return
        hold = _describe_hold(self._upstream.error(reply), upload)
        if upload.refusal:  # even skipping it is refused, so a decision does not end the wait
            await self._hold(head, hold)
            await trio.sleep(self._next_retry_s())
        else:
            await self._hold_and_wait(head, hold)

    async def _settle(self, head: Head, outcomes: Sequence[Outcome]) -> None:
        """Store the outcomes of the commands after ``head`` at the edge."""
        first = head.settled + 1
        for part in _split_outcomes(outcomes):
            if first <= head.settled_max:
                await self._hold_at_changes(first, part)
            await self._apply(Kind.SETTLE, first, part)
            first += len(part)
            self._retry_s = RETRY_MIN_S
        if count := sum(verdict in (Verdict.REJECTED, Verdict.UNKNOWN) for verdict, _ in outcomes):
            self._log.warning(
                "sent commands were rejected: see `paxos edge queue`",
                code="sent_commands_rejected",
                machine=self._machine,
                count=count,
            )

    async def _hold_at_changes(self, first: int, outcomes: Sequence[Outcome]) -> None:
        """Wait for a decision about each changed result. After a crash, the mark still has it."""
        while (fields := await self._query(Kind.FIND_CHANGE, first, outcomes)) is not None:
            change = ChangedResult(*fields)
            index = change.number - first
            await self._apply(Kind.SETTLE, first, outcomes[:index])
            await self._hold(await self._read_head(), _describe_change(change, outcomes[index]))
            await self._watch(Kind.DECISION)
            await self._apply(Kind.SETTLE, change.number, [outcomes[index]])

    async def _acknowledge_if_idle(
        self, queue_id: bytes, last: int, replies: Sequence[events.Outcome]
    ) -> None:
        """Free the outcomes of a backlog's last batch, which the mark would otherwise keep."""
        size = _OUTCOME_OVERHEAD_BYTES * len(replies)
        size += sum(len(each.data) for each in replies if isinstance(each, events.Done))
        if size > UNACKNOWLEDGED_BYTES_MAX and (await self._read_head()).last == last:
            await self._upstream.execute(
                self._machine, marks.acknowledgment_command(queue_id, last)
            )

    # --- the mark ---------------------------------------------------------------------------------

    async def _reconcile(self, replies: Mapping[int, events.Outcome]) -> Head | None:
        """Read the mark, and settle the commands up to it.

        Args:
            replies: What the cluster has replied for pending commands, by number.

        Returns:
            The position from which uploads can go on. None if the queue was held, and the mark must
                be read again.
        """
        while True:
            await self._watch(Kind.ROOM)
            head = await self._read_head()
            found = await self._read_mark(head.queue_id, head.settled)
            if isinstance(found, Hold):
                await self._wait_for_machine(head, _keep_conflict(head, found))
                return None
            mark, kept = found
            if not mark.number and head.former_id and await self._try_rejoin(head):
                return None
            if (conflict := await self._query(Kind.COMPARE, mark)) is not None:
                await self._wait_for_decision(head, Hold(*conflict), mark)
                return None
            if head.hold is not None and head.hold[0] in _HOLDS_ENDED_BY_A_MARK:
                await self._apply(Kind.HOLD, None)
            # The mark has the outcomes of its latest commands, and this is their first page.
            last = min(max(kept, default=mark.number), head.settled + BATCH_COMMANDS_MAX)
            numbers = range(head.settled + 1, last + 1)
            await self._settle(head, [_best_outcome(kept.get(n), replies.get(n)) for n in numbers])
            if last >= mark.number:
                return await self._read_head()

    async def _read_mark(
        self, queue_id: bytes, settled: int
    ) -> tuple[Mark, dict[int, Outcome]] | Hold:
        """Return a mark and some outcomes after ``settled``, or why the cluster has no marks."""
        started_at = trio.current_time()
        try:
            with unwrap_groups():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._raise_if_replicas_disagree)
                    response = await self._upstream.read(
                        self._machine, marks.mark_query(queue_id, settled), timeout=_MARK_TIMEOUT_S
                    )
                    nursery.cancel_scope.cancel()
        except CommandFailed as failure:
            if classify_error(failure) is FailureCause.DENIED:
                return Hold(HoldCause.DENIED.value, str(failure))
            return _describe_unsupported(self._machine, str(failure))
        self._batch_size.record_round_trip(trio.current_time() - started_at)
        try:
            return marks.decode_mark(response.data)
        except TypeError, ValueError:
            return _describe_unsupported(self._machine, "")

    async def _raise_if_replicas_disagree(self) -> None:
        """Find out why a mark is overdue. Its linearizable read retries refusals for minutes."""
        await trio.sleep(_MARK_OVERDUE_S)
        query = marks.mark_query(bytes(ID_BYTES), 0)  # no queue has this ID, so the answer is short
        try:
            await self._upstream.read(self._machine, query, level="session", timeout=TIMEOUT_S)
        except (RequestRefused, CommandFailed) as error:  # the mark's own read reports other causes
            if isinstance(parse_refusal(str(error)), ReplicasDisagree):
                raise

    async def _try_rejoin(self, head: Head) -> bool:
        """Check a former copy's earlier commands. Return whether the queue has changed its ID."""
        found = await self._read_mark(head.former_id, head.last)
        if isinstance(found, Hold):
            return True  # the cluster has just changed, so start over
        await self._apply(Kind.REJOIN, found[0])
        return (await self._read_head()).queue_id != head.queue_id

    async def _wait_for_decision(self, head: Head, conflict: Hold, mark: Mark) -> None:
        await self._hold(head, conflict)
        if await self._is_decided():
            await self._apply(Kind.RESUME, mark, self._rng.randbytes(ID_BYTES))
        else:
            await self._watch(Kind.DECISION)  # the mark may move meanwhile, so it is read again

    async def _wait_for_machine(self, head: Head, hold: Hold) -> None:
        """Wait before the next attempt at a state machine that does not answer for the mark."""
        if head.settled == head.last and not head.digest:
            await self._watch(Kind.BATCH, 0)  # nothing waits, and the cluster has lost nothing
        elif not await self._hold_and_wait(head, hold):
            return
        elif hold.cause == HoldCause.UNSUPPORTED and not head.digest:
            await self._apply(Kind.SET_ASIDE)
        else:
            await trio.sleep(self._next_retry_s())  # only the cluster can record this skip

    # --- holds ------------------------------------------------------------------------------------

    async def _hold(self, head: Head, hold: Hold) -> None:
        if head.hold != hold:
            await self._apply(Kind.HOLD, hold)
        if (head.hold is None or head.hold[0] != hold.cause) and not await self._is_decided():
            self._log.warning(
                "sent commands are held: see `paxos edge queue`",
                code="sent_commands_held",
                machine=self._machine,
                cause=hold.cause,
                why=hold.why,
            )

    async def _is_decided(self) -> bool:
        return (await self._read_head()).is_decided

    async def _hold_and_wait(self, head: Head, hold: Hold) -> bool:
        """Record a hold, and wait for the next retry. Return True early if an operator decides."""
        await self._hold(head, hold)
        with trio.move_on_after(self._next_retry_s()):
            await self._watch(Kind.DECISION)
            return True
        return False

    def _next_retry_s(self) -> float:
        delay, self._retry_s = self._retry_s, min(2 * self._retry_s, RETRY_MAX_S)
        return delay * (0.5 + self._rng.random())

    # --- requests to the edge's own replica -------------------------------------------------------

    async def _read_head(self) -> Head:
        return Head(*await self._query(Kind.HEAD))

    async def _apply(self, kind: Kind, *fields: object) -> None:
        await apply_locally(self._local, EDGE_MACHINE, encode_request(kind, self._machine, *fields))

    async def _query(self, kind: Kind, *fields: object) -> Any:
        query = encode_request(kind, self._machine, *fields)
        return decode_response((await self._local.read(EDGE_MACHINE, query)).data)

    async def _watch(self, kind: Kind, *fields: object) -> Any:
        query = encode_request(kind, self._machine, *fields)
        return decode_response((await self._local.watch_once(EDGE_MACHINE, query))[1])


def _wrap(head: Head, batch: Sequence[Upload]) -> Iterator[bytes]:
    """Yield the commands of a batch for the cluster, each tied to the one before it."""
    previous_digest = head.digest
    for number, digest, run_id, command, refusal in batch:
        yield marks.SentCommand(
            head.queue_id, number, previous_digest, digest, run_id, head.settled, refusal or command
        ).encode()
        previous_digest = digest


def _is_done(reply: events.Outcome) -> bool:
    return isinstance(reply, events.Done)


def _to_outcome(reply: events.Outcome) -> Outcome:
    assert isinstance(reply, events.Done)
    return Verdict.APPLIED, reply.data


def _best_outcome(kept: Outcome | None, reply: events.Outcome | None) -> Outcome:
    """Return the outcome of a processed command. The mark may have only a part of the reply."""
    if isinstance(reply, events.Done):
        return _to_outcome(reply)
    if kept is None:
        return Verdict.UNKNOWN, UPLOADED_BY_COPY
    verdict, data = kept
    if verdict == Verdict.REJECTED and isinstance(reply, events.Failed):
        reason = reply.reason.encode(errors="backslashreplace")
        return verdict, reason if reason.startswith(data) else data
    return kept


def _split_outcomes(outcomes: Sequence[Outcome]) -> Iterator[list[Outcome]]:
    """Divide outcomes into parts that fit one command of the edge's log."""
    part: list[Outcome] = []
    size = 0
    for verdict, data in outcomes:
        if verdict != Verdict.APPLIED:
            part.append((verdict, data[:REASON_BYTES_MAX]))
        elif len(data) <= marks.ONE_RESULT_BYTES_MAX:
            part.append((verdict, data))
        else:
            part.append((Verdict.RESULT_NOT_KEPT, b""))
        size += len(part[-1][1])
        if size >= SETTLE_BYTES_MAX or len(part) == BATCH_COMMANDS_MAX:
            yield part
            part, size = [], 0
    if part:
        yield part


def _describe_hold(error: Exception, upload: Upload) -> Hold:
    """Return the hold for a command that the cluster has not processed, or raise a link's error."""
    name = request_name(upload.command).decode(errors="replace")
    reason = str(getattr(error, "reason", error))
    match classify_error(error):
        case FailureCause.DENIED:
            cause = HoldCause.DENIED
        case FailureCause.QUOTA:
            cause = HoldCause.QUOTA
        case FailureCause.REJECTED if isinstance(error, RequestRefused):
            cause = HoldCause.TOO_LARGE
        case FailureCause.REJECTED:
            cause = HoldCause.UNKNOWN_COMMAND
            if isinstance(failure := decode_request_error(reason), UnknownTypedRequest):
                reason = (
                    f"the cluster's code does not know it{failure.detail}. Deploy"
                    " code that lists this class in typed.Machine(...), with these fields. If that"
                    " code's version is on hold, run `paxos upgrade --release`"
                )
        case _:
            raise error
    return Hold(cause.value, f"command {upload.number} ({name}): {reason}", name)


def _keep_conflict(head: Head, obstacle: Hold) -> Hold:
    """Return the hold for an unreadable mark. A conflict stays, since it prevents eviction."""
    if head.hold is None or head.hold[0] not in HISTORY_CONFLICTS:
        return obstacle
    cause, why, name = head.hold
    return Hold(cause, why.partition(_OBSTACLE_PREFIX)[0] + _OBSTACLE_PREFIX + obstacle.why, name)


def _describe_change(change: ChangedResult, outcome: Outcome) -> Hold:
    name = request_name(change.command).decode(errors="replace")
    command, first, second = (
        text if len(text) <= _QUOTE_CHARS_MAX else f"{text[:_QUOTE_CHARS_MAX]}..."
        for text in (
            describe_command(change.command),
            describe_outcome(*change.first_outcome),
            describe_outcome(*outcome),
        )
    )
    return Hold(
        HoldCause.CHANGED.value,
        f"the resend has changed the result of command {change.number} ({name}), and later"
        " commands may rely on the first one",
        f"{command} first {first}, and now {second}",
    )


def _describe_unsupported(machine: str, reason: str) -> Hold:
    failure = decode_request_error(reason)
    if isinstance(failure, UnknownMachine):
        why = reason
    elif isinstance(failure, UnknownTypedRequest):
        # Release 1.1.0 serves a restored or upgraded machine before its schema is activated.
        why = f"{machine!r} still has the schema of an old feature level: see `paxos status`"
        return Hold(HoldCause.OUTDATED.value, why)
    else:
        why = f"{machine!r} is not a typed.Machine, so it cannot take sent commands"
    return Hold(HoldCause.UNSUPPORTED.value, why)
