"""Measuring the time that the host was suspended."""

from __future__ import annotations

import time

import pytest

from paxos.support import clocks


def test_suspend_time_is_the_difference_between_two_clocks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shown = {7: 90_000_000_000, 8: 30_000_000_000}
    monkeypatch.setattr(clocks, "_SUSPEND_CLOCK_IDS", (7, 8))
    monkeypatch.setattr(time, "clock_gettime_ns", shown.__getitem__)
    assert clocks.read_suspended_us() == 60_000_000


def test_suspend_time_does_not_advance_while_running() -> None:
    before = clocks.read_suspended_us()
    sum(range(1_000_000))
    assert abs(clocks.read_suspended_us() - before) < 5_000


def test_suspend_time_is_zero_without_clock_support(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "_SUSPEND_CLOCK_IDS", None)
    assert clocks.read_suspended_us() == 0
