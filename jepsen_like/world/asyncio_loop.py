"""An asyncio event loop on trio's clock, which one trio task runs an iteration at a time.

Trio's guest mode would not do: it waits in a thread, and one process could not be killed alone.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import selectors
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor
from functools import partial
from typing import Any, NoReturn

import sniffio
import trio

from jepsen_like.world.threads import Threads, call_in_main
from paxos.support import simulation

SOCKET_ALTERNATIVE = (
    "replace that service with a fake, or run it with world.serve and call it with"
    " httpx.AsyncClient"
)

_UNWIND_ITERATIONS_MAX = 100
"""A task that keeps catching its cancellation is abandoned after this many attempts."""


class _Selector(selectors.SelectSelector):
    """Never waits. It records how long the loop wanted to wait, and ends ``run_forever``."""

    loop: asyncio.AbstractEventLoop | None = None  # None while it registers its own wake-up socket
    timeout_s = 0.0

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        if self.loop is not None:
            simulation.refuse("a real socket or pipe", SOCKET_ALTERNATIVE)
        return super().register(fileobj, events, data)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert self.loop is not None
        self.timeout_s = math.inf if timeout is None else timeout
        self.loop.stop()
        return []


class _Numbered:
    """Hashed by creation order, because ``TaskGroup``, ``wait`` and anyio iterate over sets."""

    def __init__(self, number: int, *arguments: Any, **options: Any) -> None:
        self._number = number
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number


class _Task(_Numbered, asyncio.Task[Any]):
    is_observed = False
    """Whether any code has asked for the outcome. asyncio tells that only to a finalizer."""

    def __await__(self) -> Generator[Any, None, Any]:
        self.is_observed = True
        return super().__await__()

    def result(self) -> Any:
        self.is_observed = True
        return super().result()

    def exception(self) -> BaseException | None:
        self.is_observed = True
        return super().exception()


class _Future(_Numbered, asyncio.Future[Any]):
    pass


class VirtualLoop(asyncio.SelectorEventLoop):
    """The event loop of one simulated process.

    Attributes:
        creators: Each unfinished task, and the task that created it. The references also keep the
            garbage collector from running the ``finally`` blocks of a killed process.
        is_stepping: Whether an iteration is running.
        threads: The worker threads. The process sets them.
    """

    threads: Threads

    def __init__(self) -> None:
        self.creators: dict[asyncio.Task[Any], asyncio.Task[Any] | None] = {}
        self.is_stepping = False
        self._numbers = itertools.count()
        self._executor: Executor | None = None
        self._failures: list[tuple[_Task | None, BaseException]] = []
        self._has_work = trio.Event()
        self._virtual_selector = _Selector()
        super().__init__(self._virtual_selector)
        self._virtual_selector.loop = self
        self.set_debug(False)  # it would refuse calls from the loops of other processes
        self.set_task_factory(self._make_task)
        self.set_exception_handler(self._on_error)

    def time(self) -> float:
        """Return the virtual time."""
        return call_in_main(trio.current_time)

    def call_soon(self, callback: Any, *arguments: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        """Schedule a callback, and wake the task that drives the loop."""
        call_in_main(self._has_work.set)
        return super().call_soon(callback, *arguments, context=context)

    call_soon_threadsafe = call_soon  # type: ignore[assignment]  # the threads take turns

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *arguments: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        """Schedule a timer, and wake the task that drives the loop."""
        call_in_main(self._has_work.set)
        return super().call_at(when, callback, *arguments, context=context)

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future with a reproducible hash."""
        return _Future(next(self._numbers), loop=self)

    def _make_task(self, _loop: object, coroutine: Any, /, **options: Any) -> asyncio.Task[Any]:
        task = _Task(next(self._numbers), coroutine, loop=self, **options)
        self.creators[task] = asyncio.current_task(self)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: _Task) -> None:
        del self.creators[task]
        if not task.cancelled() and (error := asyncio.Task.exception(task)) is not None:
            self._failures.append((task, error))

    def _on_error(self, _loop: object, context: dict[str, Any]) -> None:
        if "handle" in context and "exception" in context:  # a callback has raised it
            self._failures.append((None, context["exception"]))
        else:
            self.default_exception_handler(context)

    def list_unhandled_errors(self) -> list[BaseException]:
        """Return the exceptions of callbacks, and of tasks whose outcome nobody has asked for."""
        return [error for task, error in self._failures if task is None or not task.is_observed]

    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, function: Callable[..., Any], *arguments: Any
    ) -> asyncio.Future[Any]:
        """Call the function in an executor, or else in one of the process's worker threads."""
        pool = executor or self._executor or self.threads
        return asyncio.wrap_future(pool.submit(partial(function, *arguments)), loop=self)

    def set_default_executor(self, executor: Executor) -> None:
        """Use an executor for the calls that name none, such as ``asyncio.to_thread``."""
        self._executor = executor

    def add_signal_handler(self, *_: Any) -> None:  # type: ignore[override]
        """Do nothing, because a simulated process gets no signals."""

    def start(self, coroutine: Coroutine[Any, Any, None], context: Any) -> None:
        """Run a coroutine as a task that no other task has created."""
        self.creators[self.create_task(coroutine, context=context)] = None

    def _step(self) -> None:
        """Run one iteration. ``run_forever`` swaps the running loop and the generator hooks."""
        outer_library, sniffio.thread_local.name = sniffio.thread_local.name, "asyncio"
        self._has_work, self.is_stepping = trio.Event(), True
        try:
            self.run_forever()
        finally:
            sniffio.thread_local.name, self.is_stepping = outer_library, False

    async def drive(self) -> NoReturn:
        """Run the loop until this task is cancelled."""
        await trio.lowlevel.checkpoint()
        while True:
            self._step()
            with trio.move_on_after(self._virtual_selector.timeout_s):
                await self._has_work.wait()
            await trio.lowlevel.checkpoint_if_cancelled()  # a kill may follow the wake-up

    def unwind(self) -> None:
        """Cancel the suspended tasks and close the loop, once the verdict is final."""
        self.set_exception_handler(lambda *_: None)
        for _ in range(_UNWIND_ITERATIONS_MAX):
            if not self.creators:
                break
            for task in list(self.creators):
                task.cancel()
            self._step()
        self.close()
