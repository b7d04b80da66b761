"""Structured logging with structlog.

This project's own programs call ``configure``. When a node is embedded, the library configures
nothing: events use the application's structlog configuration if there is one, and otherwise go to
the standard ``logging`` logger "paxos". If the application has no log handler, Python prints the
errors and warnings to standard error; see ``last_resort``.

The core never logs. A line that cannot be written is dropped and counted, so a logging failure
never stops a node.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator, MutableMapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Literal, TextIO

import structlog

from paxos.logging.escape import escape, escape_multiline
from paxos.logging.flight_recorder import FlightRecorder
from paxos.logging.last_resort import limit_warnings
from paxos.support.url_secrets import hide_url_secrets

LogFormat = Literal["console", "json"]

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING}


def configure(
    log_format: LogFormat = "console", level: str = "info", stream: TextIO | None = None
) -> None:
    """Configure structlog for this process. Call it once, before opening a node.

    Args:
        log_format: "console" for readable text, or "json" for one JSON object per line.
        level: The minimum level: "debug", "info" or "warning".
        stream: The output stream. Defaults to standard error.
    """
    stream = sys.stderr if stream is None else stream
    structlog.configure(
        processors=_build_processors(log_format, colors=stream.isatty()),
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(file=stream),
        cache_logger_on_first_use=False,
    )


def format_log_line(log_format: LogFormat, event: str, *, code: str, **fields: object) -> str:
    """Format a warning as ``configure`` would, for callers that write to the log directly."""
    line: Any = {"event": event, **fields, "code": code}
    for process in _build_processors(log_format, colors=False):
        line = process(None, "warning", line)
    return str(line)


def _build_processors(log_format: LogFormat, *, colors: bool) -> list[Any]:
    return [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
        *(
            [structlog.processors.JSONRenderer(sort_keys=True)]
            if log_format == "json"
            else [_escape_fields, structlog.dev.ConsoleRenderer(colors=colors)]
        ),
    ]


def _escape_fields(_logger: object, _method: str, event: dict[str, Any]) -> dict[str, Any]:
    """Escape string fields, so that remote text cannot control the terminal or forge a line."""
    return {
        name: value
        if not isinstance(value, str)
        else escape_multiline(value)
        if name in _MULTILINE_FIELDS
        else escape(value)
        for name, value in event.items()
    }


_MULTILINE_FIELDS = frozenset({"exception", "stack"})
"""Fields that may span several lines."""


class NodeLog:
    """A logger that does not raise when its output cannot be written.

    Every event above debug level has a ``code``, which ``docs/reference/log-events.md`` lists.
    Users' alerts match the code or the text, so neither changes after a release.

    Args:
        bound_logger: The underlying structlog logger.
        recorder: A flight recorder that also receives all events above debug level.
    """

    def __init__(
        self,
        bound_logger: structlog.typing.FilteringBoundLogger,
        recorder: FlightRecorder | None = None,
    ) -> None:
        self._bound_logger = bound_logger
        self._recorder = recorder
        self._lost_lines = 0

    def debug(self, event: str, **fields: object) -> None:
        """Log a debugging detail."""
        self._log(self._bound_logger.debug, event, _without_secrets(fields))

    def info(self, event: str, *, code: str, **fields: object) -> None:
        """Log a normal event."""
        self._record_and_log(self._bound_logger.info, event, code, fields)

    def warning(self, event: str, *, code: str, **fields: object) -> None:
        """Log an event that an operator should know about."""
        self._record_and_log(self._bound_logger.warning, event, code, fields)

    def error(self, event: str, *, code: str, **fields: object) -> None:
        """Log a problem that an operator should fix."""
        self._record_and_log(self._bound_logger.error, event, code, fields)

    def _record_and_log(
        self, log: Callable[..., object], event: str, code: str, fields: dict[str, object]
    ) -> None:
        fields = _without_secrets(fields)
        if self._recorder is not None:
            self._recorder.record(event, **fields)
        self._log(log, event, {**fields, "code": code})

    def _log(self, log: Callable[..., object], event: str, fields: dict[str, object]) -> None:
        try:
            if self._lost_lines:
                self._bound_logger.warning(
                    "log lines were lost", lines=self._lost_lines, code="log_lines_dropped"
                )
                self._lost_lines = 0
            log(event, **fields)
        except OSError, ValueError:  # full disk, broken pipe, closed file or encoding error
            self._lost_lines += 1


def _without_secrets(fields: dict[str, object]) -> dict[str, object]:
    """Hide the credentials and queries of the URLs in text fields, and in lists of them."""

    def hide(value: object) -> object:
        if isinstance(value, list):
            return list(map(hide, value))
        return hide_url_secrets(value) if isinstance(value, str) else value

    return {name: hide(value) for name, value in fields.items()}


recorder: ContextVar[FlightRecorder | None] = ContextVar("recorder", default=None)
"""The flight recorder for loggers that are created in this context."""


@contextmanager
def recording_to(flight_recorder: FlightRecorder | None) -> Iterator[None]:
    """Set the flight recorder of the loggers that are created in the block."""
    token = recorder.set(flight_recorder)
    try:
        yield
    finally:
        recorder.reset(token)


def logger(**fields: object) -> NodeLog:
    """Return a logger that adds ``fields`` to every event."""
    if structlog.is_configured():
        return NodeLog(structlog.get_logger().bind(**fields), recorder.get())
    # Not at import, because ``dictConfig`` disables every logger that exists when it is called.
    destination = logging.getLogger(_LOGGER_NAME)
    stdlib_logger = structlog.wrap_logger(
        destination,
        processors=[structlog.stdlib.filter_by_level, limit_warnings, _render_text],
        wrapper_class=structlog.stdlib.BoundLogger,
    )
    return NodeLog(stdlib_logger.bind(**fields), recorder.get())


_LOGGER_NAME = "paxos"


def _render_text(_logger: object, _method: str, event: MutableMapping[str, Any]) -> str:
    """Format an event as one line, such as ``leader changed: node=1``, and then any traceback."""
    text = escape(str(event.pop("event")))
    multiline_values = [
        escape_multiline(str(event.pop(name))) for name in sorted(_MULTILINE_FIELDS & event.keys())
    ]
    fields = " ".join(f"{name}={escape(str(each))}" for name, each in event.items())
    return "\n".join([f"{text}: {fields}", *multiline_values])
