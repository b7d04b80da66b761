"""The base class of recipes that hold a resource under a lease.

``LeasedResource`` implements acquiring, releasing and detecting a lost lease. Each subclass defines
how its resource is taken. Every key that an attempt writes is attached to that attempt's lease. If
the attempt is cancelled or its outcome is unknown, revoking the lease therefore removes all its
keys.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, suppress
from types import TracebackType
from typing import Self

from paxos.core.errors import PaxosError
from paxos.errors import ClusterReplaced
from statemachines.common.errors import LeaseLost
from statemachines.common.requests import check_seconds
from statemachines.edge_config.client import EdgeConfigClient, LeaseEnded
from statemachines.recipes import DEFAULT_TTL_S
from statemachines.recipes.deadline import DeadlineClient, ResponseTimeout
from statemachines.recipes.protocols import Cleanup, KeptLease, RecipeClient, Renewed

EARLY_EXPIRIES_MAX = 10
"""Acquisition fails after this many consecutive leases have each expired within a second."""


class LeaseLostOutcomeUnknown(LeaseLost):
    """The lease ended during an attempt that may have taken effect, so it must not be repeated."""


class LeasedResource(ABC):
    """A resource held under a lease. Use ``async with``, or ``acquire`` and ``release``.

    Args:
        client: The client to use.
        description: A description of the resource, for error messages.
        seconds: The lease duration. The lease is renewed in the background.
        wait: The maximum time to wait for the resource, in seconds. None waits indefinitely.
        machine: The state machine name of the configuration store.
    """

    _outlives_lease = False
    """Whether ``_acquire_with_lease`` has a lasting effect, and so must succeed only once."""

    def __init__(
        self,
        client: RecipeClient,
        description: str,
        *,
        seconds: float = DEFAULT_TTL_S,
        wait: float | None = None,
        machine: str = "config",
    ) -> None:
        check_seconds(seconds, "the length of a lease")
        if wait is not None:
            check_seconds(wait, "wait")
        self._client = client
        self._description = description
        self._ttl_s = seconds
        self._wait_timeout_s = wait
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        self._is_in_use = False  # held, or being acquired
        self._was_lost_in_restore = False  # as the last release has found out
        self._lease_handle: KeptLease | None = None
        self._cancel_scope: AbstractContextManager[object] | None = None

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__}: {self._description}, {'held' if self.held else 'not held'}>"
        )

    @abstractmethod
    async def _acquire_with_lease(self, store: EdgeConfigClient, lease: int) -> None:
        """Wait until the resource is available, and take it under ``lease``.

        Raises:
            LeaseLost: The lease ended while waiting. The caller retries with a new lease.
        """

    def _restore_callback(self) -> Renewed | None:
        """Return a function that rewrites the keys under a new lease after the old one expires.

        None means that the resource is permanently lost with its lease.
        """
        return None

    # --- acquiring and releasing ------------------------------------------------------------------

    async def acquire(self) -> bool:
        """Wait until the resource is acquired, and return True like ``threading.Lock.acquire``.

        If this raises, the resource is not held.

        ``wait=0`` fails only if nothing is available. To find that out, a call always has 2 s for
        its requests, and a request at the deadline has 1 s, so the call can end slightly late. If a
        request went unanswered, the ``TimeoutError`` is also that request's error, such as
        ``NoReplicaReachable``. A cancelled call waits up to 1 s for its cleanup, which then
        continues in the background.

        Raises:
            TimeoutError: The resource was not available, or the cluster did not respond, within
                ``wait`` seconds.
            LeaseLost: The lease is shorter than the cluster's response time.
        """
        if self._is_in_use:
            raise RuntimeError(
                f"this object already holds or awaits {self._description}: create a new one"
            )
        self._is_in_use, self._was_lost_in_restore = True, False
        deadline = (
            math.inf
            if self._wait_timeout_s is None
            else self._client.leases.now() + self._wait_timeout_s
        )
        try:
            await self._acquire_with_retries(
                self._store_with_timeout(self._wait_timeout_s), deadline
            )
            return True
        except BaseException:
            await self.release()  # KeyboardInterrupt can arrive after the resource was acquired
            raise

    def _store_with_timeout(self, wait: float | None) -> EdgeConfigClient:
        """Return a store client whose requests share a deadline, ``wait`` seconds from now."""
        if wait is None:
            return self._store
        return EdgeConfigClient(
            DeadlineClient(self._client, wait, self._description), self._machine
        )

    async def _acquire_with_retries(self, store: EdgeConfigClient, deadline: float) -> None:
        """Acquire the resource. If the lease ends while waiting, retry with a new lease."""
        now = self._client.leases.now
        early_expiries, started_at = 0, now()
        while not await self._try_acquire(store):
            early_expiries = early_expiries + 1 if now() < started_at + 1 else 0
            started_at = now()
            if early_expiries == EARLY_EXPIRIES_MAX:
                raise LeaseLost(
                    f"a lease of {self._ttl_s:g} seconds expires before {self._description}"
                    " can be"
                    " acquired: increase `seconds`"
                )
            if started_at >= deadline:
                raise TimeoutError(f"timed out acquiring {self._description}")

    async def _try_acquire(self, store: EdgeConfigClient) -> bool:
        leases = self._client.leases
        sent_at = leases.now()
        lease = (await store.grant(self._ttl_s)).lease
        handle = leases.keep(self._machine, lease, self._ttl_s, sent_at, self._restore_callback())
        try:
            await self._acquire_with_lease(store, lease)
            if handle.lost and not self._outlives_lease:
                handle.drop()
                return False
            self._lease_handle = handle
            return True
        except (LeaseLost, LeaseEnded) as error:
            handle.drop()
            if isinstance(error, LeaseLostOutcomeUnknown):
                raise
            return False
        except BaseException as error:
            # Leave the wait queue before raising.
            await self._wait_for_cleanup(handle.drop(), error)
            raise

    async def _wait_for_cleanup(self, cleanup: Cleanup, error: BaseException | None) -> None:
        """Wait briefly for the cleanup after ``error``, so that the next call sees its effect."""
        # A coroutine that is being closed cannot await, and a silent cluster cannot clean up.
        if not isinstance(error, GeneratorExit | ResponseTimeout):
            with suppress(PaxosError):  # the client is closed; the caller raises ``error``
                await self._client.wait_for_cleanup(cleanup)

    async def release(self) -> None:
        """Release the resource if it is held. If the cluster is unreachable, the lease expires."""
        handle, self._lease_handle, self._is_in_use = self._lease_handle, None, False
        if handle is not None:
            await self._revoke(handle)

    async def _revoke(self, handle: KeptLease) -> None:
        if handle.lost:
            handle.drop()
            return
        lease = handle.lease
        try:
            await self._store.end(lease)
        except ClusterReplaced:
            # The client reports a restore only once, and another may have held the resource since.
            self._was_lost_in_restore = self._restore_callback() is None
            handle.drop()
        except PaxosError:
            handle.drop()  # keeps trying to revoke the lease in the background
        except BaseException as error:
            await self._wait_for_cleanup(handle.drop(), error)
            raise
        else:
            handle.stop(lease)

    # --- state of the lease -----------------------------------------------------------------------

    @property
    def held(self) -> bool:
        """Whether the resource is held. A lost lease is never regained."""
        return self._lease_handle is not None and not self._lease_handle.lost

    @property
    def seconds_left(self) -> float:
        """Seconds until the lease is lost unless it is renewed, or 0 if it is not held."""
        return 0.0 if self._lease_handle is None else self._lease_handle.seconds_left

    def check(self) -> None:
        """Check that the resource is held.

        Raises:
            LeaseLost: The resource is not held, or its lease may have expired.
        """
        if not self.held:
            raise LeaseLost(f"{self._description} is not held, or its lease has expired")

    @property
    def lease(self) -> int:
        """The ID of the underlying lease. Keys attached to it are deleted when it ends."""
        self.check()
        assert self._lease_handle is not None
        return self._lease_handle.lease

    # --- context manager --------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.acquire()
        assert self._lease_handle is not None
        try:
            self._cancel_scope = self._client.cancelled_with(self._lease_handle)
            self._cancel_scope.__enter__()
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
        """Release the resource.

        Raises:
            LeaseLost: The lease was lost during the block. In trio and asyncio, losing the lease
                also cancels the block.
        """
        assert self._cancel_scope is not None
        held = False
        try:
            exited_cleanly = self._cancel_scope.__exit__(kind, error, traceback) or error is None
            held = self.held
            if held:
                await self._before_release(error)
        finally:
            await self.release()
        if exited_cleanly and (not held or self._was_lost_in_restore):
            raise LeaseLost(f"{self._description} was lost before the block ended") from None
        return False

    async def _before_release(self, _error: BaseException | None) -> None:
        """Run just before the resource is released, provided that it is still held.

        The argument is the exception that ended the ``async with`` block, or None.
        """
        return
