"""Benchmark helpers: the statistics of a load phase, and the minimal store."""

from __future__ import annotations

import pytest

from benchmarks.support.minimal_store import CHUNK_BYTES, MinimalStore, put
from benchmarks.support.writers import Write, Writers
from paxos.core.state_machine import Stamp


def test_phase_reports_the_longest_pause_even_without_writes() -> None:
    writers = Writers(iter(()))
    writers.done += [Write(0.5, 0.1), Write(1.25, 0.25), Write(1.5, 0.5), Write(9.0, 3.0)]
    phase = writers.phase(1.0, 2.0)
    assert (phase.writes, phase.writes_per_s) == (2, 2.0)
    assert (phase.p50_ms, phase.p99_ms, phase.max_ms) == (250, 500, 500)
    assert phase.pause_ms == pytest.approx(500)
    assert writers.phase(2.0, 5.0).pause_ms == pytest.approx(3000)


def test_minimal_store_returns_the_latest_values_after_restore() -> None:
    store, at = MinimalStore(), Stamp(1, 0, 0)
    for number in range(3_000):
        assert store.apply(put(b"k%d" % (number % 1_000), b"%d" % number * 30), at) == b""
    chunks = store.snapshot()
    store.apply(put(b"k7", b""), at)
    restored = MinimalStore()
    restored.restore(chunk for chunk in chunks if len(chunk) <= 2 * CHUNK_BYTES)
    for number in (0, 7, 999):
        assert restored.query(b"k%d" % number) == b"%d" % (2_000 + number) * 30
    assert (store.query(b"k7"), store.query(b"none")) == (b"", b"")
