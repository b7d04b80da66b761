"""Lease keep-alive: background tasks that renew a client's leases.

A holder must consider its lease lost before the cluster expires it. The holder therefore trusts a
lease for only 90% of its duration, measured from when the last acknowledged renewal was first sent.
The clock includes time during which the machine is suspended. A lost lease stays lost, even if a
late renewal succeeds.
"""

from __future__ import annotations

import logging
import math
import os
import threading
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from types import TracebackType

import trio

from paxos.client.undoable import CLEANUP_TIMEOUT_S
from paxos.core.errors import PaxosError
from paxos.support import simulation
from paxos.support.clocks import read_elapsed_s
from paxos.support.loop_clock import is_real_time
from statemachines.common.client import MachineClient
from statemachines.edge_config.client import EdgeConfigClient, LeaseEnded
from statemachines.recipes import RENEWALS_PER_TTL, TRUSTED_TTL_FRACTION
from statemachines.recipes.protocols import Cleanup, Renewed
from statemachines.recipes.protocols import KeptLease as LeaseProtocol

CallSoon = Callable[[Callable[[], object]], None]

RETRY_DELAY_S = 0.2
"""The delay before a failed request is retried."""

SUSPEND_CHECK_INTERVAL_S = 1.0
"""The interval between checks for a system suspend, during which timers stop but leases expire."""

SUSPEND_THRESHOLD_S = 0.01
"""How far timers must lag behind elapsed time before they are set again."""

CLOSE_TIMEOUT_S = 1.0
"""How long a closing client waits to revoke its leases. Any that remain expire on their own."""

UNDO_CLOSE_TIMEOUT_S = 4.0
"""How long a closing client waits for pending undos of cancelled calls.

This is long enough for a failover, because an undo that does not complete can lose data.
"""

UNDO_BACKOFF_MAX_S = 2.0
"""The maximum backoff between two attempts to undo a cancelled call."""


def _read_elapsed() -> float:
    return read_elapsed_s()


