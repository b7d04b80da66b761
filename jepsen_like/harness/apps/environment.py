"""The standard library as an application sees it in a simulation.

Clocks and randomness follow the seed, and what a seed cannot reproduce is refused. Only public
names are replaced, and each replacement does the real thing outside a simulated process: a library
that is imported during a run may keep a reference to it.
"""

from __future__ import annotations

import asyncio
import importlib.util
import inspect
import logging
import os
import random
import socket
import subprocess
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, redirect_stdout
from contextvars import copy_context
from functools import cache, partial, wraps
from io import TextIOBase
from typing import Any, Protocol
from unittest import mock
from weakref import WeakKeyDictionary

import time_machine
import trio

from jepsen_like.harness.apps import bound_clocks, frames
from jepsen_like.harness.apps.pools import Pool
from jepsen_like.harness.apps.timeline import Timeline
from jepsen_like.world import threads
from jepsen_like.world.asyncio_loop import SOCKET_ALTERNATIVE
from jepsen_like.world.process import Process
from jepsen_like.world.simulation import EPOCH_S
from jepsen_like.world.timers import Signal
from paxos.logging import setup as log_setup
from paxos.support import simulation as seams
from paxos.support.event_loops import sleep

_THREAD = ("a thread", "start an async task, or call the function with asyncio.to_thread")
_SOCKET = ("a real socket", SOCKET_ALTERNATIVE)
_SUBPROCESS = ("a subprocess", "replace it with a fake")
_WAIT = ("a blocking wait", "await an asyncio or trio primitive")
_NESTED_LOOP = ("a blocking call of async code", "make the caller async, and await that code")

_REFUSED: dict[tuple[Any, str], tuple[str, str]] = {
    (threading.Thread, "start"): _THREAD,
    (time, "sleep"): ("time.sleep", "make the function async, and await its library's sleep"),
    **{(socket.socket, name): _SOCKET for name in ("bind", "connect", "connect_ex", "sendto")},
    **{(socket, name): _SOCKET for name in ("getaddrinfo", "gethostbyname")},
    (subprocess.Popen, "__init__"): _SUBPROCESS,
    **{(os, name): _SUBPROCESS for name in ("fork", "system")},
    (asyncio, "run"): _NESTED_LOOP,
    (trio, "run"): _NESTED_LOOP,
    **{(trio.from_thread, name): _NESTED_LOOP for name in ("run", "run_sync")},
}


class _Run(Protocol):
    """What the replacements need from the run."""

    seed: int
    now: float
    timeline: Timeline

    @property
    def current(self) -> Process:
        """The process whose code is running."""

    @property
    def entropy(self) -> random.Random:
        """The randomness of the running process's own code."""

    def is_own_file(self, path: str) -> bool:
        """Return whether a source file is the user's."""


_runs: list[_Run] = []
"""The run in progress, if any."""

_pool_arguments: WeakKeyDictionary[Executor, dict[str, Any]] = WeakKeyDictionary()
"""Executors have no public attributes for them. One of a shared module outlasts its run."""


def _replace(stack: ExitStack, owner: Any, name: str, simulated: Callable[..., Any]) -> None:
    real = getattr(owner, name)

    @wraps(real)
    def dispatch(*arguments: Any, **options: Any) -> Any:
        function = simulated if _runs and seams.current() is not None else real
        return function(*arguments, **options)

    stack.enter_context(mock.patch.object(owner, name, dispatch))


def _refuse(
    reason: tuple[str, str], real: Callable[..., Any], /, *arguments: Any, **options: Any
) -> Any:
    """Refuse a call, unless a library makes it while it is imported, which happens only once."""
    for frame in frames.list_running_frames():
        if _runs[-1].is_own_file(frame.f_code.co_filename):
            break
        if frame.f_code.co_name == "<module>":
            return real(*arguments, **options)
    return seams.refuse(*reason)


def _read_ns() -> int:
    return round(_runs[-1].now * 1e9)


async def _call_in_thread(function: Callable[..., Any], *arguments: Any, **_: object) -> Any:
    """Like the ``to_thread.run_sync`` of trio and anyio, which copy the caller's context."""
    await sleep(0)
    future = _runs[-1].current.threads.submit(partial(copy_context().run, function, *arguments))
    done = Signal()
    future.add_done_callback(lambda _: done.set())
    await done.wait()
    return future.result()


def _replace_pools(stack: ExitStack) -> None:
    """Run the jobs of thread pools and process pools in worker threads."""

    @cache
    def find_pool(process: Process, executor: Executor) -> Pool:
        return Pool(process, _pool_arguments.get(executor, {}))

    def create(
        real: Callable[..., None], executor: Executor, /, *args: Any, **options: Any
    ) -> None:
        real(executor, *args, **options)
        _pool_arguments[executor] = inspect.signature(real).bind(None, *args, **options).arguments

    def forward(name: str, executor: Executor, /, *args: Any, **options: Any) -> Any:
        return getattr(find_pool(_runs[-1].current, executor), name)(*args, **options)

    for kind in (ThreadPoolExecutor, ProcessPoolExecutor):
        _replace(stack, kind, "__init__", partial(create, kind.__init__))
        for name in ("submit", "shutdown"):
            _replace(stack, kind, name, partial(forward, name))


def _replace_waits(stack: ExitStack) -> None:
    """Let worker threads wait for the event loop."""
    real_wait, real_notify = threading.Condition.wait, threading.Condition.notify

    def wait(condition: threading.Condition, timeout: float | None = None) -> Any:
        # Callers measure a timeout with a real clock, which they have kept since their import.
        if timeout is not None or not threads.in_worker():
            return _refuse(_WAIT, real_wait, condition, timeout)
        threads.wait(condition)
        return True

    def notify(condition: threading.Condition, n: int | None = 1) -> None:
        real_notify(condition, sys.maxsize if n is None else n)
        threads.notify(condition, n)

    _replace(stack, threading.Condition, "wait", wait)
    _replace(stack, threading.Condition, "notify", notify)
    _replace(stack, threading.Condition, "notify_all", lambda each: notify(each, None))


