"""Delivery of a worker's task outcomes to the task log, through the outbox (its local store).

A report is written to the outbox before it is sent, and is retried until the task log responds.
Repeating a report has no further effect, so exactly one result is recorded.

Writing only after a failed report would lose results if the process died before the timeout.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

import trio

from paxos.core.state_machine import CommandFailed
from statemachines.common.fields import Fields
from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import RequestInvalid
from statemachines.task_log.responses import TaskUnknown, TokenInvalid
from statemachines.worker.events import ConnectivityTracker, Notifier, Observer, WorkerEvent
from statemachines.worker.outbox import Done, Failed, MemoryOutbox, Outbox, Report

BATCH_BYTES_MAX: Final = 256 * 1024
"""The size of the results in one batch, which keeps it far below the limit of a command."""


@dataclass(frozen=True, slots=True)
class TaskReleased:
    """A report that this node could not run a task.

    The report is not written to the outbox, because it contains no result that a crash could lose.
    A task that was only prefetched has no reason. One that has deferred itself has a ``delay_us``.
    """

    task: str
    token: int
    reason: str
    is_declined: bool = False
    delay_us: int | None = None


class ReportSender:
    """The reports that are in flight to the task log.

    Args:
        log: The task log.
        outbox: Stores the reports. Those left by a previous process are sent first.
        connectivity: Tracks whether the cluster is reachable.
        on_event: Called with the outcome of each report.
        on_change: Called when a report is about to be sent, and when it is no longer in flight.

    Attributes:
        unsent_count: The number of pending reports that have not been sent yet.
    """

    def __init__(
        self,
        log: TaskLogClient,
        outbox: Outbox,
        connectivity: ConnectivityTracker,
        on_event: Observer,
        on_change: Callable[[], None],
    ) -> None:
        self._log = log
        self._outbox = outbox
        self._connectivity = connectivity
        self._on_event = on_event
        self._on_change = on_change
        self._pending: dict[int, Report | TaskReleased] = {
            report.token: report for report in outbox.pending
        }
        self.unsent_count = len(self._pending)
        self._write_queue: list[Report | TaskReleased] = []  # pending, but not yet in the outbox
        self._acked_tokens: list[int] = []  # acknowledged, but still in the outbox
        self._notifier = Notifier()
        self._batch: list[Report | TaskReleased] | None = None  # written, and not yet taken
        self._nursery: trio.Nursery | None = None

    @property
    def pending(self) -> Mapping[int, Report | TaskReleased]:
        """The reports that the task log has not acknowledged, by token."""
        return MappingProxyType(self._pending)

    def add(self, report: Report | TaskReleased) -> None:
        """Queue a task's outcome for delivery."""
        self._pending[report.token] = report
        self.unsent_count += 1
        self._write_queue.append(report)
        self._notifier.notify()

    async def run(self) -> None:
        """Write queued reports to the outbox in batches and deliver them, until cancelled.

        Raises:
            OutboxFailed: The outbox's disk failed.
        """
        async with trio.open_nursery() as self._nursery:
            self._send_singly(self._outbox.pending)
            while True:
                await self._notifier.wait()
                reports, self._write_queue = self._write_queue, []
                await self._write([each for each in reports if not isinstance(each, TaskReleased)])
                for report in reports:
                    if self._batch is None or _is_deferral(report):  # an exchange carries none
                        self._send_singly([report])
                    else:
                        self._batch.append(report)
                if self._batch is not None:
                    self._on_change()

    @contextmanager
    def batching(self) -> Iterator[None]:
        """Keep reports for ``take_batch`` during the block, instead of sending them."""
        batch: list[Report | TaskReleased] = []
        self._batch = batch
        try:
            yield
        finally:
            self._batch = None
        self._send_singly(batch)

    def take_batch(self) -> list[Report | TaskReleased]:
        """Return reports for the caller to send. It must then call ``settle`` for each."""
        assert self._batch is not None
        count, bytes_left = 0, BATCH_BYTES_MAX
        for report in self._batch[: self._log.limits.claim_tasks_max]:
            bytes_left -= len(report.result) + len(report.details) if type(report) is Done else 0
            if count and bytes_left < 0:
                break
            count += 1
        reports, self._batch[:count] = self._batch[:count], []
        self.unsent_count -= count
        return reports

    def settle(self, report: Report | TaskReleased, *, was_accepted: bool) -> None:
        """End a report of a batch, or send it again on its own."""
        if was_accepted:
            self._finish(report, _accepted_event(report))
        else:
            self.unsent_count += 1
            self._send_singly([report])

    def _send_singly(self, reports: Iterable[Report | TaskReleased]) -> None:
        for report in reports:
            assert self._nursery is not None
            self._nursery.start_soon(self._deliver, report)

    async def flush_acks(self) -> None:
        """Remove acknowledged reports from the outbox, so that a restart does not resend them."""
        await self._write([])

    async def _write(self, reports: Sequence[Report]) -> None:
        acked_tokens, self._acked_tokens = self._acked_tokens, []
        if type(self._outbox) is MemoryOutbox:  # it never blocks, so a thread would only add delay
            self._outbox.write(reports, acked_tokens)
        else:
            await trio.to_thread.run_sync(self._outbox.write, reports, acked_tokens)

    async def _deliver(self, report: Report | TaskReleased) -> None:
        self.unsent_count -= 1
        self._on_change()
        try:
            await self._connectivity.call_with_retry(self._send, report)
            event = _accepted_event(report)
        except (TokenInvalid, TaskUnknown) as error:
            event = WorkerEvent("lost", report.task, report.token, str(error))
        except (CommandFailed, RequestInvalid) as error:
            event = WorkerEvent("refused", report.task, report.token, str(error))
            await self._fail_rejected_task(report, str(error))
        self._finish(report, event)

    def _finish(self, report: Report | TaskReleased, event: WorkerEvent) -> None:
        if not isinstance(report, TaskReleased) or report.reason:
            self._on_event(event)
        del self._pending[report.token]
        self._acked_tokens.append(report.token)
        self._on_change()

    async def _fail_rejected_task(self, report: Report | TaskReleased, detail: str) -> None:
        """Fail a task permanently after the task log has rejected its result.

        The task is not retried, because the next attempt's result would be rejected too. The worker
        validates results before sending them, so a rejection means that its limits differ from the
        cluster's. A rejected deferral counts as an ordinary failed attempt.
        """
        retry = _is_deferral(report)
        refused = "its deferral was refused" if retry else "its result was refused"
        reason = f"{refused}: {detail}"[: self._log.limits.reason_chars_max]
        try:
            await self._connectivity.call_with_retry(
                self._log.fail, report.task, report.token, reason, retry
            )
        except CommandFailed:
            pass  # the lease will expire instead, which uses up an attempt

    async def _send(self, report: Report | TaskReleased) -> None:
        match report:
            case Done(task, token, result, b""):
                await self._log.complete(task, token, result)
            case Done(task, token, result, details):
                await self._log.complete(task, token, result, details)
            case Failed(task, token, reason, retry):
                await self._log.fail(task, token, reason, retry=retry)
            case TaskReleased(task, token, delay_us=int(delay_us)):
                await self._log.defer(task, token, delay_us)
            case TaskReleased(task, token, reason, is_declined):
                await (self._log.decline if is_declined else self._log.release)(task, token, reason)


def _is_deferral(report: Report | TaskReleased) -> bool:
    return isinstance(report, TaskReleased) and report.delay_us is not None


def report_fields(report: Report | TaskReleased) -> Fields:
    """Return a report in the form that ``TaskLogClient.exchange`` takes."""
    match report:
        case Done(task, token, result, details):
            return fmt.COMPLETE, task, token, result, details
        case Failed(task, token, reason, retry):
            return fmt.FAIL, task, token, reason, retry
        case TaskReleased(task, token, reason, is_declined):
            return fmt.DECLINE if is_declined else fmt.RELEASE, task, token, reason


def _accepted_event(report: Report | TaskReleased) -> WorkerEvent:
    if isinstance(report, Done):
        return WorkerEvent("done", report.task, report.token)
    if _is_deferral(report):
        return WorkerEvent("deferred", report.task, report.token, report.reason)
    what: Final = "failed" if isinstance(report, Failed) else "given back"
    return WorkerEvent(what, report.task, report.token, report.reason)
