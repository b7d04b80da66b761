"""The progress pipe reports a program's latest line and never blocks the program."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from paxos.cli.worker.progress import LINE_BYTES_MAX, REPORT_INTERVAL_S, progress_pipe


@contextmanager
def writer(path: Path) -> Iterator[int]:
    """Open the pipe as a program does; it would wait if nobody read it."""
    descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def reported_lines(path: Path, pieces: list[bytes]) -> list[bytes]:
    """Write each piece, wait for the reporting interval, and return the reported lines."""
    told: list[bytes] = []

    async def tell(line: bytes) -> None:
        await trio.lowlevel.checkpoint()
        told.append(line)

    async def act() -> None:
        async with progress_pipe(path, tell):
            for piece in pieces:
                with writer(path) as descriptor:
                    assert os.write(descriptor, piece) == len(piece)
                await pass_time(2 * REPORT_INTERVAL_S)

    trio.run(act)
    return told


async def pass_time(seconds: float) -> None:
    with trio.move_on_after(seconds):
        await trio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pieces", "told"),
    [
        ([b"10%\n", b"20%\n"], [b"10%", b"20%"]),
        ([b"10%\n20%\n30%\n"], [b"30%"]),
        ([b"ha", b"lf\n"], [b"half"]),
        ([b"half"], []),
        ([b" \n\n"], []),
        ([b"\xff\x00\r\n"], [b"\xff\x00"]),
        ([b"x" * 3000 + b"\n"], [b"x" * LINE_BYTES_MAX]),
        ([b"x" * 3000, b"y" * 3000, b"\n", b"z\n"], [b"x" * LINE_BYTES_MAX, b"z"]),
    ],
)
def test_progress_pipe_reports_the_latest_complete_line(
    tmp_path: Path, pieces: list[bytes], told: list[bytes]
) -> None:
    assert reported_lines(tmp_path / "progress", pieces) == told


def test_rapid_progress_lines_are_coalesced(tmp_path: Path) -> None:
    told: list[bytes] = []
    path = tmp_path / "progress"

    async def tell(line: bytes) -> None:
        told.append(line)
        await trio.lowlevel.checkpoint()

    async def act() -> None:
        async with progress_pipe(path, tell):
            with writer(path) as descriptor:
                for number in range(1000):
                    os.write(descriptor, b"%d\n" % number)
                    await trio.testing.wait_all_tasks_blocked()
            await pass_time(2 * REPORT_INTERVAL_S)

    trio.run(act)
    assert told[-1] == b"999"
    assert len(told) < 100
