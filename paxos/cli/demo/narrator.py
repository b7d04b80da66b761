"""Tells a story on standard output, chapter by chapter. Knows nothing of what it tells.

On a terminal it draws with rich; anywhere else it prints the same facts as plain lines, so that a
log of the demo reads like the demo.
"""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from paxos.cli import screen
from paxos.cli.output import print_line
from paxos.logging.escape import escape

if TYPE_CHECKING:
    from rich.console import Console

BARS = " ▁▂▃▄▅▆▇█"
PLAIN_BARS = " .:-=+*%#"
"""For a standard output that cannot show the others."""


class Narrator:
    """Tells the story, numbering its chapters."""

    def __init__(self) -> None:
        self._chapter = 0
        self._console: Console | None = screen.console() if sys.stdout.isatty() else None

    @contextmanager
    def chapter(self, title: str) -> Iterator[None]:
        """Tell a chapter inside the context; on a terminal something moves meanwhile."""
        self._chapter += 1
        self._tell("")
        self._tell(title, f"{self._chapter}. ", "bold")
        if self._console is None:
            yield
        else:
            with screen.spinner(self._console):
                yield

    def fact(self, text: str) -> None:
        """Tell something that is so."""
        self._tell(text, "   ")

    def proved(self, text: str) -> None:
        """Tell something that was checked and holds."""
        self._tell(text, "   ok  ", "green")

    def failed(self, text: str) -> None:
        """Tell something that was checked and does not hold."""
        self._tell(text, "   FAILED  ", "bold red")

    def end(self, text: str, good: bool) -> None:
        """End the story."""
        self._tell("")
        self._tell(text, style="bold green" if good else "bold red")

    def draw(self, counts: Sequence[int]) -> str:
        """Return counts as a row of bars that standard output can show."""
        try:
            BARS.encode(sys.stdout.encoding)
        except UnicodeEncodeError:
            return sparkline(counts, PLAIN_BARS)
        return sparkline(counts)

    def _tell(self, text: str, mark: str = "", style: str = "") -> None:
        """Print a line behind a mark; what a terminal has no room for goes on below the text."""
        if self._console is None:
            print_line(f"{mark}{text}")
            return
        lines = textwrap.wrap(
            escape(text),
            self._console.width,
            initial_indent=mark,
            subsequent_indent=" " * len(mark),
            break_on_hyphens=False,
        )
        self._console.print("\n".join(lines), style=style, soft_wrap=True)


def sparkline(counts: Sequence[int], bars: str = BARS) -> str:
    """Draw counts as a row of bars, the highest count full; 0 is blank and only 0 is."""
    highest = max(counts, default=0)
    if highest == 0:
        return bars[0] * len(counts)
    steps = len(bars) - 1
    return "".join(bars[-(-count * steps // highest)] for count in counts)
