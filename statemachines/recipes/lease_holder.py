"""What one has while a lease lives: taken, believed in, and given back, whatever becomes of it.

Owns the life of everything that is held; how it is taken is each recipe's own. It guards that
nothing is left behind that nobody knows of: every key a recipe writes hangs on a lease of its own,
so that an attempt that was cancelled, or whose outcome is unknown, is undone by ending that lease.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, suppress
from types import TracebackType
from typing import Self

from paxos.core.errors import PaxosError
from statemachines.common.client import Level
from statemachines.common.errors import LeaseLost
from statemachines.common.requests import check_seconds
from statemachines.edge_config.client import EdgeConfigClient, LeaseEnded
from statemachines.recipes import SECONDS
from statemachines.recipes.protocols import Cleanup, KeptLease, RecipeClient, Renewed

HASTY_MAX = 10
"""After so many leases in a row that were over within a second, no further one is tried."""


class Held(ABC):
    """Something to be held by one object at a time: for a block, or until it is released.

    Args:
        client: The connection.
        what: Its recipe and name, for errors.
        seconds: Length of its lease. It is renewed in the background.
        wait: How many seconds to wait for it at most; None for ever.
        machine: The name under which the cluster hosts the store.
    """

    def __init__(
        self,
        client: RecipeClient,
        what: str,
        *,
        seconds: float = SECONDS,
        wait: float | None = None,
        machine: str = "config",
    ) -> None:
        check_seconds(seconds, "the length of a lease")
        if wait is not None:
            check_seconds(wait, "wait")
        self._client = client
        self._what = what
        self._seconds = seconds
        self._wait = wait
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._busy = False  # held, or about to be
        self._kept: KeptLease | None = None
        self._body: AbstractContextManager[object] | None = None

    @abstractmethod
    async def _take(self, store: EdgeConfigClient, lease: int) -> None:
        """Wait until it can be had, and take it under ``lease``.

        Raises:
            LeaseLost: The lease ended meanwhile; it is tried again under another.
        """

    def _renewed(self) -> Renewed | None:
        """Return what writes it anew under another lease; None if a lost one is lost for good."""
        return None

    # --- taking it, and giving it back ------------------------------------------------------------

    async def acquire(self) -> bool:
        """Wait until it is held, and return True, as ``threading.Lock.acquire`` does.

        Whatever this raises, it is not held.

        Raises:
            TimeoutError: Others had it all the time that was given.
            LeaseLost: Its lease is shorter than the cluster takes to answer.
        """
        if self._busy:
            raise RuntimeError(f"this object holds {self._what} or waits for it: make another one")
        self._busy = True
        until = math.inf if self._wait is None else self._client.leases.now() + self._wait
        waiting = EdgeConfigClient(_Patience(self._client, until, self._what), self._machine)
        try:
            await self._attempts(waiting, until)
            return True
        except BaseException:
            await self.release()  # KeyboardInterrupt can arrive after it was taken
            raise

    async def _attempts(self, store: EdgeConfigClient, until: float) -> None:
        """Take it; where the lease ends on the way, again under another one."""
        now = self._client.leases.now
        hasty, began = 0, now()
        while not await self._attempt(store):
            hasty, began = (hasty + 1 if now() < began + 1 else 0), now()
            if hasty == HASTY_MAX:
                raise LeaseLost(
                    f"a lease of {self._seconds:g} seconds is over before {self._what} can be"
                    " taken: give it more `seconds`"
                )
            if began >= until:
                raise TimeoutError(f"{self._what} could not be taken in time")

    async def _attempt(self, store: EdgeConfigClient) -> bool:
        leases = self._client.leases
        sent = leases.now()
        lease = (await self._store.grant(self._seconds)).lease
        kept = leases.keep(self._machine, lease, self._seconds, sent, self._renewed())
        try:
            await self._take(store, lease)
            if kept.lost:
                kept.drop()
                return False
            self._kept = kept
            return True
        except (LeaseLost, LeaseEnded):
            kept.drop()
            return False
        except Exception:
            await self._end(kept)  # so that nobody sees a place of one who has given up
            raise
        except BaseException as error:
            await self._wait_for(kept.drop(), error)
            raise

    async def _wait_for(self, cleanup: Cleanup, error: BaseException) -> None:
        """Wait briefly for the cleanup after ``error``, so that the next call sees its effect."""
        if not isinstance(error, GeneratorExit):  # a coroutine that is being closed cannot await
            with suppress(PaxosError):  # the client is closed; the caller raises ``error``
                await self._client.wait_for_cleanup(cleanup)

    async def release(self) -> None:
        """Give it back; no error if it is not held. If the cluster is away, it lapses by itself."""
        kept, self._kept, self._busy = self._kept, None, False
        if kept is not None:
            await self._end(kept)

    async def _end(self, kept: KeptLease) -> None:
        if kept.lost:
            kept.drop()
            return
        lease = kept.lease
        try:
            await self._store.end(lease)
        except PaxosError:
            kept.drop()  # goes on in the background
        except BaseException as error:
            await self._wait_for(kept.drop(), error)
            raise
        else:
            kept.stop(lease)

    # --- while it is held -------------------------------------------------------------------------

    @property
    def held(self) -> bool:
        """Whether it is held. Once lost, it stays lost."""
        return self._kept is not None and not self._kept.lost

    @property
    def seconds_left(self) -> float:
        """How long it stays held without another renewal; 0 if it is not held."""
        return 0.0 if self._kept is None else self._kept.seconds_left

    def check(self) -> None:
        """Do nothing while it is held.

        Raises:
            LeaseLost: It is not, or may be another's.
        """
        if not self.held:
            raise LeaseLost(f"{self._what} is not held, or no more: its lease was not renewed")

    @property
    def lease(self) -> int:
        """Number of the lease that it is held under: keys put with it go when this is over."""
        self.check()
        assert self._kept is not None
        return self._kept.lease

    # --- for a block ------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.acquire()
        assert self._kept is not None
        try:
            self._body = self._client.cancelled_with(self._kept)
            self._body.__enter__()
            return self
        except BaseException:
            await self.release()  # KeyboardInterrupt: ``__aexit__`` will not be called
            raise

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        """Release it.

        Raises:
            LeaseLost: It was lost before the block ended, which was cancelled if it could be.
        """
        assert self._body is not None
        held = False
        try:
            ended = self._body.__exit__(kind, error, traceback) or error is None
            held = self.held
            if held:
                await self._finish(error)
        finally:
            await self.release()
        if ended and not held:
            raise LeaseLost(f"{self._what} was lost before the block ended") from None
        return False

    async def _finish(self, _error: BaseException | None) -> None:
        """Do what is left while it is still held. Gets what ended the block."""
        return


class _Patience:
    """A connection whose waits for changes end at a given time.

    Args:
        client: The connection.
        until: When, by its leases' clock.
        what: What is waited for.
    """

    def __init__(self, client: RecipeClient, until: float, what: str) -> None:
        self._client = client
        self._until = until
        self._what = what

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        return await self._client.execute(machine, command)

    async def query(
        self, machine: str, query: bytes, level: Level = "linearizable"
    ) -> tuple[int, bytes]:
        return await self._client.query(machine, query, level)

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        if self._until == math.inf:
            return await self._client.watch_once(machine, query)
        left = self._until - self._client.leases.now()
        if left > 0:
            try:
                return await self._client.watch_once(machine, query, timeout=left)
            except PaxosError:
                if self._client.leases.now() < self._until:
                    raise
        raise TimeoutError(f"{self._what} was not free in time") from None