class KeptLease:
    """A lease that is kept alive. Only ``run``, ``wake`` and ``invalidate`` are not thread-safe.

    Args:
        store: A client of the state machine that granted the lease.
        lease: The lease ID.
        seconds: The lease duration.
        sent_at: When the grant request was sent.
        restore: See ``LeaseKeeper.keep``.
        call_soon: Schedules a function in the client thread.
        now: The clock of ``sent_at``.
    """

    def __init__(
        self,
        store: EdgeConfigClient,
        lease: int,
        seconds: float,
        sent_at: float,
        restore: Renewed | None,
        call_soon: CallSoon,
        now: Callable[[], float] = _read_elapsed,
    ) -> None:
        self.lease = lease
        self._now = now
        self._store = store
        self._ttl_s = seconds
        self._renewal_sent_at = sent_at  # when the last acknowledged grant or renewal was sent
        self._on_lease_replaced = restore
        self._call_soon = call_soon
        self._pid = os.getpid()
        # Protects the next three attributes. It is reentrant for the sake of signal handlers.
        self._lock = threading.RLock()
        self._expired = False  # a caller has observed the expiry
        self._lost = False
        self._callbacks: list[Callable[[], object]] = []
        self._released = False  # the holder no longer needs the lease
        self._revoked_id = 0  # the ID of a lease that the holder has already revoked
        self._sleep_scope = trio.CancelScope()
        self._finished = trio.Event()

    @property
    def lost(self) -> bool:
        """Whether the lease may have expired. Once true, this stays true."""
        if self._pid != os.getpid():
            return True  # this is a forked child, and the lease belongs to the parent
        with self._lock:
            self._expired = self._is_expired()
            return self._expired or self._lost

    @property
    def seconds_left(self) -> float:
        """Seconds until the lease is lost unless it is renewed, or 0 if it is lost."""
        return 0.0 if self.lost else max(self._local_expiry() - self._now(), 0.0)

    def when_lost(self, tell: Callable[[], object]) -> None:
        """Call ``tell`` in the client thread when the lease is lost, or now if it already is."""
        with self._lock:
            if not self._lost:
                self._callbacks.append(tell)
                return
        tell()

    def stop(self, ended: int) -> None:
        """Stop renewing. The caller has already revoked the lease with the ID ``ended``."""
        self._release(ended)

    def drop(self) -> trio.Event:
        """Stop renewing, and revoke the lease as soon as the cluster is reachable."""
        self._release(0)
        return self._finished

    def _release(self, revoked_id: int) -> None:
        if self._pid == os.getpid():
            self._released, self._revoked_id = True, revoked_id
            self._call_soon(self.wake)

    def _is_expired(self) -> bool:
        return self._expired or self._now() >= self._local_expiry()

    def _local_expiry(self) -> float:
        if self._on_lease_replaced is not None:
            return math.inf  # an expired lease is replaced, so it is never lost
        return self._renewal_sent_at + TRUSTED_TTL_FRACTION * self._ttl_s

    # --- in the client's event loop -----------------------------------------------------------

    def wake(self) -> None:
        """Make ``run`` check the lease now."""
        # `run` may be waiting for a renewal, whose timeout does not count a system suspend.
        if self._is_expired():
            self._mark_lost()
        self._sleep_scope.cancel()

    def invalidate(self) -> None:
        """Give up a lease whose cluster was replaced, or check now whether it needs replacing.

        The restored cluster may still have the lease, but not the writes that its holder has made.
        """
        if self._on_lease_replaced is None:
            self._mark_lost()
        else:
            self._renewal_sent_at = -math.inf
        self.wake()

    async def run(self) -> None:
        """Renew the lease until it is lost or released, and then revoke it."""
        try:
            while not (self._released or self._lost):
                if self._is_expired():
                    self._mark_lost()
                elif (
                    delay := self._renewal_sent_at + self._ttl_s / RENEWALS_PER_TTL - self._now()
                ) > 0:
                    with trio.move_on_after(delay) as self._sleep_scope:
                        await trio.sleep_forever()
                else:
                    await self._renew()
            if self._revoked_id != self.lease:  # the lease may have been replaced in the meantime
                await self._revoke()
        finally:
            self._mark_lost()  # also when the client closes, because renewals stop
            self._finished.set()

    async def _renew(self) -> None:
        sent_at = self._now()
        with trio.move_on_after(self.seconds_left):
            try:
                await self._store.renew(self.lease)
            except LeaseEnded:
                await self._replace()
            except PaxosError:
                await trio.sleep(RETRY_DELAY_S)  # refused or unknown; the next attempt may succeed
            else:
                with self._lock:
                    if not self._is_expired():
                        self._renewal_sent_at = sent_at

    async def _replace(self) -> None:
        if self._on_lease_replaced is None:
            self._mark_lost()
            return
        try:
            sent_at = self._now()
            grant = await self._store.grant(self._ttl_s)
            await self._on_lease_replaced(self._store, grant.lease)
            self.lease, self._renewal_sent_at = grant.lease, sent_at
        except PaxosError:
            await trio.sleep(RETRY_DELAY_S)  # the next renewal fails again and retries this

    async def _revoke(self) -> None:
        expires_at = self._now() + self._ttl_s
        while self._now() < expires_at:
            try:
                await self._store.end(self.lease)
            except PaxosError:
                await trio.sleep(RETRY_DELAY_S)
            else:
                return

    def _mark_lost(self) -> None:
        with self._lock:
            self._lost = True
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            callback()


async def wake_after_suspend(leases: Collection[KeptLease]) -> None:
    """Wake all ``leases`` whenever the machine was suspended. Return once there are none.

    One task checks for all, so that thousands of lock waiters do not each wake up every second.
    """
    read_clock = simulation.select_clock(_read_elapsed)
    clock_lag_s = read_clock() - trio.current_time()
    while leases:
        await trio.sleep(SUSPEND_CHECK_INTERVAL_S)
        if (
            current_clock_lag_s := read_clock() - trio.current_time()
        ) > clock_lag_s + SUSPEND_THRESHOLD_S:
            clock_lag_s = current_clock_lag_s
            for handle in leases:
                handle.wake()


