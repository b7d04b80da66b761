"""A progress bar for commands that read or write much data."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import click


@contextmanager
def show_progress(label: str, as_json: bool) -> Iterator[Callable[[int, int], None]]:
    """Show a progress bar on standard error if it is a terminal and ``as_json`` is false."""
    if as_json or not sys.stderr.isatty():
        yield lambda _done, _total: None
        return
    progress_bar: Any = click.progressbar(length=1, label=label, file=sys.stderr)
    with ExitStack() as stack:

        def update(done: int, total: int) -> None:
            if not progress_bar.entered:  # not earlier, or an empty bar would precede usage errors
                stack.enter_context(progress_bar)
            progress_bar.length = total
            progress_bar.update(done - progress_bar.pos)

        yield update
