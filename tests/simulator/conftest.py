"""Fixtures for the tests of the simulator's invariant checkers."""

from __future__ import annotations

import pytest

from tests.simulator.stage import Stage


@pytest.fixture
def stage() -> Stage:
    """Return three nodes in their initial state."""
    return Stage()
