"""The task worker, which claims its node's tasks, runs them and reports each result.

A worker holds one node registration and the claims made under it. It keeps extending a claim while
the task is running or its report is in flight, and cancels the task if the claim is lost. Leases
expire in replicated time, so the worker never uses its own clock to decide that one has expired.
The task log makes that decision, rejects late results, and records each result exactly once.

One *exchange* at a time carries the finished reports and claims the next tasks; see
``statemachines.task_log.claims``.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import BrokenExecutor, Future
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

import trio

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.support.exception_groups import unwrap_groups
from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import NodeSpec, Wanted
from statemachines.task_log.responses import (
    Claim,
    RegistrationInvalid,
    TaskUnknown,
    TokenInvalid,
)
from statemachines.worker.events import (
    RETRY_DELAY_S,
    ConnectivityTracker,
    Notifier,
    Observer,
    WorkerEvent,
)
from statemachines.worker.handlers import (
    Handler,
    Job,
    NodeUnable,
    TaskDeclined,
    TaskDeferred,
    TaskFailed,
    Work,
    describe,
    in_trio,
    wait_future,
)
from statemachines.worker.logs import LogSender
from statemachines.worker.outbox import Done, Failed, MemoryOutbox, Outbox, Report
from statemachines.worker.reporter import ReportSender, TaskReleased, report_fields
from statemachines.worker.slots import RunningClaim, Slots

SLOTS: Final = 64
"""The default number of concurrent tasks. The node's capacity limits them too."""

UNREPORTED_MAX: Final = 256
"""Backpressure limit: the worker stops claiming at this many unacknowledged reports."""

REPORTS_APART_S: Final = 0.1
"""The minimum seconds between extra heartbeats. One of them covers several failures."""

PAUSE_S_FIRST: Final = 1.0
PAUSE_S_MAX: Final = 60.0
"""The first and the longest pause, in seconds, after ``NodeUnable``.

The pause doubles each time.
"""

FAILURES_TOLERATED: Final = 2
"""The number of consecutive task failures that are attributed to the tasks themselves.

Further failures suggest a faulty node, so the worker reports an increasing load, and placement
prefers other nodes.
"""

BEATS_PER_LEASE: Final = 3
"""The number of renewals per lease period. A failed renewal is retried within ``RETRY_DELAY_S``."""

LINGER_S: Final = 0.02
"""How long reports wait while short tasks arrive in a stream, so that an exchange carries several.

A backlog needs no such wait, and a single task gets none.
"""

AWAITED_POLL_S: Final = 1.0
"""How often a worker asks for the tasks that its own tasks are waiting for."""

WAIT_WARNING_S: Final = 10.0
"""How long a task waits for another before the worker reports it."""

ABANDONED_WARNING_S: Final = 1.0
"""How long a function may run on after its attempt has ended, before the worker reports it."""

LEAVE_TIMEOUT_S: Final = 2.0
"""How long a stopped, idle worker tries to deregister. Its registration expires anyway."""

ANY_KIND: Final = "*"
"""The key of the fallback handler, which runs every kind that has no specific handler."""


class WorkerReplaced(PaxosError):
    """Another worker has registered the same node. This worker stops to avoid competing with it."""


class WorkerBroken(PaxosError):
    """An executor is broken. The finished tasks have been reported; start a new worker."""


def _zero_load() -> int:
    return 0


def _ignore_event(_event: WorkerEvent) -> None:
    pass


