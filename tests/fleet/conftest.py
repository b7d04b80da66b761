"""Fixtures for the fleet tests."""

from __future__ import annotations

import pytest
from trio.testing import MockClock


@pytest.fixture
def autojump_clock() -> MockClock:
    """A virtual clock for ``trio_test``, which jumps ahead when all tasks are blocked."""
    return MockClock(autojump_threshold=0)
