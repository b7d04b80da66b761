"""Fixtures that control how long the harness shrinks a failure."""

from __future__ import annotations

import math

import pytest

from jepsen_like.harness import search


@pytest.fixture(autouse=True)
def unlimited_shrinking(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the limit in real time, so that a busy machine reports the same minimal scenario."""
    monkeypatch.setattr(search, "SHRINK_TIMEOUT_S", math.inf)


@pytest.fixture
def no_shrinking(unlimited_shrinking: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Report the first failing scenario, for tests that do not look at its steps."""
    monkeypatch.setattr(search, "SHRINK_TIMEOUT_S", -math.inf)
