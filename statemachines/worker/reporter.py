"""Delivery of a worker's task outcomes to the task log, through the outbox (its local store).

A report is written to the outbox before it is sent, and is retried until the task log responds.
Repeating a report has no further effect, so exactly one result is recorded.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType

import trio

from paxos.core.state_machine import CommandFailed
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import RequestInvalid
from statemachines.task_log.responses import TaskUnknown, TokenInvalid
from statemachines.worker.events import Contact, Notifier, Observer, WorkerEvent
from statemachines.worker.outbox import Done, Failed, MemoryOutbox, Outbox, Report


@dataclass(frozen=True, slots=True)
class GivenBack:
    """A report that this node could not run a task.

    The report is not written to the outbox, because it contains no result that a crash could lose.
    """

    task: str
    token: int
    reason: str


class Reports:
    """The reports that are in flight to the task log.

    Args:
        log: The task log.
        outbox: Stores the reports. Those left by a previous process are sent first.
        contact: Tracks whether the cluster is reachable.
        observe: Called with the outcome of each report.
        settled: Called when a report is about to be sent, and when it is no longer in flight.

    Attributes:
        unsent: The number of pending reports that have not been sent yet.
    """

    def __init__(
        self,
        log: TaskLogClient,
        outbox: Outbox,
        contact: Contact,
        observe: Observer,
        settled: Callable[[], None],
    ) -> None:
        self._log = log
        self._outbox = outbox
        self._contact = contact
        self._observe = observe
        self._note_settled = settled
        self._pending: dict[int, Report | GivenBack] = {
            report.token: report for report in outbox.pending
        }
        self.unsent = len(self._pending)
        self._to_write: list[Report | GivenBack] = []  # pending, but not yet in the outbox
        self._settled: list[int] = []  # acknowledged, but still in the outbox
        self._notifier = Notifier()

    @property
    def pending(self) -> Mapping[int, Report | GivenBack]:
        """The reports that the task log has not acknowledged, by token."""
        return MappingProxyType(self._pending)

    def add(self, report: Report | GivenBack) -> None:
        """Queue a task's outcome for delivery."""
        self._pending[report.token] = report
        self.unsent += 1
        self._to_write.append(report)
        self._notifier.notify()

    async def run(self) -> None:
        """Write queued reports to the outbox in batches and deliver them, until cancelled.

        Raises:
            OutboxFailed: The outbox's disk failed.
        """
        async with trio.open_nursery() as nursery:
            for kept in self._outbox.pending:
                nursery.start_soon(self._deliver, kept)
            while True:
                await self._notifier.wait()
                reports, self._to_write = self._to_write, []
                await self._write([each for each in reports if not isinstance(each, GivenBack)])
                for report in reports:
                    nursery.start_soon(self._deliver, report)

    async def forget_settled(self) -> None:
        """Remove acknowledged reports from the outbox, so that a restart does not resend them."""
        await self._write([])

    async def _write(self, reports: Sequence[Report]) -> None:
        settled, self._settled = self._settled, []
        if type(self._outbox) is MemoryOutbox:  # it never blocks, so a thread would only add delay
            self._outbox.write(reports, settled)
        else:
            await trio.to_thread.run_sync(self._outbox.write, reports, settled)

    async def _deliver(self, report: Report | GivenBack) -> None:
        self.unsent -= 1
        self._note_settled()
        try:
            event = await self._contact.reach(self._send, report)
        except (TokenInvalid, TaskUnknown) as error:
            event = WorkerEvent("lost", report.task, report.token, str(error))
        except (CommandFailed, RequestInvalid) as error:
            event = WorkerEvent("refused", report.task, report.token, str(error))
            await self._fail_refused(report, str(error))
        self._observe(event)
        del self._pending[report.token]
        self._settled.append(report.token)
        self._note_settled()

    async def _fail_refused(self, report: Report | GivenBack, why: str) -> None:
        """Fail a task permanently after the task log has rejected its result.

        The task is not retried, because the next attempt's result would be rejected too. The worker
        validates results before sending them, so a rejection means that its limits differ from the
        cluster's.
        """
        reason = f"its result was refused: {why}"[: self._log.limits.reason_chars_max]
        try:
            await self._contact.reach(self._log.fail, report.task, report.token, reason, False)
        except CommandFailed:
            pass  # the lease will expire instead, which uses up an attempt

    async def _send(self, report: Report | GivenBack) -> WorkerEvent:
        match report:
            case Done(task, token, result):
                await self._log.complete(task, token, result)
                return WorkerEvent("done", task, token)
            case Failed(task, token, reason, retry):
                await self._log.fail(task, token, reason, retry=retry)
                return WorkerEvent("failed", task, token, reason)
            case GivenBack(task, token, reason):
                await self._log.give_back(task, token, reason)
                return WorkerEvent("given back", task, token, reason)