class Leases:
    """The lease keeper of one client. ``now``, ``keep`` and ``undo`` are thread-safe.

    Args:
        client: The client.
        call_soon: Schedules a function in the client thread.
        start_task: Starts a background task, unless the client is closed.
        loop_time: Reads the clock of the client's event loop.
    """

    def __init__(
        self,
        client: MachineClient,
        call_soon: CallSoon,
        start_task: Callable[[Callable[[], Awaitable[None]]], None],
        loop_time: Callable[[], float],
    ) -> None:
        # A loop with its own time also runs the cluster, whose leases expire by that time.
        self._now = _read_elapsed if is_real_time(loop_time) else loop_time
        self._client = client
        self._call_soon = call_soon
        self._start_task = start_task
        self._active_leases: set[KeptLease] = set()
        self._is_monitoring_suspend = False
        self._pending_undos: set[trio.Event] = set()
        self._all_released = trio.Event()

    def now(self) -> float:
        """Return a monotonic time in seconds that includes system suspend."""
        return self._now()

    def keep(
        self, machine: str, lease: int, seconds: float, sent: float, renewed: Renewed | None = None
    ) -> KeptLease:
        """Start renewing a lease; see ``LeaseKeeper.keep``."""
        store = EdgeConfigClient(self._client, machine)
        handle = KeptLease(store, lease, seconds, sent, renewed, self._call_soon, self._now)
        self._call_soon(partial(self._start, handle))
        return handle

    def _is_any_held(self) -> bool:
        return bool(self._active_leases)

    def _start(self, handle: KeptLease) -> None:
        self._active_leases.add(handle)
        self._start_task(partial(self._run, handle))
        if not self._is_monitoring_suspend:
            self._is_monitoring_suspend = True
            self._start_task(self._monitor_suspend)

    async def _monitor_suspend(self) -> None:
        await wake_after_suspend(self._active_leases)
        self._is_monitoring_suspend = False

    async def _run(self, handle: KeptLease) -> None:
        try:
            await handle.run()
        finally:
            self._active_leases.discard(handle)
            if not self._active_leases:
                self._all_released.set()

    def undo(
        self, machine: str, attempt: Callable[[EdgeConfigClient], Awaitable[None]], what: str
    ) -> trio.Event:
        """Retry ``attempt`` until it succeeds; see ``LeaseKeeper.undo``."""
        finished = trio.Event()
        store = EdgeConfigClient(self._client, machine)

        async def retry() -> None:
            backoff_s, reason = RETRY_DELAY_S, "no answer"
            try:
                while True:
                    try:
                        return await attempt(store)
                    except PaxosError as error:
                        reason = str(error)
                    await trio.sleep(backoff_s)
                    backoff_s = min(2 * backoff_s, UNDO_BACKOFF_MAX_S)
            except trio.Cancelled:
                logging.getLogger("paxos").warning(
                    "the client was closed before it could %s (%s); check that key", what, reason
                )
                raise
            finally:
                self._pending_undos.discard(finished)
                finished.set()

        self._pending_undos.add(finished)
        self._call_soon(partial(self._start_task, retry))
        return finished

    def invalidate_all(self) -> None:
        """Call ``KeptLease.invalidate`` on every lease."""
        for handle in self._active_leases.copy():
            handle.invalidate()

    async def end_all(self) -> None:
        """Finish undoing cancelled calls, and revoke all leases.

        Other clients then do not have to wait for the leases to expire.
        """
        if self._pending_undos:
            with trio.move_on_after(UNDO_CLOSE_TIMEOUT_S):
                for finished in self._pending_undos.copy():
                    await finished.wait()
        if self._active_leases:
            self._all_released = trio.Event()
            for handle in self._active_leases:
                handle.drop()
            with trio.move_on_after(CLOSE_TIMEOUT_S):
                await self._all_released.wait()


async def wait_for_cleanup(cleanup: Cleanup) -> None:
    """Wait up to CLEANUP_TIMEOUT_S for ``cleanup``, shielded from cancellation."""
    with trio.move_on_after(CLEANUP_TIMEOUT_S, shield=True):
        await cleanup.wait()


class LeaseCancelScope:
    """A trio cancel scope that is cancelled when a lease is lost."""

    def __init__(self, lease: LeaseProtocol) -> None:
        self._lease = lease
        self._scope = trio.CancelScope()

    def __enter__(self) -> None:
        self._scope.__enter__()
        self._lease.when_lost(self._scope.cancel)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        return self._scope.__exit__(kind, error, traceback)
