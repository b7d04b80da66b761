"""The exceptions that never reach the server, because a framework or a middleware catches them.

Most frameworks turn an exception into the status 500, which a test must allow under faults. Some
log it, and some do not, so both the log and the exceptions of each request are observed.
"""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from types import CodeType
from unittest import mock

from jepsen_like.harness.apps.errors import RESPONSE_ERRORS
from jepsen_like.world import threads
from jepsen_like.world.simulation import Simulation
from paxos.support import simulation as seams

_TOOL_IDS = (4, 3, 5, 2)
"""The IDs of ``sys.monitoring`` in order of preference. Debuggers and coverage.py have the rest."""


@dataclass
class RequestErrors:
    """The latest exceptions of one HTTP request.

    Attributes:
        raised: The latest that has passed through the user's code, even if it was caught.
        logged: The latest that was logged as an error.
    """

    raised: BaseException | None = None
    logged: BaseException | None = None

    def find_bug(self, status: int) -> BaseException | None:
        """Return the exception behind a status, unless a fault or the application explains it."""
        suspects = [self.logged] * (status >= 500) + [self.raised] * (status == 500)
        errors = (_unwrap(each) for each in suspects if each is not None)
        return next((each for each in errors if _is_bug(each, status)), None)


_request: ContextVar[RequestErrors | None] = ContextVar("request", default=None)


def begin_request() -> RequestErrors:
    """Collect the exceptions of the calling task, and of the tasks and threads that it starts."""
    _request.set(errors := RequestErrors())
    return errors


def _read_status(error: BaseException) -> int:
    """Return the HTTP error status that an exception carries, or 0."""
    statuses = (getattr(error, name, None) for name in ("status_code", "code"))
    return next((each for each in statuses if isinstance(each, int) and 400 <= each < 600), 0)


def _unwrap(error: BaseException) -> BaseException:
    """Return what ``except Exception: raise HTTPException(500)`` has caught, or else ``error``."""
    caught = error.__cause__ if error.__suppress_context__ else error.__context__
    return caught if caught is not None and _read_status(error) == 500 else error


def _is_bug(error: BaseException, status: int = 0) -> bool:
    """Return whether an exception is a bug, given the status of its response, if there is one."""
    if isinstance(error, BaseExceptionGroup):
        return any(_is_bug(each, status) for each in error.exceptions)
    # Frameworks have exceptions that ask for a status, such as ``HTTPException(503)``. Those of API
    # clients look the same, but another service's 402 does not explain a status from 500 on.
    if _read_status(error) >= (500 if status >= 500 else 400):
        return False
    is_explained = any(isinstance(each, RESPONSE_ERRORS) for each in (error, error.__cause__))
    return isinstance(error, Exception) and not is_explained


@contextmanager
def observe(simulation: Simulation, is_own: Callable[[str], bool]) -> Iterator[None]:
    """Fill in ``RequestErrors``, and fail the run if a library logs an exception of the user's."""
    real_handle = logging.Logger.handle

    def on_raise(code: CodeType, _: int, error: BaseException) -> None:
        if (errors := _request.get()) is None or not isinstance(error, Exception):
            return
        if not isinstance(error, StopIteration | StopAsyncIteration) and is_own(code.co_filename):
            errors.raised = error

    def handle(logger: logging.Logger, record: logging.LogRecord) -> None:
        real_handle(logger, record)
        error = record.exc_info[1] if record.exc_info else None
        if error is None or record.levelno < logging.ERROR:
            return
        if seams.current() is None or simulation.current.is_dead:
            return
        if (errors := _request.get()) is not None:
            errors.logged = error
        # The user logs what the user has handled, a worker retries a task that has raised, and
        # Django logs an attack as an error with the status 400.
        is_handled = (
            is_own(record.pathname)
            or record.name.partition(".")[0] == "paxos"
            or vars(record).get("status_code") in range(500)
        )
        files = (frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__))
        if not is_handled and _is_bug(error) and any(map(is_own, files)):
            threads.call_in_main(partial(simulation.fail, error))

    with _monitor_raises(on_raise), mock.patch.object(logging.Logger, "handle", handle):
        yield


@contextmanager
def _monitor_raises(callback: Callable[[CodeType, int, BaseException], None]) -> Iterator[None]:
    monitoring = sys.monitoring
    tool = next((each for each in _TOOL_IDS if monitoring.get_tool(each) is None), _TOOL_IDS[0])
    monitoring.use_tool_id(tool, "app_test")
    try:
        monitoring.register_callback(tool, monitoring.events.RAISE, callback)
        monitoring.set_events(tool, monitoring.events.RAISE)
        yield
    finally:
        monitoring.free_tool_id(tool)  # it also removes the callback and the events
