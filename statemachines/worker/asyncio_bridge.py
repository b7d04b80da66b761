"""A worker in an asyncio program: its trio tasks run in a thread, and call back into the loop.

The program's handlers, observer and task log client all run in the asyncio loop. Cancellation
crosses the threads in both directions.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import trio

from statemachines.worker.handlers import to_worker_loop

R = TypeVar("R")


class AsyncioBridge:
    """Connects the running asyncio loop with a trio run in another thread."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        self._context.run(to_worker_loop.set, self._run_in_trio)
        self._trio_token: Future[trio.lowlevel.TrioToken] = Future()

    async def run(self, main: Callable[[], Awaitable[None]]) -> None:
        """Run ``main`` in the trio thread. If cancelled, cancel it and wait for it to end."""
        scope = trio.CancelScope()
        done: Future[None] = Future()

        async def serve() -> None:
            with scope:
                self._trio_token.set_result(trio.lowlevel.current_trio_token())
                await main()

        def thread_main() -> None:
            try:
                done.set_result(trio.run(serve))
            except BaseException as error:  # noqa: BLE001 - re-raised in the asyncio task
                done.set_exception(error)

        threading.Thread(target=thread_main, name="paxos worker", daemon=True).start()
        future = asyncio.wrap_future(done)
        try:
            await asyncio.shield(future)
        except asyncio.CancelledError:
            self.call_soon_in_trio(scope.cancel)
            await asyncio.shield(future)
            raise

    def call_soon_in_trio(self, function: Callable[[], object]) -> None:
        """Schedule ``function`` in the trio thread, unless that has ended. This is thread-safe."""

        def schedule(token: Future[trio.lowlevel.TrioToken]) -> None:
            with suppress(trio.RunFinishedError):
                token.result().run_sync_soon(function)

        self._trio_token.add_done_callback(schedule)

    def call_soon_in_asyncio(self, function: Callable[..., object], *args: object) -> None:
        """Schedule ``function`` in the asyncio loop, with the context of the worker's creator."""
        self._loop.call_soon_threadsafe(function, *args, context=self._context.copy())

    async def run_in_asyncio(
        self, function: Callable[..., Awaitable[R]], *args: Any, **kwargs: Any
    ) -> R:
        """Await an asyncio function from trio. If cancelled, cancel it and wait for it to end."""
        result: Future[R] = Future()
        done, tasks = trio.Event(), list[asyncio.Task[None]]()

        def start() -> None:
            tasks.append(
                self._loop.create_task(_capture_result(partial(function, *args, **kwargs), result))
            )
            tasks[0].add_done_callback(lambda _: self.call_soon_in_trio(done.set))

        self.call_soon_in_asyncio(start)
        try:
            await done.wait()
        except trio.Cancelled:
            self.call_soon_in_asyncio(lambda: tasks[0].cancel())
            with trio.CancelScope(shield=True):
                await done.wait()
            raise
        if not result.done():  # the loop is shutting down, and cancelled the task before it ran
            raise asyncio.CancelledError
        return result.result()

    async def _run_in_trio(self, function: Callable[[], Awaitable[R]]) -> R:
        """Await a trio function from asyncio."""
        result: Future[R] = Future()
        result.set_running_or_notify_cancel()  # so that the waiter cannot cancel it
        scope = trio.CancelScope()

        async def call() -> None:
            with scope:
                await _capture_result(function, result)

        self._trio_token.result().run_sync_soon(trio.lowlevel.spawn_system_task, call)
        try:
            return await asyncio.wrap_future(result)
        except asyncio.CancelledError:
            self.call_soon_in_trio(scope.cancel)
            raise

    def proxy(self, target: Any) -> Any:
        """Return a stand-in for ``target`` whose async methods trio can await."""
        return _Proxy(self, target)


async def _capture_result[R](function: Callable[[], Awaitable[R]], result: Future[R]) -> None:
    """Store the result of ``function``, or its exception. ``SystemExit`` must not stop the loop."""
    try:
        result.set_result(await function())
    except trio.Cancelled:
        result.set_exception(RuntimeError("the worker has stopped"))
        raise
    except BaseException as error:  # noqa: BLE001 - re-raised in the other thread
        result.set_exception(error)


class _Proxy:
    def __init__(self, bridge: AsyncioBridge, target: object) -> None:
        self._bridge = bridge
        self._target = target

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._target, name)
        if inspect.iscoroutinefunction(attribute):
            return partial(self._bridge.run_in_asyncio, attribute)
        return attribute
