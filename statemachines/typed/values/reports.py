"""The short ``repr`` that a state and its containers have in a log record or an error report.

A reporter such as Sentry takes the ``repr`` of each local variable, which would decode the whole
state and send it away. But a command may store or return a ``repr``, and that must stay complete.
Only the caller tells the two apart, so this module looks for a known reporter on the stack.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from functools import partial
from inspect import currentframe
from typing import Any

ITEMS_SHOWN_MAX = 10
"""A report has only the length of a larger container."""

CHARACTERS_SHOWN_MAX = 1000
"""The length at which a report cuts off the text of a container or field."""

# Not whole packages: a decorator such as ``sentry_sdk.trace`` is on the stack of the command too.
_REPORTER_MODULES = (
    "logging",
    "loguru._better_exceptions",
    "rich.traceback",
    "sentry_sdk.serializer",
    "structlog._base",
    "structlog.tracebacks",
)
_CAPTURE_LOCALS = ("traceback", "FrameSummary.__init__")
_MACHINE_MODULE = "statemachines.typed.machine"


class _ShortInReports:
    """A ``__repr__`` that picks one of two methods.

    It is not a function, because that would take a stack frame from a command, and because
    ``pprint`` recognizes a dictionary by the ``__repr__`` of its class.
    """

    def __init__(self, complete: Any, summarize: Callable[[Any], str]) -> None:
        self._complete = complete
        self._summarize = summarize

    def __get__(self, value: Any, cls: type | None = None) -> Any:
        frame = None if value is None else currentframe()
        # A reporter above the machine has only made a request, for example from a log handler.
        while frame and (module := frame.f_globals.get("__name__")) != _MACHINE_MODULE:
            if module in _REPORTER_MODULES or (module, frame.f_code.co_qualname) == _CAPTURE_LOCALS:
                return partial(self._summarize, value)
            frame = frame.f_back
        return self._complete if value is None else self._complete.__get__(value, cls)


def shorten_reports(cls: Any, summarize: Callable[[Any], str]) -> None:
    """Make reports show ``summarize(value)`` for the instances of one of our classes."""
    cls.__repr__ = _ShortInReports(cls.__repr__, summarize)
    cls.__sentry_repr__ = staticmethod(summarize)  # or Sentry would iterate over a container


def short_in_reports[C: type](cls: C) -> C:
    """Decorate a container class, so that reports show only the length of a large instance."""
    complete: Callable[..., str] = cls.__repr__
    shorten_reports(cls, lambda value: summarize_items(value, partial(complete, value)))
    return cls


def summarize_items(items: Sized, describe: Callable[[], str]) -> str:
    """Return the clipped result of ``describe`` for a few items, and otherwise their number."""
    return clip(describe()) if len(items) <= ITEMS_SHOWN_MAX else f"<{len(items)} items>"


def clip(text: str) -> str:
    """Return the start of a long text."""
    return text if len(text) <= CHARACTERS_SHOWN_MAX else f"{text[:CHARACTERS_SHOWN_MAX]}..."
