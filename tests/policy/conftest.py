"""Coroutine tests, short timers, and an environment without settings."""

from __future__ import annotations

import os

import pytest

from paxos.policy import keeper, reads
from paxos.security import credentials
from tests.archive.conftest import short_delays  # noqa: F401 - an autouse fixture
from tests.runtime.conftest import pytest_pyfunc_call  # noqa: F401 - runs coroutine tests
from transports.tls import stream


@pytest.fixture(autouse=True)
def short_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keeper, "RETRY_INTERVAL_S", 0.05)
    monkeypatch.setattr(keeper, "JOIN_TIMEOUT_S", 60.0)
    monkeypatch.setattr(reads, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(credentials, "RELOAD_INTERVAL_S", 0)
    monkeypatch.setattr(stream, "CERT_CHECK_INTERVAL_S", 0.02)
    for name in [each for each in os.environ if each.startswith("PAXOS_")]:
        monkeypatch.delenv(name)
