"""A node's lifecycle as its application sees it: running, leading, stopped or failed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Self, TypeVar

import trio

from paxos.storage.base import StorageFailed
from paxos.support.exception_groups import unwrap_groups

R = TypeVar("R")


class Lifecycle:
    """The state behind a node's health check. Any thread may read the attributes without a lock.

    Attributes:
        is_running: False once the node has stopped or failed.
        is_leader: Whether the node is running and believes that it is the leader.
        failure: The error that stopped the node, or None.
        on_failure: Called once with that error, before the node's other tasks are cancelled.
    """

    def __init__(self) -> None:
        self.is_running = True
        self.is_leader = False
        self.failure: BaseException | None = None
        self.on_failure: Callable[[BaseException], None] = lambda _: None
        self._changed = trio.Event()

    def __str__(self) -> str:
        if self.failure is not None:
            return f"failed with {type(self.failure).__name__}"
        return "leader" if self.is_leader else "running" if self.is_running else "closed"

    async def guard(self, task: Callable[..., Awaitable[R]], *args: object, **kwargs: object) -> R:
        """Run one of the node's tasks, and record its exception as the node's failure."""
        try:
            with unwrap_groups():
                return await task(*args, **kwargs)
        except BaseException as error:
            if isinstance(error, StorageFailed) and isinstance(self.failure, StorageFailed):
                # Every task that uses a failed storage raises. The first one stops the node, and a
                # second error would turn that failure into an exception group.
                await trio.sleep_forever()
            if BaseExceptionGroup("", [error]).split((trio.Cancelled, KeyboardInterrupt))[1]:
                self.fail(error)
            raise

    def fail(self, error: BaseException) -> None:
        """Record the error that stops the node. Only the first one is kept."""
        # Waiters are woken by ``stop``. Tasks inside the node's block must be cancelled first, or
        # they would raise the error too, and the block would raise an exception group.
        if self.failure is None:
            self.failure, self.is_running, self.is_leader = error, False, False
            self.on_failure(error)

    def stop(self) -> None:
        """Record that the node has stopped, and wake the tasks that wait for it."""
        self.is_running = self.is_leader = False
        self._changed.set()

    def set_leader(self, is_leader: bool) -> None:
        """Record that the node became, or stopped being, the leader."""
        self.is_leader = is_leader and self.is_running
        self._changed.set()
        self._changed = trio.Event()

    async def wait_for_leadership_change(self, last_seen: bool | None) -> bool | None:
        """Wait until ``is_leader`` differs from ``last_seen``, or the node stops."""
        await trio.lowlevel.checkpoint()
        while self.is_running and self.is_leader is last_seen:
            await self._changed.wait()
        return self.next_leadership_state(last_seen)

    def next_leadership_state(self, last_seen: bool | None) -> bool | None:
        """Return the value after ``last_seen``, or None at the end. Raise the node's failure.

        A node that stops as the leader reports False first, so that the program stops its work.
        """
        if self.is_running or last_seen:
            return self.is_leader
        if self.failure is not None:
            raise self.failure
        return None


class LeadershipIterator:
    """An async iterator over the values of ``is_leader``. It can resume after a cancellation.

    Args:
        wait: Works like ``Lifecycle.wait_for_leadership_change``.
    """

    def __init__(self, wait: Callable[[bool | None], Awaitable[bool | None]]) -> None:
        self._wait = wait
        self._last_seen: bool | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bool:
        is_leader = await self._wait(self._last_seen)
        if is_leader is None:
            raise StopAsyncIteration
        self._last_seen = is_leader
        return is_leader
