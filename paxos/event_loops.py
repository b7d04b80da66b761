"""Adapters that let the same code run in trio and in asyncio.

Network code needs trio. In an asyncio program it runs in a trio event loop in a worker thread.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import wraps
from typing import Any, ParamSpec, TypeVar

import trio

P = ParamSpec("P")
R = TypeVar("R")


def in_trio() -> bool:
    """Return whether the caller runs in a trio task."""
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        return False
    return True


def asyncio_compatible(function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
    """Let asyncio tasks await and cancel a trio function too."""

    @wraps(function)
    async def call(*args: P.args, **kwargs: P.kwargs) -> R:
        if in_trio():
            return await function(*args, **kwargs)
        return await _run_in_trio_thread(lambda: function(*args, **kwargs))

    return call


async def _run_in_trio_thread(function: Callable[[], Awaitable[R]]) -> R:
    import asyncio  # lazy: trio programs do not need it

    scope = trio.CancelScope()
    started: Future[trio.lowlevel.TrioToken] = Future()

    async def run() -> Any:
        started.set_result(trio.lowlevel.current_trio_token())
        with scope:
            return await function()

    def cancel(_: object) -> None:
        with suppress(trio.RunFinishedError):
            started.result().run_sync_soon(scope.cancel)

    try:
        result: R = await asyncio.to_thread(trio.run, run)
    except asyncio.CancelledError:
        started.add_done_callback(cancel)
        raise
    return result


async def sleep(seconds: float) -> None:
    """Sleep in the caller's event loop."""
    if in_trio():
        await trio.sleep(seconds)
    else:
        import asyncio

        await asyncio.sleep(seconds)


async def run_all(
    functions: Iterable[Callable[[], Coroutine[Any, Any, None]]], timeout_s: float
) -> None:
    """Run functions concurrently in the caller's event loop. Cancel those that take too long."""
    if in_trio():
        with trio.move_on_after(timeout_s):
            async with trio.open_nursery() as nursery:
                for function in functions:
                    nursery.start_soon(function)
    else:
        import asyncio

        with suppress(TimeoutError):  # a function's own error is wrapped in an exception group
            async with asyncio.timeout(timeout_s), asyncio.TaskGroup() as group:
                for function in functions:
                    group.create_task(function())
