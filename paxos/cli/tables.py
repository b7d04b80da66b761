"""Terminal tables that fit the terminal's width.

If a table is too wide, the long-text column wraps first, then optional columns are dropped, and
finally all cells wrap. Cells are never truncated, because "lea..." could be leader or learner.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich import box
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from paxos.cli.output import Marked
from paxos.logging.escape import escape

_GAP: Final = 2
"""Spaces between columns, including the invisible border."""

_FOLDED: Final = 20
"""Minimum width of the long-text column before optional columns are dropped."""


def drawn_table(
    columns: Sequence[str],
    rows: Sequence[Sequence[str]],
    width: int,
    *,
    title: str = "",
    caption: str = "",
    spare: Sequence[str] = (),
    folds: str = "",
) -> RenderableType:
    """Return a table for a terminal. Cells are plain text, never rich markup.

    Args:
        columns: The column names.
        rows: The cells of each row.
        width: The terminal width.
        title: A line above the table.
        caption: A line below the table.
        spare: Columns to drop, in this order, if the table is too wide.
        folds: The column whose long text may wrap.
    """
    cells = [[_text(cell) for cell in row] for row in rows]
    widths = [
        max([Text(name).cell_len, *(row[at].cell_len for row in cells)])
        for at, name in enumerate(columns)
    ]
    least = [
        min(each, _FOLDED) if name == folds else each
        for name, each in zip(columns, widths, strict=True)
    ]
    shown = list(range(len(columns)))
    left_out = []
    for name in spare:
        if sum(least[at] + _GAP for at in shown) - _GAP <= width:
            break
        shown.remove(columns.index(name))
        left_out.append(name)
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, _GAP - 1, 0, 0))
    fits = sum(least[at] + _GAP for at in shown) - _GAP <= width
    for at in shown:
        table.add_column(columns[at], overflow="fold", no_wrap=fits and columns[at] != folds)
    for row in cells:
        table.add_row(*(row[at] for at in shown))
    lines: list[RenderableType] = [Text(escape(title))] if title else []
    lines.append(table)
    if left_out:
        lines.append(Text(f"a wider terminal shows {', '.join(left_out)} too", "dim"))
    if caption:
        lines.append(Text(escape(caption)))
    return Group(*lines)


def _text(cell: str) -> Text:
    return Text(escape(cell), cell.style if isinstance(cell, Marked) else "")
