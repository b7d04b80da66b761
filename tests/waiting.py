"""Polling for a condition: ``wait_until`` in a thread, ``until`` in a coroutine.

Both pause between attempts, because a loop that spins takes a core from the process that it waits
for. Neither takes a timeout, because a limit that a busy machine can reach makes a test flaky::

    row = wait_until(lambda: cluster.status().get(1), "node 1 answers")
    await until(lambda: node.is_leader, lambda: f"a leader; the log:\\n{log.read_text()}")

To assert that something happens within a given time, use ``trio.fail_after`` under a mock clock.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep

import sniffio
import trio

HANG_GUARD_S = 120.0
"""Real seconds after which a wait counts as a hang. No passing test comes near it."""

# The pause doubles: a short wait ends promptly, and a long one costs little CPU.
PAUSE_FIRST_S = 0.001
PAUSE_MAX_S = 0.05

Description = str | Callable[[], object]
"""What is awaited. A callable is called only on failure, so it can collect logs."""


def wait_until[T](condition: Callable[[], T | None], what: Description = "") -> T:
    """Call ``condition`` until it returns a truthy value, and return that value.

    The hang guard cannot interrupt a call, so a condition that blocks needs its own timeout.
    """
    deadline = monotonic() + HANG_GUARD_S
    pauses = _pauses()
    while not (value := condition()):
        if monotonic() >= deadline:
            raise _hang(condition, what)
        sleep(next(pauses))
    if inspect.iscoroutine(value):
        value.close()
        raise TypeError("the condition returned a coroutine, which is always truthy: use until()")
    return value


async def until[T](
    condition: Callable[[], Awaitable[T | None] | T | None], what: Description = ""
) -> T:
    """Call a sync or async ``condition`` until its value is truthy, and return that value.

    It runs under trio, under asyncio, and without an event loop, as a scenario does with a blocking
    client. Under a mock clock that advances, the pauses are virtual time.
    """
    library = _async_library()
    if library is None:
        deadline = monotonic() + HANG_GUARD_S

        async def block(seconds: float) -> None:
            if monotonic() >= deadline:
                raise _hang(condition, what)
            sleep(seconds)  # noqa: ASYNC251 - there is no event loop to block

        return await _poll(condition, block)
    if library == "trio":
        with _trio_hang_guard():
            return await _poll(condition, _trio_pause)
    else:
        try:
            async with asyncio.timeout(HANG_GUARD_S) as guard:
                return await _poll(condition, asyncio.sleep)
        except TimeoutError:
            if not guard.expired():
                raise
    raise _hang(condition, what)


def _async_library() -> str | None:
    try:
        return sniffio.current_async_library()
    except sniffio.AsyncLibraryNotFoundError:
        return None


async def _poll[T](
    condition: Callable[[], Awaitable[T | None] | T | None],
    pause: Callable[[float], Awaitable[None]],
) -> T:
    pauses = _pauses()
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        await pause(next(pauses))


def _pauses() -> Iterator[float]:
    seconds = PAUSE_FIRST_S
    while True:
        yield seconds
        seconds = min(2 * seconds, PAUSE_MAX_S)


async def _trio_pause(seconds: float) -> None:
    clock = trio.lowlevel.current_clock()
    if getattr(clock, "rate", 1) == 0 and getattr(clock, "autojump_threshold", 0) == math.inf:
        await trio.to_thread.run_sync(sleep, seconds)  # trio.sleep never ends on a stopped clock
    else:
        await trio.sleep(seconds)


@contextmanager
def _trio_hang_guard() -> Iterator[None]:
    """Cancel the block after real time: a mock clock would jump to a trio deadline at once."""
    token = trio.lowlevel.current_trio_token()
    with trio.CancelScope() as scope:
        timer = threading.Timer(HANG_GUARD_S, token.run_sync_soon, [scope.cancel])
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()


def _hang(condition: Callable[[], object], what: Description) -> AssertionError:
    description = what() if callable(what) else what
    if not description and (code := getattr(condition, "__code__", None)):
        description = f"the condition at {Path(code.co_filename).name}:{code.co_firstlineno}"
    return AssertionError(f"waited {HANG_GUARD_S:g} s for: {description or condition}")
