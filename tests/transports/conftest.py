"""Shared fixtures of the transport tests."""

from __future__ import annotations

import pytest
from trio.testing import MockClock

# Runs async tests under trio.
from tests.runtime.conftest import pytest_pyfunc_call as pytest_pyfunc_call


@pytest.fixture
def autojump_clock() -> MockClock:
    """A virtual clock that jumps to the next deadline when all tasks are blocked."""
    return MockClock(autojump_threshold=0)
