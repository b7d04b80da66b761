"""Terminal rendering with rich: consoles, live displays, spinners and progress bars.

``sys.stdout`` and ``sys.stderr`` must never be replaced. By default, rich redirects them during a
live display to proxy objects that have no encoding, which would break other code that uses them.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.console import Console
    from rich.live import Live

FRAMES_PER_S = 12.5
"""Refresh rate of the spinner."""


def console(*, stderr: bool = False) -> Console:
    """Return a console for standard output or standard error, with markup disabled."""
    from rich.console import Console

    return Console(stderr=stderr, markup=False, emoji=False, highlight=False)


def live_display(terminal: Console) -> Live:
    """Return a live display that is redrawn only on an explicit refresh."""
    from rich.live import Live

    return Live(console=terminal, auto_refresh=False, redirect_stdout=False, redirect_stderr=False)


def spinner(terminal: Console) -> Live:
    """Return a spinner that stays below anything the console prints."""
    from rich.live import Live
    from rich.spinner import Spinner

    return Live(
        # The "dots" spinner uses braille characters, which need a Unicode encoding.
        Spinner("dots" if terminal.encoding.startswith("utf") else "line"),
        console=terminal,
        refresh_per_second=FRAMES_PER_S,
        transient=True,
        redirect_stdout=False,
        redirect_stderr=False,
    )


@contextmanager
def progress_bar(text: str, total: float, unit: str = "") -> Iterator[Callable[[float], None]]:
    """Show a progress bar, and yield a function that sets the completed amount.

    The bar is shown only if standard error is a terminal. With ``unit``, it also shows the rate per
    second.
    """
    if not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn

    with Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TaskProgressColumn(),
        TextColumn("{task.fields[rate]}", markup=False),
        console=console(stderr=True),
        transient=True,
        redirect_stdout=False,
        redirect_stderr=False,
    ) as progress:
        task = progress.add_task(text, total=total, rate="")
        started = time.monotonic()

        def update(done: float) -> None:
            seconds = time.monotonic() - started
            rate = f"{done / seconds:,.0f} {unit}/s" if unit and seconds else ""
            progress.update(task, completed=done, rate=rate)

        yield update
