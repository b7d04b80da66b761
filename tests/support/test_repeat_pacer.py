"""The waits between repeats, as the manual states them."""

from __future__ import annotations

from itertools import pairwise

import pytest

from paxos.support.repeat_pacer import RepeatPacer


@pytest.mark.parametrize(
    ("kibibytes", "waits"),
    [
        (4, [1, 1, 1, 1, 1, 1, 1]),
        (64, [1, 1, 2, 4, 8, 16, 16]),
        (1024, [1, 16, 32, 64, 128, 128, 128]),
        (16 * 1024, [1, 256, 256, 256, 256, 256, 256]),
    ],
)
def test_wait_grows_with_the_size_and_doubles_up_to_a_limit(kibibytes, waits):
    pacer = RepeatPacer()
    calls = [0, *(call for call in range(1, 2000) if pacer.admit(kibibytes * 1024))]
    assert [after - before for before, after in pairwise(calls)][: len(waits)] == waits
