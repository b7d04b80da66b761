"""An asyncio cancel scope that works like ``asyncio.timeout``, triggered by a lost lease."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import TracebackType

from statemachines.recipes.protocols import KeptLease


class LeaseCancelScope:
    """Cancels its body when a lease is lost, and suppresses only that cancellation."""

    def __init__(self, lease: KeptLease) -> None:
        self._lease = lease
        self._task: asyncio.Task[object] | None = None  # set while inside the block
        self._initial_cancel_count = 0  # the task's pending cancellation requests on entry
        self._cancelled = False

    def __enter__(self) -> None:
        task = asyncio.current_task()
        assert task is not None  # the asyncio client is only awaited from tasks
        loop = task.get_loop()
        self._task, self._initial_cancel_count = task, task.cancelling()

        def on_lost() -> None:  # runs in the client thread
            with suppress(RuntimeError):  # the loop is closed, so its tasks have ended
                loop.call_soon_threadsafe(self._cancel)

        self._lease.when_lost(on_lost)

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
        has_external_cancel = task.uncancel() > self._initial_cancel_count
        return isinstance(error, asyncio.CancelledError) and not has_external_cancel
