"""Non-blocking standard output and standard error for long-running processes.

A full disk, a closed pipe, a stalled reader or a paused terminal must not crash or block a replica,
because several replicas often log to the same destination. Lines are buffered and written by a
background thread, and dropped if necessary. When writing succeeds again, a notice reports how many
lines were lost.
"""

from __future__ import annotations

import atexit
import io
import os
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from paxos.cli.standard_streams import NonRaisingOutput, text_stream

BUFFER_BYTES_MAX: Final = 1024 * 1024
"""Size of the buffer for lines that a slow reader has not consumed yet."""

RETRY_INTERVAL_S: Final = 10.0
"""Interval for retrying the lost-lines notice when there is no new output."""

FLUSH_TIMEOUT_S: Final = 1.0
"""How long to wait at exit for buffered lines to be written."""

DroppedLinesFormatter = Callable[[int, str], str]
"""Formats the notice for lost lines, given their number and the reason."""


def use_nonblocking_streams(
    format_stdout_notice: DroppedLinesFormatter, format_stderr_notice: DroppedLinesFormatter
) -> None:
    """Make standard output and standard error non-blocking for the rest of the process.

    Args:
        format_stdout_notice: Formats the lost-lines notice for standard output.
        format_stderr_notice: Formats the lost-lines notice for standard error.
    """
    if not isinstance(getattr(sys.stdout, "buffer", None), NonRaisingOutput):
        return  # a program that embeds the CLI has replaced the streams
    sys.stdout = text_stream(
        io.BufferedWriter(NonBlockingOutput(1, format_stdout_notice)), sys.stdout
    )
    sys.stderr = text_stream(
        io.BufferedWriter(NonBlockingOutput(2, format_stderr_notice)), sys.stderr
    )


class NonBlockingOutput(io.RawIOBase):
    """A standard stream that buffers lines and writes them from a background thread.

    Args:
        descriptor: The file descriptor.
        format_notice: Formats the lost-lines notice.
    """

    def __init__(self, descriptor: int, format_notice: DroppedLinesFormatter) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._format_notice = format_notice
        self._condition = threading.Condition()  # guards the attributes down to the blank line
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._partial_line = b""  # an incomplete line
        self._is_writing = False
        self._dropped_count = 0
        self._drop_reason = ""

        self._is_mid_line = False  # whether the last write ended mid-line; writer thread only
        threading.Thread(target=self._write_lines, name="standard stream", daemon=True).start()
        atexit.register(self.finish)

    def fileno(self) -> int:
        """Return the file descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Return whether the stream is a terminal."""
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: Any) -> int:
        """Buffer all of ``data``. If the buffer is full, drop the oldest lines."""
        chunk = bytes(data)
        with self._condition:
            *lines, self._partial_line = (self._partial_line + chunk).split(b"\n")
            for line in lines:
                self._queue.append(line + b"\n")
                self._queued_bytes += len(line) + 1
            while self._queued_bytes > BUFFER_BYTES_MAX:
                self._pop_line()
                self._record_drop("the reader is not keeping up")
            self._condition.notify_all()
        return len(chunk)

    def finish(self) -> None:
        """Wait up to ``FLUSH_TIMEOUT_S`` for all buffered lines to be written or dropped."""
        with self._condition:
            self._condition.wait_for(
                lambda: not self._queue and not self._is_writing, FLUSH_TIMEOUT_S
            )

    def _pop_line(self) -> bytes:
        line = self._queue.popleft()
        self._queued_bytes -= len(line)
        return line

    def _record_drop(self, reason: str) -> None:
        self._dropped_count += 1
        self._drop_reason = reason

    def _write_lines(self) -> None:
        while True:
            with self._condition:
                self._is_writing = False
                self._condition.notify_all()
                self._condition.wait_for(
                    lambda: self._queue, RETRY_INTERVAL_S if self._dropped_count else None
                )
                dropped, reason = self._dropped_count, self._drop_reason
                line = self._pop_line() if self._queue else b""
                self._is_writing = True
            failure = (
                self._write_line(self._format_notice(dropped, reason).encode() + b"\n")
                if dropped
                else ""
            )
            if not failure:
                failure = self._write_line(line)
                with self._condition:
                    self._dropped_count -= dropped
            if failure and line:
                with self._condition:
                    self._record_drop(failure)

    def _write_line(self, line: bytes) -> str:
        """Write a line, blocking if needed. Return the error text, or "" on success."""
        # Terminate any partial line left by a failed write.
        rest = b"\n" + line if self._is_mid_line and line else line
        while rest:
            try:
                written = os.write(self._descriptor, rest)
            except BlockingIOError:
                select.select([], [self._descriptor], [])
            except OSError as error:
                return error.strerror or type(error).__name__
            else:
                self._is_mid_line = rest[written - 1 : written] != b"\n"
                rest = rest[written:]
        return ""