@contextmanager
def simulated_environment(
    run: _Run, clock_references: list[bound_clocks.Reference], *, shows_output: bool
) -> Iterator[Callable[[], None]]:
    """Replace the standard library's clocks, randomness and output. Call this inside ``trio.run``.

    Args:
        run: The run.
        clock_references: Where libraries have kept real clocks.
        shows_output: Whether ``print`` also reaches the terminal, as a debugger needs.

    Yields:
        A function to call whenever the virtual time has advanced.
    """
    with ExitStack() as stack:
        _runs.append(run)
        stack.callback(_runs.pop)
        for (owner, name), reason in _REFUSED.items():
            _replace(stack, owner, name, partial(_refuse, reason, getattr(owner, name)))
        _replace_randomness(stack, run.seed)
        _replace_pools(stack)
        _replace_waits(stack)
        _replace_libraries(stack)
        for name in bound_clocks.CLOCK_NAMES:
            _replace(stack, time, name, _read_ns if name.endswith("_ns") else lambda: _runs[-1].now)
        bound_clocks.rebind(stack, clock_references)
        _capture_output(stack, run.timeline.add_output, shows_output)
        traveler = stack.enter_context(time_machine.travel(EPOCH_S, tick=False))
        yield lambda: traveler.move_to(EPOCH_S + run.now)


def _replace_randomness(stack: ExitStack, seed: int) -> None:
    stack.callback(random.setstate, random.getstate())
    random.seed(seed)
    real_seed = random.Random.seed

    def seed_generator(generator: random.Random, a: Any = None, version: int = 2) -> None:
        real_seed(generator, _runs[-1].entropy.getrandbits(128) if a is None else a, version)

    _replace(stack, random.Random, "seed", seed_generator)
    _replace(stack, uuid, "getnode", lambda: 1)  # it would run a program to find a MAC address
    _replace(stack, os, "urandom", lambda count: _runs[-1].entropy.randbytes(count))
    _replace(stack, random.SystemRandom, "random", lambda _: _runs[-1].entropy.random())
    _replace(stack, random.SystemRandom, "randbytes", lambda _, n: _runs[-1].entropy.randbytes(n))
    _replace(
        stack, random.SystemRandom, "getrandbits", lambda _, k: _runs[-1].entropy.getrandbits(k)
    )


def _replace_libraries(stack: ExitStack) -> None:
    _replace(stack, trio.to_thread, "run_sync", _call_in_thread)
    if importlib.util.find_spec("anyio"):  # it runs the ``def`` routes of Starlette and FastAPI
        import anyio.from_thread
        import anyio.to_thread

        _replace(stack, anyio.to_thread, "run_sync", _call_in_thread)
        for name in ("run", "run_sync"):
            real = getattr(anyio.from_thread, name)
            _replace(stack, anyio.from_thread, name, partial(_refuse, _NESTED_LOOP, real))
    if importlib.util.find_spec("prometheus_client"):
        import prometheus_client

        # Its one registry would refuse the metrics of a module's second copy as duplicates.
        _replace(stack, prometheus_client.REGISTRY, "register", lambda _: None)


def _capture_output(stack: ExitStack, record: Callable[[str], None], shows_output: bool) -> None:
    """Send output and logs to the timeline. Those of hundreds of runs would bury the report."""
    output: Any = _TimelineOutput(record, sys.stdout if shows_output else None)
    stack.enter_context(redirect_stdout(output))
    root = logging.getLogger()
    stack.enter_context(mock.patch.object(root, "handlers", [_TimelineHandler(record)]))
    stack.callback(root.setLevel, root.level)
    # Each copy of a module would add its handlers again, for good.
    real_add = logging.Logger.addHandler

    def add_handler(logger: logging.Logger, handler: logging.Handler) -> None:
        if isinstance(handler, logging.NullHandler):  # a library's, which must outlast the run
            real_add(logger, handler)
        elif type(handler) is not logging.StreamHandler:
            real_add(logger, handler)
            stack.callback(logger.removeHandler, handler)

    _replace(stack, logging.Logger, "addHandler", add_handler)


class _TimelineOutput(TextIOBase):
    def __init__(self, record: Callable[[str], None], terminal: Any) -> None:
        self._record, self._terminal = record, terminal
        self._partial_line = ""

    def write(self, text: str, /) -> int:
        if self._terminal is not None:
            self._terminal.write(text)
        stack = traceback.walk_stack(inspect.currentframe())
        if any(frame.f_globals.get("__name__") == log_setup.__name__ for frame, _ in stack):
            return len(text)  # a node's log, which follows the application's structlog settings
        *lines, self._partial_line = (self._partial_line + text).split("\n")
        for line in filter(None, lines):
            self._record(f"prints: {line}")
        return len(text)

    def flush(self) -> None:
        if self._terminal is not None:
            self._terminal.flush()


class _TimelineHandler(logging.Handler):
    def __init__(self, record: Callable[[str], None]) -> None:
        super().__init__()
        self._record = record

    def emit(self, record: logging.LogRecord) -> None:
        # The timeline already has the faults that nodes report, and the requests that httpx does.
        if record.name in ("paxos", "httpx", "httpx2") and record.levelno < logging.ERROR:
            return
        error = record.exc_info[1] if record.exc_info else None
        text = record.getMessage() + ("" if error is None else f": {error!r}")
        self._record(f"logs: {text}")
