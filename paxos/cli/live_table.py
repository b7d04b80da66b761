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
        optional_columns: See ``print_table``.
        wrap_column: See ``print_table``.
        live: The rich display to redraw, or None if the output is not a terminal.
    """

    def __init__(
        self,
        columns: Sequence[str],
        optional_columns: Sequence[str],
        wrap_column: str,
        live: Live | None,
    ) -> None:
        self._columns = columns
        self._wrap_column = wrap_column
        self._optional_columns = optional_columns
        self._live = live
        self._last_output: tuple[Rows, str] | None = None

    def show(self, rows: Rows, caption: str) -> None:
        """Replace the displayed rows. Without a terminal, print them only if they changed."""
        if self._live is not None:
            from paxos.cli.tables import render_table

            width = self._live.console.width
            table = render_table(
                self._columns,
                rows,
                width,
                caption=caption,
                optional_columns=self._optional_columns,
                wrap_column=self._wrap_column,
            )
            self._live.update(table, refresh=True)
            return
        if self._last_output == (rows, caption):
            return
        if self._last_output is not None:
            print_line()
        print_table(self._columns, rows)
        print_line(caption)
        self._last_output = (rows, caption)


@contextmanager
def live_table(
    columns: Sequence[str], optional_columns: Sequence[str] = (), wrap_column: str = ""
) -> Iterator[LiveTable]:
    """Yield a live table. Its last rows stay on screen after the context exits."""
    if not sys.stdout.isatty():
        yield LiveTable(columns, optional_columns, wrap_column, None)
        return
    with screen.live_display(screen.console()) as live:
        yield LiveTable(columns, optional_columns, wrap_column, live)
