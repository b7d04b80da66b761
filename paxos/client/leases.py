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

from paxos.client.undoable import CLEANUP_S
from paxos.clocks import read_elapsed_s
from paxos.core.errors import PaxosError
from statemachines.common.client import MachineClient
from statemachines.edge_config.client import EdgeConfigClient, LeaseEnded
from statemachines.recipes.protocols import Cleanup, Renewed
from statemachines.recipes.protocols import KeptLease as KeptLeasePort

Soon = Callable[[Callable[[], object]], None]

RENEWALS = 3
"""The number of renewals per lease duration."""

TRUSTED_FRACTION = 0.9
"""The fraction of a lease's duration that its holder relies on, allowing for 10% clock drift."""

RETRY_S = 0.2
"""The delay before a failed request is retried."""

SLEEP_MAX_S = 1.0
"""The interval between checks for a system suspend, during which timers stop but leases expire."""

SUSPEND_S_MIN = 0.01
"""How far timers must lag behind elapsed time before they are set again."""

CLOSE_TIMEOUT_S = 1.0
"""How long a closing client waits to revoke its leases. Any that remain expire on their own."""

UNDO_CLOSE_TIMEOUT_S = 4.0
"""How long a closing client waits for pending undos of cancelled calls.

This is long enough for a failover, because an undo that does not complete can lose data.
"""

UNDO_PAUSE_S_MAX = 2.0
"""The maximum backoff between two attempts to undo a cancelled call."""


class KeptLease:
    """A lease that is kept alive. Public methods except ``run`` and ``wake`` are thread-safe.

    Args:
        store: A client of the state machine that granted the lease.
        lease: The lease ID.
        seconds: The lease duration.
        sent: When the grant request was sent.
        renewed: See ``LeaseKeeper.keep``.
        soon: Schedules a function in the client thread.
    """

    def __init__(
        self,
        store: EdgeConfigClient,
        lease: int,
        seconds: float,
        sent: float,
        renewed: Renewed | None,
        soon: Soon,
    ) -> None:
        self.lease = lease
        self._store = store
        self._seconds = seconds
        self._sent = sent  # when the last acknowledged grant or renewal was sent
        self._renewed = renewed
        self._soon = soon
        self._process = os.getpid()
        # Protects the next three attributes. It is reentrant for the sake of signal handlers.
        self._lock = threading.RLock()
        self._late = False  # a caller has observed the expiry
        self._lost = False
        self._tell: list[Callable[[], object]] = []
        self._released = False  # the holder no longer needs the lease
        self._ended = 0  # the ID of a lease that the holder has already revoked
        self._asleep = trio.CancelScope()
        self._finished = trio.Event()

    @property
    def lost(self) -> bool:
        """Whether the lease may have expired. Once true, this stays true."""
        if self._process != os.getpid():
            return True  # this is a forked child, and the lease belongs to the parent
        with self._lock:
            self._late = self._is_late()
            return self._late or self._lost

    @property
    def seconds_left(self) -> float:
        """Seconds until the lease is lost unless it is renewed, or 0 if it is lost."""
        return 0.0 if self.lost else max(self._trusted_until() - read_elapsed_s(), 0.0)

    def when_lost(self, tell: Callable[[], object]) -> None:
        """Call ``tell`` in the client thread when the lease is lost, or now if it already is."""
        with self._lock:
            if not self._lost:
                self._tell.append(tell)
                return
        tell()

    def stop(self, ended: int) -> None:
        """Stop renewing. The caller has already revoked the lease with the ID ``ended``."""
        self._release(ended)

    def drop(self) -> trio.Event:
        """Stop renewing, and revoke the lease as soon as the cluster is reachable."""
        self._release(0)
        return self._finished

    def _release(self, ended: int) -> None:
        if self._process == os.getpid():
            self._released, self._ended = True, ended
            self._soon(self.wake)

    def _is_late(self) -> bool:
        return self._late or read_elapsed_s() >= self._trusted_until()

    def _trusted_until(self) -> float:
        if self._renewed is not None:
            return math.inf  # an expired lease is replaced, so it is never lost
        return self._sent + TRUSTED_FRACTION * self._seconds

    # --- in the client's event loop -----------------------------------------------------------

    def wake(self) -> None:
        """Make ``run`` check the lease now."""
        self._asleep.cancel()

    async def run(self) -> None:
        """Renew the lease until it is lost or released, and then revoke it."""
        try:
            while not (self._released or self._lost):
                if self._is_late():
                    self._lose()
                elif (early := self._sent + self._seconds / RENEWALS - read_elapsed_s()) > 0:
                    with trio.move_on_after(early) as self._asleep:
                        await trio.sleep_forever()
                else:
                    await self._renew()
            if self._ended != self.lease:  # the lease may have been replaced in the meantime
                await self._end()
        finally:
            self._lose()  # also when the client closes, because renewals stop
            self._finished.set()

    async def _renew(self) -> None:
        sent = read_elapsed_s()
        with trio.move_on_after(self._trusted_until() - sent):
            try:
                await self._store.renew(self.lease)
            except LeaseEnded:
                await self._replace()
            except PaxosError:
                await trio.sleep(RETRY_S)  # refused or unknown; the next attempt may succeed
            else:
                with self._lock:
                    if not self._is_late():
                        self._sent = sent

    async def _replace(self) -> None:
        if self._renewed is None:
            self._lose()
            return
        try:
            sent = read_elapsed_s()
            granted = await self._store.grant(self._seconds)
            await self._renewed(self._store, granted.lease)
            self.lease, self._sent = granted.lease, sent
        except PaxosError:
            await trio.sleep(RETRY_S)  # the next renewal fails again and retries this

    async def _end(self) -> None:
        lapses = read_elapsed_s() + self._seconds
        while read_elapsed_s() < lapses:
            try:
                await self._store.end(self.lease)
            except PaxosError:
                await trio.sleep(RETRY_S)
            else:
                return

    def _lose(self) -> None:
        with self._lock:
            self._lost = True
            told, self._tell = self._tell, []
        for tell in told:
            tell()


