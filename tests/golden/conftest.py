"""Fixtures for the tests of recorded data."""

import pytest

from paxos.core.consensus.replicated_clock import ReplicatedClock


@pytest.fixture
def replicated_time_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    """Advance replicated time by only a microsecond per batch, however slow the machine is.

    The recording of feature level 8 has a task reservation that expires within a second.
    """
    monkeypatch.setattr(
        ReplicatedClock, "time", lambda clock, latest, now: max(latest, clock.last.time) + 1
    )
