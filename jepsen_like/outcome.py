"""The result of one seed in the profiles that are separate simulators."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one seed.

    Attributes:
        seed: The seed.
        name: The violated property, or "" if there was no violation.
        text: A description of the violation.
        hits: How often each event occurred.
    """

    seed: int
    name: str
    text: str
    hits: Mapping[str, int]


class Violation(Exception):
    """A property does not hold."""

    def __init__(self, name: str, text: str) -> None:
        super().__init__(text)
        self.name = name
