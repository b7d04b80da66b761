"""Measuring the time that the host was suspended."""

from __future__ import annotations

import time

import pytest

from paxos import clocks


def test_time_asleep_is_what_one_clock_counted_and_the_other_did_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shown = {7: 90_000_000_000, 8: 30_000_000_000}
    monkeypatch.setattr(clocks, "_CLOCKS", (7, 8))
    monkeypatch.setattr(time, "clock_gettime_ns", shown.__getitem__)
    assert clocks.read_slept_us() == 60_000_000


def test_time_asleep_stands_still_while_the_machine_is_awake() -> None:
    before = clocks.read_slept_us()
    sum(range(1_000_000))
    assert abs(clocks.read_slept_us() - before) < 5_000


def test_time_asleep_is_nothing_where_no_clock_tells(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "_CLOCKS", None)
    assert clocks.read_slept_us() == 0
