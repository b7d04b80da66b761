"""Output of the demo, as numbered sections on standard output.

Uses rich on a terminal. Otherwise it prints the same text as plain lines, suitable for a log.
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

SPARKLINE_CHARS = " ▁▂▃▄▅▆▇█"
ASCII_SPARKLINE_CHARS = " .:-=+*%#"
"""ASCII fallback for an output encoding that cannot represent ``SPARKLINE_CHARS``."""


class DemoReporter:
    """Prints the demo's numbered sections and check results."""

    def __init__(self) -> None:
        self._section_number = 0
        self._console: Console | None = screen.console() if sys.stdout.isatty() else None

    @contextmanager
    def section(self, title: str) -> Iterator[None]:
        """Print a section title. On a terminal, show a spinner until the context exits."""
        self._section_number += 1
        self._report("")
        self._report(title, f"{self._section_number}. ", "bold")
        if self._console is None:
            yield
        else:
            with screen.spinner(self._console):
                yield

    def info(self, text: str) -> None:
        """Print an informational line."""
        self._report(text, "   ")

    def passed(self, text: str) -> None:
        """Print a check that passed."""
        self._report(text, "   ok  ", "green")

    def failed(self, text: str) -> None:
        """Print a check that failed."""
        self._report(text, "   FAILED  ", "bold red")

    def end(self, text: str, success: bool) -> None:
        """Print the final result."""
        self._report("")
        self._report(text, style="bold green" if success else "bold red")

    def render_sparkline(self, counts: Sequence[int]) -> str:
        """Return a sparkline of ``counts`` that standard output can encode."""
        try:
            SPARKLINE_CHARS.encode(sys.stdout.encoding)
        except UnicodeEncodeError:
            return sparkline(counts, ASCII_SPARKLINE_CHARS)
        return sparkline(counts)

    def _report(self, text: str, prefix: str = "", style: str = "") -> None:
        """Print ``text`` after ``prefix``. On a terminal, wrap it with a hanging indent."""
        if self._console is None:
            print_line(f"{prefix}{text}")
            return
        lines = textwrap.wrap(
            escape(text),
            self._console.width,
            initial_indent=prefix,
            subsequent_indent=" " * len(prefix),
            break_on_hyphens=False,
        )
        self._console.print("\n".join(lines), style=style, soft_wrap=True)


def sparkline(counts: Sequence[int], bars: str = SPARKLINE_CHARS) -> str:
    """Return one bar per count, scaled to the highest. Only a count of 0 is blank."""
    highest = max(counts, default=0)
    if highest == 0:
        return bars[0] * len(counts)
    steps = len(bars) - 1
    return "".join(bars[-(-count * steps // highest)] for count in counts)
