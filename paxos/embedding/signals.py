"""Ending a node's wait for its peers when the process is asked to stop.

A server such as uvicorn handles SIGINT and SIGTERM by setting a flag, which it checks only after
startup. So while a node is being opened, the application's handlers are wrapped. They still run.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType
from typing import Any

from paxos.errors import RequestRefused

GRACE_S = 1.0
"""How long the application has after a signal to cancel the opening in its own way."""

_watchers: dict[object, list[tuple[str, float]]] = {}
"""The signals that have arrived, and when, for each node that is being opened."""

_handlers: dict[signal.Signals, tuple[Any, Any]] = {}
"""The application's handler of each signal, and its wrapper."""


class StopRequested(RequestRefused):
    """The process was asked to stop while the node was being opened."""


@contextmanager
def watch_stop_signals() -> Iterator[Callable[[str], None]]:
    """Yield a function that raises ``RequestRefused`` once a stop signal has arrived.

    Any thread may call it, with the reason to wait. Only a context in the main thread sees signals.
    """
    received: list[tuple[str, float]] = []

    def check(reason: str) -> None:
        if received and time.monotonic() >= received[0][1] + GRACE_S:
            raise StopRequested(f"{received[0][0]} arrived while the node was waiting: {reason}")

    if threading.current_thread() is not threading.main_thread():
        yield check
        return
    for number in () if _watchers else (signal.SIGINT, signal.SIGTERM):
        if callable(original := signal.getsignal(number)):
            _handlers[number] = (original, partial(_handle, original))
            signal.signal(number, _handlers[number][1])
    _watchers[check] = received
    try:
        yield check
    finally:
        del _watchers[check]
        while _handlers and not _watchers:
            number, (original, wrapper) = _handlers.popitem()
            if signal.getsignal(number) is wrapper:
                signal.signal(number, original)


def _handle(original: Callable[..., Any], number: int, frame: FrameType | None) -> None:
    for received in _watchers.values():
        received.append((signal.Signals(number).name, time.monotonic()))
    original(number, frame)
