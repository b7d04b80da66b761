"""Options shared by all cluster tests in a session: seed, replay, report and budget.

This module imports only the standard library, because the pytest plugin may load it at startup.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

TEST_ATTRIBUTE_NAME = "paxos_cluster_test"
"""The attribute of a generated test function through which the plugin sets these options."""

EXAMPLES_UNLIMITED = 1_000_000
"""An effectively unlimited number of examples, used with a time budget."""


@dataclass(frozen=True, slots=True)
class Budget:
    """The limits of a search.

    Attributes:
        examples: The maximum number of scenarios, or None for the test's own setting.
        seconds: The time limit, or None for no limit.
    """

    examples: int | None = None
    seconds: float | None = None

    def __str__(self) -> str:
        return f"{self.examples} examples" if self.seconds is None else f"{self.seconds:g}s"


def _write_line(text: str) -> None:
    sys.stderr.write(f"{text}\n")


@dataclass(frozen=True, slots=True)
class Options:
    """The options of one cluster test.

    Attributes:
        seed: The seed for generating scenarios, or None for a random seed.
        replay: A replay token, a scenario in JSON, or the path of a file that contains either. If
            empty, scenarios are generated.
        report: The directory for HTML failure reports, or None to write none.
        budget: The limits of the search.
        test: The test ID, used in the replay command.
        show_progress: Shows a line while an application test runs.
    """

    seed: int | None = None
    replay: str = ""
    report: Path | None = None
    budget: Budget = Budget()
    test: str = ""
    show_progress: Callable[[str], None] = field(default=_write_line, compare=False, repr=False)


def parse_budget(text: str) -> Budget:
    """Parse a budget: "200", "200 examples" or "30s".

    Raises:
        ValueError: The text is not a valid budget.
    """
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?(s|examples)?", text.strip())
    if match is None:
        raise ValueError(
            f"the budget must be a number of examples (200) or seconds (30s), not {text!r}"
        )
    number, unit = match.groups()
    if unit == "s":
        if float(number) <= 0:
            raise ValueError("the time budget must be greater than 0 seconds")
        return Budget(EXAMPLES_UNLIMITED, float(number))
    if "." in number or int(number) == 0:
        raise ValueError(f"the number of examples must be a positive integer, not {number}")
    return Budget(int(number), None)
