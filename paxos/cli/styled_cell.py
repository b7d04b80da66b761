"""A table cell with a style, which commands can create without importing rich."""

from __future__ import annotations


class StyledCell(str):
    """A table cell that is highlighted on a terminal, and is a plain string otherwise."""

    __slots__ = ("style",)
    style: str

    def __new__(cls, text: str, style: str) -> StyledCell:
        """Return the text with a rich style attached."""
        cell = super().__new__(cls, text)
        cell.style = style
        return cell
