"""Progress reporting from a task's program through a named pipe.

Reports are rate-limited, and only the latest line is sent, so a verbose program adds little load to
the cluster.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

REPORT_INTERVAL_S: Final = 0.2
"""Minimum interval between progress reports."""

LINE_BYTES_MAX: Final = 1024
"""Lines are truncated to this length, the task log's limit."""

_CHUNK_BYTES = 4096


@asynccontextmanager
async def progress_pipe(
    path: Path, report: Callable[[bytes], Awaitable[object]]
) -> AsyncIterator[None]:
    """Create a named pipe, and report the latest line written to it until the context exits.

    Args:
        path: Where to create the pipe.
        report: Called with one line at a time, without the newline.
    """
    os.mkfifo(path, 0o600)
    # With O_RDWR, a writer never blocks on open, and this reader sees no EOF when a writer closes.
    async with trio.lowlevel.FdStream(os.open(path, os.O_RDWR | os.O_NONBLOCK)) as pipe:
        latest = _LatestLine()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_read_lines, pipe, latest)
            nursery.start_soon(_report_lines, latest, report)
            yield
            nursery.cancel_scope.cancel()


class _LatestLine:
    """The most recent line that has not been reported yet."""

    def __init__(self) -> None:
        self._line = b""
        self._line_ready = trio.Event()

    def put(self, line: bytes) -> None:
        self._line = line
        self._line_ready.set()

    async def take(self) -> bytes:
        await self._line_ready.wait()
        self._line_ready = trio.Event()
        return self._line


async def _read_lines(pipe: trio.lowlevel.FdStream, latest: _LatestLine) -> None:
    rest = b""
    while True:
        *lines, rest = (rest + await pipe.receive_some(_CHUNK_BYTES)).split(b"\n")
        rest = rest[:LINE_BYTES_MAX]
        messages = [line.strip() for line in lines if line.strip()]
        if messages:
            latest.put(messages[-1][:LINE_BYTES_MAX])


async def _report_lines(latest: _LatestLine, report: Callable[[bytes], Awaitable[object]]) -> None:
    while True:
        await report(await latest.take())
        await trio.sleep(REPORT_INTERVAL_S)
