"""Logging: what a node says about itself, as events with fields, through structlog.

Owns the set-up of structlog for our own processes. Inside somebody else's program nothing is set
up: events go where it has configured structlog to send them, or else to the logger "paxos" of
``logging``, which is silent until the program has configured that.
The core never logs; a log line never carries a command or a value. A line that cannot be written is
lost and counted: a node never ends because of its log.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, MutableMapping
from contextvars import ContextVar
from typing import Any, Literal, TextIO

import structlog

from paxos.logging.escape import escape, escape_block
from paxos.logging.flight_recorder import FlightRecorder

LogFormat = Literal["console", "json"]

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING}


def configure(
    log_format: LogFormat = "console", level: str = "info", stream: TextIO | None = None
) -> None:
    """Set structlog up for this process, once, before any node is opened.

    Args:
        log_format: "console" for people, "json" for machines: one object per line.
        level: The lowest level that is printed: "debug", "info" or "warning".
        stream: Where to; standard error if None.
    """
    stream = sys.stderr if stream is None else stream
    structlog.configure(
        processors=_processors(log_format, colours=stream.isatty()),
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(file=stream),
        cache_logger_on_first_use=False,
    )


def log_line(log_format: LogFormat, event: str, **fields: object) -> str:
    """Return a warning as ``configure`` would print it: for who writes to the log by himself."""
    line: Any = {"event": event, **fields}
    for process in _processors(log_format, colours=False):
        line = process(None, "warning", line)
    return str(line)


def _processors(log_format: LogFormat, *, colours: bool) -> list[Any]:
    return [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
        *(
            [structlog.processors.JSONRenderer(sort_keys=True)]
            if log_format == "json"
            else [_make_visible, structlog.dev.ConsoleRenderer(colors=colours)]
        ),
    ]


def _make_visible(_logger: object, _method: str, event: dict[str, Any]) -> dict[str, Any]:
    """Keep what peers and strangers said from acting on a terminal, or looking like a line."""
    return {
        name: value
        if not isinstance(value, str)
        else escape_block(value)
        if name in _BLOCKS
        else escape(value)
        for name, value in event.items()
    }


_BLOCKS = frozenset({"exception", "stack"})
"""Fields of several lines."""


class NodeLog:
    """A logger that nothing gets past which happens where the lines go.

    Args:
        bound: What takes the events; the program's own, where it has configured structlog.
        recorder: Takes them as well, but for those that only matter when something is looked for.
    """

    def __init__(
        self,
        bound: structlog.typing.FilteringBoundLogger,
        recorder: FlightRecorder | None = None,
    ) -> None:
        self._bound = bound
        self._recorder = recorder
        self._lost = 0

    def debug(self, event: str, **fields: object) -> None:
        """Log what only matters when something is looked for."""
        self._log(self._bound.debug, event, fields)

    def info(self, event: str, **fields: object) -> None:
        """Log what is well."""
        self._record(event, fields)
        self._log(self._bound.info, event, fields)

    def warning(self, event: str, **fields: object) -> None:
        """Log what somebody should know."""
        self._record(event, fields)
        self._log(self._bound.warning, event, fields)

    def error(self, event: str, **fields: object) -> None:
        """Log what somebody should mend."""
        self._record(event, fields)
        self._log(self._bound.error, event, fields)

    def _record(self, event: str, fields: dict[str, object]) -> None:
        if self._recorder is not None:
            self._recorder.note(event, **fields)

    def _log(self, log: Callable[..., object], event: str, fields: dict[str, object]) -> None:
        try:
            if self._lost:
                self._bound.warning("log lines were lost", lines=self._lost)
                self._lost = 0
            log(event, **fields)
        except (OSError, ValueError):  # a full disk, a closed pipe; a closed file, an encoding
            self._lost += 1


recorder: ContextVar[FlightRecorder | None] = ContextVar("recorder", default=None)
"""What the loggers that are made in this context write events down with."""


def logger(**fields: object) -> NodeLog:
    """Return a logger that adds ``fields`` to every event."""
    if structlog.is_configured():
        return NodeLog(structlog.get_logger().bind(**fields), recorder.get())
    to_logging = structlog.wrap_logger(
        _LOGGING,
        processors=[structlog.stdlib.filter_by_level, _as_line],
        wrapper_class=structlog.stdlib.BoundLogger,
    )
    return NodeLog(to_logging.bind(**fields), recorder.get())


_LOGGING = logging.getLogger("paxos")
_LOGGING.addHandler(logging.NullHandler())  # or warnings would be printed where nothing is set up


def _as_line(_logger: object, _method: str, event: MutableMapping[str, Any]) -> str:
    """Return an event as a line of text: ``leader changed: node=1 leader=2``."""
    text = escape(str(event.pop("event")))
    return f"{text}: " + " ".join(f"{name}={escape(str(each))}" for name, each in event.items())
