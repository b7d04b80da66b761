"""A live table: redrawn in place on a terminal, and reprinted on each change otherwise.

The table has no timer. The caller refreshes it by calling ``show`` with new rows.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from paxos.cli import screen
from paxos.cli.output import print_line, print_table

if TYPE_CHECKING:
    from rich.live import Live

Rows = Sequence[Sequence[str]]


class LiveTable:
    """A table with a caption, created by ``live_table``.

    Args:
        columns: The column names.
        spare: See ``print_table``.
        folds: See ``print_table``.
        live: The rich display to redraw, or None if the output is not a terminal.
    """

    def __init__(
        self, columns: Sequence[str], spare: Sequence[str], folds: str, live: Live | None
    ) -> None:
        self._columns = columns
        self._folds = folds
        self._spare = spare
        self._live = live
        self._shown: tuple[Rows, str] | None = None

    def show(self, rows: Rows, caption: str) -> None:
        """Replace the displayed rows. Without a terminal, print them only if they changed."""
        if self._live is not None:
            from paxos.cli.tables import drawn_table

            width = self._live.console.width
            table = drawn_table(
                self._columns, rows, width, caption=caption, spare=self._spare, folds=self._folds
            )
            self._live.update(table, refresh=True)
            return
        if self._shown == (rows, caption):
            return
        if self._shown is not None:
            print_line()
        print_table(self._columns, rows)
        print_line(caption)
        self._shown = (rows, caption)


@contextmanager
def live_table(
    columns: Sequence[str], spare: Sequence[str] = (), folds: str = ""
) -> Iterator[LiveTable]:
    """Yield a live table. Its last rows stay on screen after the context exits."""
    if not sys.stdout.isatty():
        yield LiveTable(columns, spare, folds, None)
        return
    with screen.redrawn(screen.console()) as live:
        yield LiveTable(columns, spare, folds, live)
