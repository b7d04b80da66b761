"""A download's window fills long links, and keeps the queue on slow ones short."""

from __future__ import annotations

import random
from collections import deque

import pytest

from paxos.runtime.disk.snapshots.window import CHUNKS_IN_FLIGHT_MAX, PROBE_INTERVAL_S, ChunkWindow

CHUNK_MAX = 1024 * 1024


class Download:
    """An endless download over a link that keeps its order."""

    def __init__(self):
        self.window = ChunkWindow(0, CHUNK_MAX)
        self.in_flight = deque()
        self.now = self.free_at = self.received = 0
        self.rng = random.Random(0)

    def run(self, seconds, mbit_per_s, round_trip_s, jitter_s=0.0):
        """Return the share of the link that was used, and the longest wait behind the chunks."""
        rate, began, before, wait_s = mbit_per_s * 125_000, self.now, self.received, 0.0
        while self.now < began + seconds:
            while size := self.window.next_chunk_bytes():
                self.window.on_sent(size, self.now)
                self.free_at = max(self.free_at, self.now) + size / rate
                due = self.free_at + round_trip_s + self.rng.uniform(0, jitter_s)
                self.in_flight.append((due, self.window.next_offset))
                wait_s = max(wait_s, self.free_at - self.now)
            due, self.received = self.in_flight.popleft()
            self.now = max(self.now, due)
            assert self.window.acknowledge(self.received, self.now)
        return (self.received - before) / rate / (self.now - began), wait_s


@pytest.mark.parametrize("round_trip_s", [0.001, 0.02, 0.04, 0.15, 0.6])
@pytest.mark.parametrize("mbit_per_s", [0.5, 2, 20, 100])
def test_window_uses_the_link_with_a_short_queue(mbit_per_s, round_trip_s):
    download = Download()
    download.run(1 + 20 * round_trip_s, mbit_per_s, round_trip_s)
    share, wait_s = download.run(60, mbit_per_s, round_trip_s)
    assert share > 0.7
    assert wait_s < 0.1 + round_trip_s


@pytest.mark.parametrize(("round_trip_s", "jitter_s"), [(0.02, 0.03), (0.15, 0.05), (0.6, 0.2)])
def test_jitter_is_not_taken_for_a_slow_link(round_trip_s, jitter_s):
    assert Download().run(120, 20, round_trip_s, jitter_s)[0] > 0.5


@pytest.mark.parametrize(("round_trip_s", "jitter_s"), [(0.001, 0.3), (0.05, 0.15), (0.15, 0.3)])
def test_jitter_above_the_round_trip_does_not_collapse_the_window(round_trip_s, jitter_s):
    share, wait_s = Download().run(120, 20, round_trip_s, jitter_s)
    assert share > 0.05  # the smallest window uses less than 0.01
    assert wait_s < 0.1 + 2 * (round_trip_s + jitter_s)  # a late probe overstates the link


@pytest.mark.parametrize("round_trip_s", [0.001, 0.02, 0.15])
@pytest.mark.parametrize("mbit_per_s", [5, 10, 20, 50])
def test_lasting_delay_is_not_taken_for_jitter(mbit_per_s, round_trip_s):
    download = Download()
    download.run(11, 100, round_trip_s)
    download.run(8, mbit_per_s, round_trip_s)
    assert download.run(30, mbit_per_s, round_trip_s)[1] < 0.1 + round_trip_s


def test_link_that_slows_gets_a_short_queue_after_one_window():
    download = Download()
    download.run(15, 100, 0.15)
    assert download.run(20, 2, 0.15)[1] < 14
    download.run(PROBE_INTERVAL_S, 2, 0.15)
    share, wait_s = download.run(30, 2, 0.15)
    assert share > 0.8
    assert wait_s < 0.25


def test_route_that_becomes_longer_is_filled_after_the_next_probe():
    download = Download()
    download.run(3, 100, 0.01)
    download.run(2 * PROBE_INTERVAL_S, 100, 0.3)
    assert download.run(30, 100, 0.3)[0] > 0.8


def test_chunks_in_flight_never_exceed_what_a_replica_holds_back():
    download = Download()
    download.run(25, 10_000, 0.6)
    assert len(download.in_flight) + 1 == CHUNKS_IN_FLIGHT_MAX == 16
