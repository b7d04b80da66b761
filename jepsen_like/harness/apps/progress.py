"""The progress lines of a search, which can take minutes."""

from __future__ import annotations

import time
from collections.abc import Callable

INTERVAL_S = 10.0
"""The real time before the first line, and between two lines. A short test prints none."""


class Progress:
    """Says how many seeds have passed, and how long the others will take.

    Args:
        name: The name of the test.
        examples: The number of seeds.
        seconds: The time budget, if it limits the search instead.
        show: Writes a line.
    """

    def __init__(
        self, name: str, examples: int, seconds: float | None, show: Callable[[str], None]
    ) -> None:
        self._name, self._examples, self._seconds, self._show = name, examples, seconds, show
        self._started_at = self._shown_at = time.monotonic()

    def update(self, passed: int) -> None:
        """Show a line if one is due."""
        now = time.monotonic()
        elapsed_s = now - self._started_at
        left_s = (self._seconds or elapsed_s / passed * self._examples) - elapsed_s
        if now - self._shown_at >= INTERVAL_S and passed < self._examples and left_s >= 0:
            self._shown_at = now
            count = f"{passed}" if self._seconds else f"{passed} of {self._examples}"
            self._show(f"{self._name}: {count} seeds passed, about {left_s:.0f} s left")

    def report_failure(self, number: int) -> None:
        """Explain the pause before the report, if lines were shown."""
        if self._shown_at > self._started_at:
            self._show(f"{self._name}: run {number} has failed, and is being shrunk")