class TaskWorker:
    """A worker that runs the tasks placed on one node until it is stopped. It can run only once.

    While its functions take less than 20 ms, it prefetches tasks, and releases those that have not
    started after 0.2 s. For a distant worker, these two times grow to one and four round trips.

    Args:
        log: The task log.
        node: The node's properties. Its lease duration also applies to every claim.
        handlers: The handler for each task kind, with ``ANY_KIND`` as the fallback. The worker gets
            only tasks that it has a handler for.
        outbox: Stores results until the task log acknowledges them. The default is in memory, which
            survives a lost connection but not a process restart.
        slots: The maximum number of concurrent tasks.
        load: Returns the node's load from sources other than tasks, in micro-units of capacity.
        observe: Called with each ``WorkerEvent``.
        prefetch: How many tasks to claim ahead while tasks are short and all slots are full.
        report_timeout: The seconds that a stopped worker waits for the cluster to accept another
            result, once no task is running. It then gives up, and those tasks run again.
    """

    def __init__(
        self,
        log: TaskLogClient,
        node: NodeSpec,
        handlers: Mapping[str, Handler],
        *,
        outbox: Outbox | None = None,
        slots: int = SLOTS,
        load: Callable[[], int] = _zero_load,
        observe: Observer = _ignore_event,
        prefetch: int = 0,
        report_timeout: float = math.inf,
    ) -> None:
        if slots < 1:
            raise ValueError(f"slots must be at least 1, not {slots}")
        self._log = log
        self._node = node
        self._handlers = dict(handlers)
        self._get_external_load = load
        self._on_event = observe
        self._limits = log.limits
        self._heartbeat_interval_s = node.lease / fmt.MICRO / BEATS_PER_LEASE
        self._registration = 0  # 0 if not registered
        # Whether one of this worker's register commands had an unknown outcome.
        self._registration_uncertain = False
        # When its handler ends, a claim moves from the slots to the pending reports until the task
        # log responds. Leases are extended in both stages.
        self._slots = Slots(slots, prefetch)
        self._prefetch = prefetch
        self._report_timeout_s = report_timeout
        self._seen_token = 0  # the highest token received under this registration
        self._exchange_at = 0.0  # when to ask for tasks even without a report, on trio's clock
        self._linger_until = 0.0
        self._is_waiting_for_work = False
        self._watch_notifier = Notifier()
        self._is_aborted = False
        self._is_draining = False  # whether it is stopped, and claims only awaited tasks
        self._connectivity = ConnectivityTracker(observe)
        self._report_sender = ReportSender(
            log,
            outbox if outbox is not None else MemoryOutbox(),
            self._connectivity,
            self._on_report,
            self._notify_waiters,
        )
        self._is_stopped = False
        # stop() cancels this scope; it wraps waits, not commands.
        self._idle_scope = trio.CancelScope()
        self._work_wait_scope = trio.CancelScope()  # cancelled if the registration is lost
        self._free_slot_notifier = Notifier()
        self._idle_notifier = Notifier()
        self._load_notifier = Notifier()
        self._shutdown_notifier = Notifier()
        self._executor_error: BrokenExecutor | None = None
        self._pause_reason = ""  # why this node cannot run tasks now; empty if it can
        self._pause_count = 0  # consecutive pauses after NodeUnable; while this is above 0,
        # the worker claims one task at a time
        self._consecutive_failures = 0  # consecutive task failures
        self._has_run = False
        self._nursery: trio.Nursery | None = None
        self._log_sender: LogSender  # set by ``run``
        self._outbox = outbox
        self._stop_in_thread: Callable[[], None] = lambda: None  # see ``_run_from_asyncio``

    def stop(self) -> None:
        """Stop claiming tasks, except those that a running task waits for.

        ``run`` returns once running tasks have finished and are reported; see ``report_timeout``.
        """
        self._is_stopped = True
        self._stop_in_thread()
        self._idle_scope.cancel()
        self._free_slot_notifier.notify()
        self._shutdown_notifier.notify()

    def abort(self) -> None:
        """Like ``stop``, but cancel the running tasks and release them, which uses no attempt.

        Other workers start them at once, so the process must exit if they run in threads.
        """
        self._is_aborted = True
        for token in self._slots.running:
            self._cancel_claim(token)
        self.stop()

    async def run(self) -> None:
        """Run tasks until ``stop`` is called.

        Cancelling this method acts like a crash. Running handlers stop, and their tasks are
        reassigned when the leases expire. The next worker that opens the outbox reports the results
        left in it.

        In asyncio, the handlers and ``observe`` run in the caller's loop. The worker itself runs in
        a thread, where it calls ``load`` and the outbox.

        Raises:
            WorkerReplaced: Another worker registered the same node.
            WorkerBroken: An executor broke. All other tasks were finished and reported.
            OutboxFailed: The outbox's disk failed.
            ConnectionDenied: The URLs lead to another cluster, which the client does not follow.
        """
        if self._has_run:
            raise RuntimeError("a worker can run only once; create a new one")
        self._has_run = True
        if not in_trio():
            await self._run_from_asyncio()
            return
        with unwrap_groups():
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                self._log_sender = LogSender(self._log, self._connectivity, self._on_event)
                nursery.start_soon(self._log_sender.run)
                nursery.start_soon(self._report_sender.run)
                nursery.start_soon(self._connectivity.fail_on_other_cluster)
                nursery.start_soon(self._limit_shutdown, nursery.cancel_scope)
                # Deliver the reports left by the previous process first, because registering
                # invalidates that process's claims.
                await self._wait_until_idle()
                await self._register()
                nursery.start_soon(self._renew_leases)
                nursery.start_soon(self._report_load_changes)
                await self._claim_until_stopped()
                await self._claim_awaited_tasks()
                await self._wait_until_idle()
                await self._deregister()
                nursery.cancel_scope.cancel()
        if self._executor_error is not None:
            raise WorkerBroken(
                f"an executor is broken: {self._executor_error}"
            ) from self._executor_error

    async def _run_from_asyncio(self) -> None:
        """Run a second worker in a trio thread, with this worker's log, handlers and observer."""
        from statemachines.worker.asyncio_bridge import AsyncioBridge  # lazy: trio needs no asyncio

        bridge = AsyncioBridge()
        worker = TaskWorker(
            bridge.proxy(self._log),
            self._node,
            {kind: partial(bridge.run_in_asyncio, each) for kind, each in self._handlers.items()},
            outbox=self._outbox,
            slots=self._slots.size,
            load=self._get_external_load,
            observe=partial(bridge.call_soon_in_asyncio, self._on_event),
            prefetch=self._prefetch,
            report_timeout=self._report_timeout_s,
        )
        self._stop_in_thread = partial(
            bridge.call_soon_in_trio, lambda: worker.abort() if self._is_aborted else worker.stop()
        )
        if self._is_stopped:
            worker.stop()
        await bridge.run(worker.run)

    def _notify_waiters(self) -> None:
        """Wake the coroutines that wait for a free slot or for all work to end."""
        self._free_slot_notifier.notify()
        self._idle_notifier.notify()
        if self._is_stopped:
            self._shutdown_notifier.notify()

    async def _limit_shutdown(self, scope: trio.CancelScope) -> None:
        """Cancel ``scope`` if a stopped worker waits only for a cluster that does not respond.

        Without a quorum, each remaining request would otherwise take the client's whole timeout.
        """
        while True:
            timeout_s = self._shutdown_timeout_s()
            with trio.move_on_after(timeout_s) as wait:
                await self._shutdown_notifier.wait()
            # A request that was in flight at the stop may have brought new work.
            if wait.cancelled_caught and timeout_s == self._shutdown_timeout_s():
                break
        if pending := self._report_sender.pending:
            detail = f"stopped with {len(pending)} unreported tasks, which may run again"
            self._on_event(WorkerEvent("cut off", detail=detail))
        scope.cancel()

    def _shutdown_timeout_s(self) -> float:
        if not self._is_stopped or self._slots.running:
            return math.inf
        return self._report_timeout_s if self._report_sender.pending else LEAVE_TIMEOUT_S

    def _on_report(self, event: WorkerEvent) -> None:
        if event.what == "done":
            self._consecutive_failures = 0
        elif event.what == "failed":
            self._consecutive_failures += 1
            self._load_notifier.notify()
        self._on_event(event)

    async def _wait_until_idle(self) -> None:
        while self._slots.running or self._report_sender.pending:
            await self._idle_notifier.wait()

    # --- the registration ------------------------------------------------------------------------

    async def _register(self) -> None:
        """Register the node, retrying until it succeeds or the worker is stopped."""
        # With too many kinds to declare, the task log learns the missing ones from failures.
        accepts_any_kind = ANY_KIND in self._handlers or len(self._handlers) > fmt.TASK_KINDS_MAX
        kinds = None if accepts_any_kind else list(self._handlers)
        while not self._is_stopped:
            try:
                response = await self._log.declare(self._node, 0, kinds, self._slots.size)
            except CommandFailed:
                raise
            except PaxosError as error:
                self._registration_uncertain = True
                self._connectivity.mark_disconnected(error)
                await self._run_until_stopped(trio.sleep, RETRY_DELAY_S)
            else:
                self._connectivity.mark_connected()
                self._registration = response.registration
                self._seen_token = 0  # a task log that was created again has lower tokens
                self._exchange_at = 0
                self._load_notifier.notify()
                self._on_event(WorkerEvent("registered", token=response.registration))
                return

    async def _reregister(self) -> None:
        """Replace a registration that has ended.

        The claims made under the old registration have ended too. The next lease extension detects
        the lost claims, and cancels their handlers.
        """
        if not self._registration_uncertain:
            await self._run_until_stopped(self._check_not_replaced)
        self._registration_uncertain = False
        await self._register()

    async def _check_not_replaced(self) -> None:
        """Check that no newer worker has registered this node.

        Raises:
            WorkerReplaced: The node has a newer live registration.
        """
        for node in (await self._connectivity.call_with_retry(self._log.nodes)).nodes:
            if node.spec.name != self._node.name or node.state != fmt.LIVE:
                continue
            if node.registration > self._registration:
                raise WorkerReplaced(
                    f"node {self._node.name} was registered again, as {node.registration}, by"
                    " another worker; give each worker a unique node name"
                )

    async def _deregister(self) -> None:
        if self._registration:
            try:
                await self._log.leave(self._node.name, self._registration)
            except PaxosError:
                pass  # the registration has ended, or will expire
            self._registration = 0
        await self._report_sender.flush_acks()

    async def _renew_leases(self) -> None:
        """Renew the registration and all claims, ``BEATS_PER_LEASE`` times per lease period."""
        wait_s = self._heartbeat_interval_s
        while True:
            await trio.sleep(wait_s)
            self._report_long_waits()
            registration = self._registration
            if not registration:
                continue  # not registered during a pause
            try:
                await self._extend_claims(registration)
            except RegistrationInvalid:
                # Free the slots and wake the claim loop, which gets the same error and registers
                # again. The claim loop's watch might not return by itself: a rejected command
                # changes no state, so the log lists this node as live and idle until another
                # command succeeds.
                if registration == self._registration:
                    self._slots.queued.clear()
                    for token in self._slots.running:
                        self._cancel_claim(token)
                    self._work_wait_scope.cancel()
                    self._request_exchange()
            except CommandFailed:
                raise
            except PaxosError as error:
                self._connectivity.mark_disconnected(error)
                wait_s = min(RETRY_DELAY_S, self._heartbeat_interval_s)
            else:
                self._connectivity.mark_connected()
                wait_s = self._heartbeat_interval_s

    async def _extend_claims(self, registration: int) -> None:
        await self._send_heartbeat(registration)
        for claims in _batch_claims(self._active_claims(), self._limits.claim_tasks_max):
            response = await self._log.extend(
                self._node.name, registration, claims, self._node.lease
            )
            for (_, token), is_claim_held in zip(claims, response.held, strict=True):
                if not is_claim_held:
                    self._cancel_claim(token)

    def _report_long_waits(self) -> None:
        for token, run in self._slots.running.items():
            if run.warn_at <= trio.current_time():
                run.warn_at = math.inf
                detail = (
                    f"it has waited for task {run.awaited[0]} for over {WAIT_WARNING_S:g} s;"
                    f" `paxos task explain {run.awaited[0]}` says whether a worker can run that"
                )
                self._on_event(WorkerEvent("waiting", run.claim.task.id, token, detail))

    async def _send_heartbeat(self, registration: int) -> None:
        capacity = self._node.capacity
        excess_failures = max(0, self._consecutive_failures - FAILURES_TOLERATED)
        load = max(self._get_external_load(), capacity - (capacity >> excess_failures))
        await self._log.report(self._node.name, registration, load)

    async def _report_load_changes(self) -> None:
        """Send an extra heartbeat after a registration or a failure, for the task placement."""
        while True:
            await self._load_notifier.wait()
            await trio.sleep(REPORTS_APART_S)
            if not self._registration:
                continue
            try:
                await self._send_heartbeat(self._registration)
            except RegistrationInvalid:
                pass  # the next lease extension gets the same error and handles it
            except CommandFailed:
                raise
            except PaxosError as error:
                self._connectivity.mark_disconnected(error)

    def _active_claims(self) -> list[tuple[str, int]]:
        running = [(run.claim.task.id, token) for token, run in self._slots.running.items()]
        running += [(claim.task.id, claim.token) for claim, _ in self._slots.queued]
        return running + [(each.task, token) for token, each in self._report_sender.pending.items()]

    # --- claims ----------------------------------------------------------------------------------

    def _free_slots(self) -> int:
        slots = 1 if self._pause_count else self._slots.size
        # A slot is free once its report is sent. The next claim then follows the report into the
        # same batch, and finds the capacity that the report releases.
        used_slots = self._slots.used + self._report_sender.unsent_count
        return min(slots - used_slots, UNREPORTED_MAX - len(self._report_sender.pending))

    async def _claim_until_stopped(self) -> None:
        while not self._is_stopped:
            await (self._pause() if self._pause_reason else self._exchange_until_interrupted())

    async def _exchange_until_interrupted(self) -> None:
        """Report and claim in exchanges, until the worker stops or pauses."""
        with self._report_sender.batching():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch_claims)
                while not self._is_stopped and not self._pause_reason:
                    await self._exchange_or_wait()
                nursery.cancel_scope.cancel()
            self._start_queued()
            if self._registration and self._connectivity.is_connected:
                with suppress(RegistrationInvalid):  # the claim has ended with the registration
                    await self._exchange([], Wanted())  # ends the waiting claim

    async def _claim_awaited_tasks(self) -> None:
        """Until the running tasks end, claim what they wait for. No other worker may be left."""
        self._is_draining = True
        with suppress(RegistrationInvalid):  # the running tasks are lost too
            while self._registration and self._slots.running:
                wanted = self._slots.wanted(self._free_slots(), self._limits.claim_tasks_max)
                if wanted.lent:
                    await self._exchange([], wanted._replace(free=0, prefetch=0))
                with trio.move_on_after(AWAITED_POLL_S):
                    await self._free_slot_notifier.wait()
                self._start_queued()
        self._is_draining = False
        self._start_queued()

    async def _exchange_or_wait(self) -> None:
        self._start_queued()
        now = trio.current_time()
        is_lingering = now < min(self._linger_until, self._exchange_at)
        reports = [] if is_lingering else self._report_sender.take_batch()
        wanted = self._slots.wanted(self._free_slots(), self._limits.claim_tasks_max)
        if reports or self._exchange_at <= now:
            self._exchange_at = math.inf
            try:
                if not await self._exchange(reports, wanted):
                    await self._run_until_stopped(trio.sleep, RETRY_DELAY_S)
                    self._exchange_at = 0
            except RegistrationInvalid:
                self._slots.queued.clear()
                await self._reregister()
                self._work_wait_scope.cancel()  # a watch for an unknown registration never ends
            return
        if wanted.lent:
            self._exchange_at = min(self._exchange_at, now + AWAITED_POLL_S)
        release_at = self._slots.queued[0][1] if self._slots.queued else math.inf
        if wanted.free:
            self._is_waiting_for_work = True
            self._watch_notifier.notify()
        report_at = self._linger_until if is_lingering else math.inf
        with trio.move_on_at(min(self._exchange_at, release_at, report_at)):
            await self._free_slot_notifier.wait()
        self._is_waiting_for_work = False

    async def _exchange(self, reports: Sequence[Report | TaskReleased], wanted: Wanted) -> bool:
        """Send one exchange, and return whether the task log has responded."""
        accepted: Sequence[bool] = [False] * len(reports)
        fields = [report_fields(report) for report in reports]
        sent_at = trio.current_time()
        try:
            claims, accepted = await self._log.exchange(
                self._node.name, self._registration, self._seen_token, fields, wanted
            )
        except CommandFailed as failure:
            error: PaxosError | None = failure
        except PaxosError as failure:
            error = failure
            self._connectivity.mark_disconnected(error)
        else:
            error = None
            self._connectivity.mark_connected()
            self._slots.record_round_trip(trio.current_time() - sent_at)
            self._accept_claims(claims)
            if 0 < len(claims) < wanted.prefetch:
                self._linger_until = trio.current_time() + LINGER_S
        for report, was_accepted in zip(reports, accepted, strict=True):
            self._report_sender.settle(report, was_accepted=was_accepted)
        if isinstance(error, CommandFailed):
            raise error
        return error is None

    def _request_exchange(self) -> None:
        self._exchange_at = 0
        self._free_slot_notifier.notify()

    async def _watch_claims(self) -> None:
        """Receive the tasks of a waiting claim, and the news that an exchange would get some."""
        while True:
            while not self._is_waiting_for_work:
                await self._watch_notifier.wait()
            registration = self._registration
            claims: Sequence[Claim] = ()
            with trio.CancelScope() as self._work_wait_scope:
                claims = await self._connectivity.call_with_retry(
                    self._log.next_claims, self._node.name, registration, self._seen_token
                )
            self._is_waiting_for_work = False
            if not claims:
                self._exchange_at = 0
            elif registration == self._registration:
                self._accept_claims(claims)
            self._free_slot_notifier.notify()

    async def _pause(self) -> None:
        """Deregister so that other nodes take the tasks, pause, then register again."""
        await self._wait_until_idle()
        await self._deregister()
        pause_s = min(PAUSE_S_FIRST * 2**self._pause_count, PAUSE_S_MAX)
        self._pause_count += 1
        self._on_event(
            WorkerEvent("unable", detail=f"{self._pause_reason}; next try in {pause_s:g} s")
        )
        await self._run_until_stopped(trio.sleep, pause_s)
        self._pause_reason = ""
        await self._run_until_stopped(self._check_not_replaced)
        await self._register()

    async def _run_until_stopped(
        self, wait: Callable[..., Awaitable[None]], *arguments: object
    ) -> bool:
        """Run ``wait`` until it finishes or the worker is stopped. Return True if it finished."""
        if self._is_stopped:
            return False
        with trio.CancelScope() as self._idle_scope:
            await wait(*arguments)
        return not self._idle_scope.cancelled_caught

    def _accept_claims(self, claims: Sequence[Claim]) -> None:
        for claim in claims:
            if claim.token > self._seen_token:  # both an exchange and the watch may deliver it
                self._slots.queued.append((claim, trio.current_time() + self._slots.hold_s))
            self._seen_token = max(self._seen_token, claim.token)
        self._start_queued()

    def _start_queued(self) -> None:
        """Release the claims that have waited too long, and start those that have a slot."""
        is_stopping = self._is_stopped and not self._is_draining
        is_leaving = is_stopping or self._is_aborted or self._pause_reason
        self._release_queued(math.inf if is_leaving else trio.current_time())
        while (claim := self._slots.take_startable()) is not None:
            self._start_task(claim)

    def _release_queued(self, due: float) -> None:
        for claim in self._slots.take_overdue(due):
            self._report_sender.add(TaskReleased(claim.task.id, claim.token, ""))

    def _start_task(self, claim: Claim) -> None:
        self._on_event(WorkerEvent("claimed", claim.task.id, claim.token))
        run = self._slots.running[claim.token] = RunningClaim(claim)
        assert self._nursery is not None
        self._nursery.start_soon(self._run_claim, run)

    # --- running ---------------------------------------------------------------------------------

    async def _run_claim(self, run: RunningClaim) -> None:
        task_id, token, started_at = run.claim.task.id, run.claim.token, trio.current_time()
        report: Report | TaskReleased | None = None
        self._log_sender.open(run.claim)
        try:
            with run.scope:
                report = await self._run_handler(run)
                await self._log_sender.flush(token)
        finally:
            self._log_sender.close(token)
            del self._slots.running[token]
        self._slots.record_duration(trio.current_time() - started_at)
        if report is None and self._is_aborted:
            report = TaskReleased(task_id, token, f"worker {self._node.name} was stopped")
        if report is None:
            self._on_event(WorkerEvent("lost", task_id, token, "cancelled"))
        else:
            self._report_sender.add(report)
            if not isinstance(report, TaskReleased):
                self._pause_count = 0  # the node can run tasks again
        if run.leftover is not None and not run.leftover.done():
            await self._hold_slot(run, run.leftover)
        self._start_queued()
        self._notify_waiters()

    async def _hold_slot(self, run: RunningClaim, leftover: Future[None]) -> None:
        """Keep a slot taken until a function ends that could not be interrupted."""
        self._slots.abandoned += 1
        self._notify_waiters()
        with trio.move_on_after(ABANDONED_WARNING_S) as grace:
            await wait_future(leftover)
        if grace.cancelled_caught:
            detail = (
                f"its function is still running; such functions take {self._slots.abandoned} of"
                f" {self._slots.size} slots. `paxos worker --processes` can stop them"
            )
            self._on_event(WorkerEvent("abandoned", run.claim.task.id, run.claim.token, detail))
            await wait_future(leftover)
        self._slots.abandoned -= 1

    def _set_awaited(self, run: RunningClaim, task_ids: Sequence[str]) -> None:
        run.awaited = tuple(task_ids)
        run.warn_at = trio.current_time() + WAIT_WARNING_S if task_ids else math.inf
        if task_ids:
            self._release_queued(math.inf)  # the slot is lent only to the awaited tasks
            self._request_exchange()

    async def _run_handler(self, run: RunningClaim) -> Report | TaskReleased:
        """Run a task's handler, and convert its result or exception to a report."""
        spec, token = run.claim.task, run.claim.token
        handler = self._handlers.get(spec.kind) or self._handlers.get(ANY_KIND)
        try:
            if handler is None:
                raise TaskFailed(fmt.no_handler_reason(self._node.name, spec.kind))
            job = Job(
                id=spec.id,
                kind=spec.kind,
                payload=spec.payload,
                attempt=run.claim.attempt,
                token=token,
                node=self._node.name,
                inputs=await self._fetch_inputs(run),
                details=spec.details,
            )
            work = Work(job, partial(self._report_progress, run))
            work.set_awaited = partial(self._set_awaited, run)
            work.log = partial(self._log_sender.write, token)
            try:
                with unwrap_groups():  # a handler's own nursery raises exception groups
                    result: object = await handler(work)
            finally:
                run.leftover = work.leftover
            if type(result) is not bytes:
                type_name = type(result).__name__
                raise TaskFailed(f"the result is not bytes but {type_name}", retry=False)
            limit = self._limits.payload_bytes_max
            if len(result) > limit:
                raise TaskFailed(
                    f"the result is too long: {len(result)} bytes, the limit is {limit}",
                    retry=False,
                )
        except NodeUnable as error:
            self._pause_reason = str(error) or "it cannot run tasks"
            self._free_slot_notifier.notify()
            return TaskReleased(spec.id, token, self._sanitize_reason(self._pause_reason))
        except TaskDeferred as error:
            reason = f"for {error.delay_us / fmt.MICRO:g} s"
            return TaskReleased(spec.id, token, reason, delay_us=error.delay_us)
        except TaskDeclined as error:
            reason = self._sanitize_reason(str(error) or "a worker has declined it")
            return TaskReleased(spec.id, token, reason, is_declined=True)
        except BrokenExecutor as error:
            # The executor will reject every other task too, so this is not the task's failure.
            self._executor_error = error
            self.stop()
            return TaskReleased(
                spec.id, token, self._sanitize_reason(f"the executor broke: {error}")
            )
        except TaskFailed as error:
            return Failed(spec.id, token, self._sanitize_reason(error.reason), error.retry)
        except BaseException as error:  # even SystemExit ends only the attempt
            if _is_interrupt(error):
                raise
            if isinstance(error, BaseExceptionGroup) and (
                interrupts := error.subgroup(_is_interrupt)
            ):
                # The handler's nursery raised other errors during cleanup. Drop those errors.
                raise interrupts from None
            return Failed(spec.id, token, self._sanitize_reason(describe(error)), True)
        return Done(spec.id, token, result, work.result_details)

    def _sanitize_reason(self, text: str) -> str:
        """Return ``text`` as a valid failure reason: UTF-8 encodable and within the limit."""
        limit = self._limits.reason_chars_max
        sanitized_text = text.encode("utf-8", "replace").decode()
        return sanitized_text if len(sanitized_text) <= limit else sanitized_text[: limit - 1] + "…"

    async def _fetch_inputs(self, run: RunningClaim) -> dict[str, bytes]:
        """Return the results of the task's dependencies."""
        inputs: dict[str, bytes] = {}
        for name in run.claim.task.depends_on:
            task = (await self._connectivity.call_with_retry(self._log.get, name, "session")).task
            if task is None or task.result is None:
                raise TaskFailed(f"the result of {name} is no longer kept", retry=False)
            inputs[name] = task.result
        return inputs

    async def _report_progress(self, run: RunningClaim, data: bytes) -> bool:
        limit = self._limits.progress_bytes_max
        if len(data) > limit:
            raise TaskFailed(
                f"the progress is too long: {len(data)} bytes, the limit is {limit}", retry=False
            )
        await trio.lowlevel.checkpoint()
        if not self._connectivity.is_connected or run.scope.cancel_called:
            return False
        try:
            await self._log.progress(run.claim.task.id, run.claim.token, data)
        except TokenInvalid, TaskUnknown:
            self._cancel_claim(run.claim.token)
            await trio.lowlevel.checkpoint()  # cancels the handler if it is the caller
            return False
        except CommandFailed:
            raise
        except PaxosError as error:
            self._connectivity.mark_disconnected(error)
            return False
        return True

    def _cancel_claim(self, token: int) -> None:
        """Cancel the handler of a lost claim, if it is still running.

        A pending report is still sent, and the task log decides whether to accept it.
        """
        run = self._slots.running.get(token)
        if run is not None:
            run.scope.cancel()
        for entry in [each for each in self._slots.queued if each[0].token == token]:
            self._slots.queued.remove(entry)


def _is_interrupt(error: BaseException) -> bool:
    """Return whether ``error`` is Ctrl-C, or the cancellation of the current task."""
    if isinstance(error, trio.Cancelled):
        return trio.current_effective_deadline() == -math.inf
    return isinstance(error, KeyboardInterrupt)


def _batch_claims(
    claims: Sequence[tuple[str, int]], limit: int
) -> Iterator[tuple[tuple[str, int], ...]]:
    rest = iter(claims)
    while batch := tuple(islice(rest, limit)):
        yield batch
