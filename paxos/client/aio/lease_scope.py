"""A block of an asyncio task that is cancelled when a lease is lost, like ``asyncio.timeout``."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType

from statemachines.recipes.protocols import KeptLease


class CancelledBody:
    """Cancels the task that entered it, until it is left; swallows that cancellation alone."""

    def __init__(self, lease: KeptLease) -> None:
        self._lease = lease
        self._task: asyncio.Task[object] | None = None  # while it is in the block
        self._cancelling = 0  # requests to cancel the task that others made before
        self._cancelled = False

    def __enter__(self) -> None:
        task = asyncio.current_task()
        assert task is not None  # an asyncio client is awaited in tasks alone
        loop = task.get_loop()
        self._task, self._cancelling = task, task.cancelling()

        def tell() -> None:  # in the client's thread
            with suppress(RuntimeError):  # the loop is closed: its tasks are over
                loop.call_soon_threadsafe(self._cancel)

        self._lease.when_lost(tell)

    def _cancel(self) -> None:
        if self._task is not None:
            self._cancelled = True
            self._task.cancel()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        task, self._task = self._task, None
        if task is None or not self._cancelled:
            return False
        by_others = task.uncancel() > self._cancelling
        return isinstance(error, asyncio.CancelledError) and not by_others