async def wake_after_suspend(leases: Collection[KeptLease]) -> None:
    """Wake all ``leases`` whenever the machine was suspended. Return once there are none.

    One task checks for all, so that thousands of lock waiters do not each wake up every second.
    """
    lag = read_elapsed_s() - trio.current_time()
    while leases:
        await trio.sleep(SLEEP_MAX_S)
        if (present := read_elapsed_s() - trio.current_time()) > lag + SUSPEND_S_MIN:
            lag = present
            for kept in leases:
                kept.wake()


class Leases:
    """The lease keeper of one client. ``now``, ``keep`` and ``undo`` are thread-safe.

    Args:
        client: The client.
        soon: Schedules a function in the client thread.
        begin: Starts a background task, unless the client is closed.
    """

    def __init__(
        self,
        client: MachineClient,
        soon: Soon,
        begin: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._client = client
        self._soon = soon
        self._begin = begin
        self._kept: set[KeptLease] = set()
        self._checks_suspend = False
        self._undoing: set[trio.Event] = set()
        self._none_left = trio.Event()

    def now(self) -> float:
        """Return a monotonic time in seconds that includes system suspend."""
        return read_elapsed_s()

    def keep(
        self,
        machine: str,
        lease: int,
        seconds: float,
        sent: float,
        renewed: Renewed | None = None,
    ) -> KeptLease:
        """Start renewing a lease; see ``LeaseKeeper.keep``."""
        store = EdgeConfigClient(self._client, machine)
        kept = KeptLease(store, lease, seconds, sent, renewed, self._soon)
        self._soon(partial(self._start, kept))
        return kept

    def _start(self, kept: KeptLease) -> None:
        self._kept.add(kept)
        self._begin(partial(self._run, kept))
        if not self._checks_suspend:
            self._checks_suspend = True
            self._begin(self._check_suspend)

    async def _check_suspend(self) -> None:
        await wake_after_suspend(self._kept)
        self._checks_suspend = False

    async def _run(self, kept: KeptLease) -> None:
        try:
            await kept.run()
        finally:
            self._kept.discard(kept)
            if not self._kept:
                self._none_left.set()

    def undo(
        self, machine: str, attempt: Callable[[EdgeConfigClient], Awaitable[None]], what: str
    ) -> trio.Event:
        """Retry ``attempt`` until it succeeds; see ``LeaseKeeper.undo``."""
        finished = trio.Event()
        store = EdgeConfigClient(self._client, machine)

        async def retry() -> None:
            pause_s, reason = RETRY_S, "no answer"
            try:
                while True:
                    try:
                        return await attempt(store)
                    except PaxosError as error:
                        reason = str(error)
                    await trio.sleep(pause_s)
                    pause_s = min(2 * pause_s, UNDO_PAUSE_S_MAX)
            except trio.Cancelled:
                logging.getLogger("paxos").warning(
                    "the client was closed before it could %s (%s); check that key", what, reason
                )
                raise
            finally:
                self._undoing.discard(finished)
                finished.set()

        self._undoing.add(finished)
        self._soon(partial(self._begin, retry))
        return finished

    async def end_all(self) -> None:
        """Finish undoing cancelled calls, and revoke all leases.

        Other clients then do not have to wait for the leases to expire.
        """
        if self._undoing:
            with trio.move_on_after(UNDO_CLOSE_TIMEOUT_S):
                for finished in self._undoing.copy():
                    await finished.wait()
        if self._kept:
            self._none_left = trio.Event()
            for kept in self._kept:
                kept.drop()
            with trio.move_on_after(CLOSE_TIMEOUT_S):
                await self._none_left.wait()


async def wait_for_cleanup(cleanup: Cleanup) -> None:
    """Wait up to CLEANUP_S for ``cleanup``, shielded from cancellation."""
    with trio.move_on_after(CLEANUP_S, shield=True):
        await cleanup.wait()


class CancelledBody:
    """A trio cancel scope that is cancelled when a lease is lost."""

    def __init__(self, lease: KeptLeasePort) -> None:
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
