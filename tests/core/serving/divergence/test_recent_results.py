"""The size-limited buffer of recent command results."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from paxos.core.serving.divergence.recent_results import BUFFER_BYTES_MAX, RecentResults


def add(recent: RecentResults, *pieces: bytes) -> None:
    recent.add(pieces, b"\0".join(pieces))


@given(st.lists(st.lists(st.binary(max_size=9), max_size=5), max_size=9))
def test_results_of_each_slot_round_trip(slots: list[list[bytes]]) -> None:
    recent = RecentResults()
    for slot, pieces in enumerate(slots):
        add(recent, b"%d []" % slot, *pieces)
    for slot, pieces in enumerate(slots):
        assert recent.find_by_prefix(b"%d [" % slot) == [b"%d []" % slot, *pieces]
    assert recent.find_by_prefix(b"%d [" % len(slots)) == []


def test_old_and_oversized_results_are_dropped() -> None:
    recent, large = RecentResults(), bytes(BUFFER_BYTES_MAX // 8)
    for slot in range(20):
        add(recent, b"%d [" % slot, large)
    found = [bool(recent.find_by_prefix(b"%d [" % slot)) for slot in range(20)]
    assert found == [False] * 16 + [True] * 4
    add(recent, b"20 [", bytes(BUFFER_BYTES_MAX))
    add(recent, b"21 [", b"x")
    assert recent.find_by_prefix(b"20 [") == []
    assert recent.find_by_prefix(b"21 [") == [b"21 [", b"x"]


def test_result_whose_length_needs_more_than_32_bits_is_not_kept() -> None:
    class Huge(bytes):
        def __len__(self) -> int:
            return 2**32

    recent = RecentResults()
    recent.add([b"1 [", Huge()], Huge())
    assert recent.find_by_prefix(b"1 [") == []
