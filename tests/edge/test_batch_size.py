"""The size of an edge's uploads follows the link."""

from __future__ import annotations

import pytest

from paxos.edge.batch_size import BYTES_MAX, DELAY_MAX_S, INITIAL_BYTES, BatchSize


def upload(size, round_trip_s, bytes_per_s):
    sizes = []
    for _ in range(30):
        sizes.append(size.bytes_max)
        size.record(size.bytes_max, round_trip_s + size.bytes_max / bytes_per_s)
    return sizes


@pytest.mark.parametrize("round_trip_s", [0.001, 0.2, 2.0])
def test_fast_link_gets_full_batches_whatever_its_delay(round_trip_s):
    assert upload(BatchSize(), round_trip_s, 1e7)[-1] == BYTES_MAX


def test_slow_link_is_never_occupied_for_long():
    assert max(upload(BatchSize(), 0.2, 20_000)) / 20_000 < 4 * DELAY_MAX_S


def test_link_whose_delay_rises_still_gets_batches():
    size = BatchSize()
    upload(size, 0.05, 1e7)
    assert upload(size, 3.0, 1e7)[-1] == INITIAL_BYTES
