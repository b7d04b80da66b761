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

from paxos.cli.styled_cell import StyledCell
from paxos.logging.escape import escape

_COLUMN_GAP: Final = 2
"""Spaces between columns, including the invisible border."""

_WRAP_WIDTH_MIN: Final = 20
"""Minimum width of the long-text column before optional columns are dropped."""


def render_table(
    columns: Sequence[str],
    rows: Sequence[Sequence[str]],
    width: int,
    *,
    title: str = "",
    caption: str = "",
    optional_columns: Sequence[str] = (),
    wrap_column: str = "",
) -> RenderableType:
    """Return a table for a terminal. Cells are plain text, never rich markup.

    Args:
        columns: The column names.
        rows: The cells of each row.
        width: The terminal width.
        title: A line above the table.
        caption: A line below the table.
        optional_columns: Columns to drop, in this order, if the table is too wide.
        wrap_column: The column whose long text may wrap.
    """
    cells = [[_to_rich_text(cell) for cell in row] for row in rows]
    widths = [
        max([Text(name).cell_len, *(row[index].cell_len for row in cells)])
        for index, name in enumerate(columns)
    ]
    min_widths = [
        min(each, _WRAP_WIDTH_MIN) if name == wrap_column else each
        for name, each in zip(columns, widths, strict=True)
    ]
    visible_indexes = list(range(len(columns)))
    omitted_columns = []
    for name in optional_columns:
        if sum(min_widths[index] + _COLUMN_GAP for index in visible_indexes) - _COLUMN_GAP <= width:
            break
        visible_indexes.remove(columns.index(name))
        omitted_columns.append(name)
    table = Table(
        box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, _COLUMN_GAP - 1, 0, 0)
    )
    fits_width = (
        sum(min_widths[index] + _COLUMN_GAP for index in visible_indexes) - _COLUMN_GAP <= width
    )
    for index in visible_indexes:
        table.add_column(
            columns[index], overflow="fold", no_wrap=fits_width and columns[index] != wrap_column
        )
    for row in cells:
        table.add_row(*(row[index] for index in visible_indexes))
    lines: list[RenderableType] = [Text(escape(title))] if title else []
    lines.append(table)
    if omitted_columns:
        lines.append(Text(f"a wider terminal shows {', '.join(omitted_columns)} too", "dim"))
    if caption:
        lines.append(Text(escape(caption)))
    return Group(*lines)


def _to_rich_text(cell: str) -> Text:
    return Text(escape(cell), cell.style if isinstance(cell, StyledCell) else "")
