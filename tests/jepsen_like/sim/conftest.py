"""Fixtures for the tests of the simulator's invariant checkers."""

from __future__ import annotations

import pytest

from tests.jepsen_like.sim.scripted_cluster import ScriptedCluster


@pytest.fixture
def stage() -> ScriptedCluster:
    """Return three nodes in their initial state."""
    return ScriptedCluster()
