"""The switch that makes trio's scheduler reproducible, for the simulators that run on trio.

Trio keeps this hook for property-based testing, and has no public name for it. No other module may
use it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from unittest import mock


@contextmanager
def seeded_scheduling(seed: int) -> Iterator[None]:
    """Make the order in which trio runs its ready tasks depend only on ``seed``."""
    with (
        mock.patch("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True),
        mock.patch("trio._core._run._r", Random(seed)),
    ):
        yield
