"""Leases of a client, renewed from its own task, whatever the program does meanwhile.

It guards that whoever holds something under a lease stops believing so before the cluster gives it
to another: it believes for nine tenths of the lease's length, counted from when the last renewal
that was answered was first sent, on a clock that runs while the machine sleeps. Once lost, a lease
stays lost, whatever is answered later.
"""

from __future__ import annotations

import logging
import math
import os
import threading
from collections.abc import Awaitable, Callable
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
"""How often a lease is renewed while it lasts."""

BELIEF = 0.9
"""How much of its length the holder believes in: clocks may differ by a tenth in their pace."""

AGAIN_S = 0.2
"""Pause after a request that failed."""

LOOK_S = 1.0
"""A sleeping machine's timers stand still: how soon after it wakes a lease is seen to be lost."""

FAREWELL_S = 1.0
"""How long a client that is closed waits for the end of its leases; those left lapse."""

UNDO_FAREWELL_S = 4.0
"""How long a closing client waits for an undo. It covers a failover, because data is at stake."""

UNDO_PAUSE_S_MAX = 2.0
"""Upper limit of the backoff between two attempts of an undo."""


class KeptLease:
    """One lease. Every method without an underscore but ``run`` is safe in any thread.

    Args:
        store: The state machine that granted it.
        lease: Its number.
        seconds: Its length.
        sent: When it was asked for.
        renewed: See ``LeaseKeeper.keep``.
        soon: Has a function called in the client's thread.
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
        self._sent = sent  # what was answered last
        self._renewed = renewed
        self._soon = soon
        self._process = os.getpid()
        self._lock = threading.Lock()  # of the next three
        self._late = False  # somebody was told that it is lost
        self._lost = False
        self._tell: list[Callable[[], object]] = []
        self._released = False  # nobody holds anything under it any more
        self._ended = 0  # the one that needs no further end
        self._woken = trio.Event()
        self._finished = trio.Event()

    @property
    def lost(self) -> bool:
        """Whether it may be over. Once true, it stays so."""
        if self._process != os.getpid():
            return True  # this is a copy in a forked process: what is held is its parent's
        with self._lock:
            self._late = self._is_late()
            return self._late or self._lost

    @property
    def seconds_left(self) -> float:
        """Time until it is lost, unless it is renewed first; 0 if it is lost."""
        return 0.0 if self.lost else max(self._believed_until() - read_elapsed_s(), 0.0)

    def when_lost(self, tell: Callable[[], object]) -> None:
        """Have ``tell`` called once it is lost, in the client's thread; at once if it is."""
        with self._lock:
            if not self._lost:
                self._tell.append(tell)
                return
        tell()

    def stop(self, ended: int) -> None:
        """Renew it no more: ``ended``, its number, is over."""
        self._release(ended)

    def drop(self) -> trio.Event:
        """Renew it no more, and end it as soon as the cluster can be reached."""
        self._release(0)
        return self._finished

    def _release(self, ended: int) -> None:
        if self._process == os.getpid():
            self._released, self._ended = True, ended
            self._soon(self._woken.set)

    def _is_late(self) -> bool:
        return self._late or read_elapsed_s() >= self._believed_until()

    def _believed_until(self) -> float:
        if self._renewed is not None:
            return math.inf  # what hangs on it is written anew
        return self._sent + BELIEF * self._seconds

    # --- in the client's task -----------------------------------------------------------------

    async def run(self) -> None:
        """Renew it until it is lost or let go; then end it."""
        try:
            while not (self._released or self._lost):
                if self._is_late():
                    self._lose()
                elif (early := self._sent + self._seconds / RENEWALS - read_elapsed_s()) > 0:
                    with trio.move_on_after(min(early, LOOK_S)):
                        await self._woken.wait()
                else:
                    await self._renew()
            if self._ended != self.lease:  # which may be another one by now
                await self._end()
        finally:
            self._lose()  # also if the client is closed: then nobody renews it any more
            self._finished.set()

    async def _renew(self) -> None:
        sent = read_elapsed_s()
        with trio.move_on_after(self._believed_until() - sent):
            try:
                await self._store.renew(self.lease)
            except LeaseEnded:
                await self._replace()
            except PaxosError:
                await trio.sleep(AGAIN_S)  # refused or unknown: the next one may get through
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
            await trio.sleep(AGAIN_S)  # the next renewal finds the old one over again

    async def _end(self) -> None:
        lapses = read_elapsed_s() + self._seconds
        while read_elapsed_s() < lapses:
            try:
                await self._store.end(self.lease)
            except PaxosError:
                await trio.sleep(AGAIN_S)
            else:
                return

    def _lose(self) -> None:
        with self._lock:
            self._lost = True
            told, self._tell = self._tell, []
        for tell in told:
            tell()


class Leases:
    """The leases of one client. ``now``, ``keep`` and ``undo`` are safe in any thread.

    Args:
        client: The connection.
        soon: Has a function called in the client's thread.
        begin: Starts a task beside the client's own, unless the client is closed.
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
        self._undoing: set[trio.Event] = set()
        self._none_left = trio.Event()

    def now(self) -> float:
        """Return seconds since some fixed moment, those that the machine slept included."""
        return read_elapsed_s()

    def keep(
        self,
        machine: str,
        lease: int,
        seconds: float,
        sent: float,
        renewed: Renewed | None = None,
    ) -> KeptLease:
        """Renew a lease from now on; see ``LeaseKeeper.keep``."""
        store = EdgeConfigClient(self._client, machine)
        kept = KeptLease(store, lease, seconds, sent, renewed, self._soon)
        self._soon(partial(self._start, kept))
        return kept

    def _start(self, kept: KeptLease) -> None:
        self._kept.add(kept)
        self._begin(partial(self._run, kept))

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
            pause_s, reason = AGAIN_S, "no answer"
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
        """End what is left, before the client is closed: others need not wait for it to lapse."""
        if self._undoing:
            with trio.move_on_after(UNDO_FAREWELL_S):
                for finished in self._undoing.copy():
                    await finished.wait()
        if self._kept:
            self._none_left = trio.Event()
            for kept in self._kept:
                kept.drop()
            with trio.move_on_after(FAREWELL_S):
                await self._none_left.wait()


async def wait_for_cleanup(cleanup: Cleanup) -> None:
    """Wait up to CLEANUP_S for ``cleanup``, shielded from cancellation."""
    with trio.move_on_after(CLEANUP_S, shield=True):
        await cleanup.wait()


class CancelledBody:
    """A trio block that is cancelled when a lease is lost."""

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
