"""Standard output and standard error that never raise on a failed write.

An output failure must not affect what a command does. The failure is recorded instead, and the exit
status reports it at the end.
"""

from __future__ import annotations

import codecs
import errno
import io
import os
import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TextIO

from paxos.cli.exits import Exit

CODEC_ERROR_HANDLER = "paxos-as-stored"
"""Name of the codec error handler for characters that UTF-8 cannot encode."""


class NonRaisingOutput(io.FileIO):
    """A standard stream that never raises. After the first failure, it discards all output.

    It must not be wrapped in a ``BufferedWriter``. Ctrl-C can interrupt ``write`` after the bytes
    have been written, and such a buffer would then write them again. The text layer buffers too,
    but forgets its bytes before it writes them.

    Attributes:
        failure: The first write error, or None.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor, "wb", closefd=False)
        self.failure: OSError | None = None

    def write(self, data: Any) -> int:
        """Write all of ``data``. After a failure, report it as written."""
        rest = memoryview(data).cast("B")
        size = len(rest)
        while rest and self.failure is None:
            try:
                written = super().write(rest)
            except OSError as error:
                self.failure = error
            else:
                if written is None:  # another process made the shared descriptor non-blocking
                    select.select([], [self], [])
                else:
                    rest = rest[written:]
        return size


@contextmanager
def standard_streams() -> Iterator[None]:
    """Replace standard output and standard error with non-raising streams for one command.

    If the command succeeds but its output was lost, the exit status becomes ``Exit.OUTPUT_FAILED``.
    If a program that embeds the CLI has already replaced a stream, the streams are left alone.
    """
    if sys.stdout is not sys.__stdout__ or sys.stderr is not sys.__stderr__:
        yield
        return
    original = sys.stdin, sys.stdout, sys.stderr
    _fill_closed_descriptors()
    if sys.stdin is None:
        empty_stdin = io.FileIO(0, closefd=False)
        empty_stdin.name = "<stdin>"  # Python's name for it, which commands check for
        sys.stdin = io.TextIOWrapper(io.BufferedReader(empty_stdin), encoding="utf-8")
    sys.stdout = output = text_stream(NonRaisingOutput(1), original[1])
    sys.stderr = text_stream(NonRaisingOutput(2), original[2])
    try:
        yield
    except SystemExit as exit_error:
        failure = None if exit_error.code else _stdout_error()
        if failure is None:
            raise
        # A closed pipe, as with `| head`, is normal and needs no message.
        if failure.errno != errno.EPIPE:
            message = f"done, but the output cannot be written: {failure.strerror}"
            sys.stderr.write(f"paxos: {message}\n")
        raise SystemExit(Exit.OUTPUT_FAILED) from None
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        if sys.stdout is output:  # a service keeps its own streams until it exits
            sys.stdin, sys.stdout, sys.stderr = original


def stdout_ok() -> bool:
    """Return whether all writes to standard output have succeeded so far.

    A read-only command can stop early once a write has failed.
    """
    return _stdout_error() is None


def _stdout_error() -> OSError | None:
    sys.stdout.flush()
    raw = getattr(sys.stdout, "buffer", None)
    return raw.failure if isinstance(raw, NonRaisingOutput) else None


def text_stream(raw: NonRaisingOutput | io.BufferedWriter, original: TextIO | None) -> TextIO:
    """Wrap ``raw`` in a text stream that can encode any string.

    A terminal keeps the encoding of the original stream, ``original``, and unsupported characters
    are escaped. Files and pipes always get UTF-8, regardless of the locale.
    """
    is_terminal = raw.isatty()
    return io.TextIOWrapper(
        raw,
        encoding=original.encoding if is_terminal and original is not None else "utf-8",
        errors="backslashreplace" if is_terminal else CODEC_ERROR_HANDLER,
        line_buffering=is_terminal,
    )


def _handle_encode_error(
    error: UnicodeEncodeError | UnicodeDecodeError | UnicodeTranslateError,
) -> tuple[str | bytes, int]:
    """Restore the original bytes of non-UTF-8 arguments, and escape any other character."""
    try:
        return codecs.lookup_error("surrogateescape")(error)
    except UnicodeError:
        return codecs.lookup_error("backslashreplace")(error)


codecs.register_error(CODEC_ERROR_HANDLER, _handle_encode_error)


def _fill_closed_descriptors() -> None:
    """Open the null device on any closed standard descriptor.

    Otherwise a data file could get that descriptor and receive printed output. The device is opened
    read-only, so writes still fail.
    """
    for descriptor in (0, 1, 2):
        try:
            os.fstat(descriptor)
        except OSError:
            null_fd = os.open(os.devnull, os.O_RDONLY)  # gets the lowest free descriptor: this one
            os.set_inheritable(null_fd, True)
