"""Fairness of the proposal queue: light writers do not wait behind heavy writers."""

from __future__ import annotations

import pytest

from paxos.core.ids import ClientId
from paxos.core.proposal_queue import MEMORY_S, SHARE_BYTES, ProposalQueue
from tests.core.slot_queue import Pipe, median

LARGE = 1024 * 1024
SMALL, BIG, OTHER = 1, 2, 3


def queue(*waiting: tuple[ClientId, bytes], batch_bytes_max: int = LARGE) -> ProposalQueue:
    """Return a queue in which submissions wait."""
    submissions = ProposalQueue(batch_bytes_max)
    for client, submission in waiting:
        submissions.add(client, submission)
    return submissions


def names(submissions: list[bytes]) -> str:
    """Return the first letter of each."""
    return "".join(chr(each[0]) for each in submissions)


@pytest.mark.costly
@pytest.mark.parametrize("round_trip_s", [0.001, 0.01, 0.1], ids=["near", "region", "far"])
def test_one_write_beside_ten_thousand_waits_a_few_times_as_long_as_alone(
    round_trip_s: float,
) -> None:
    alone, beside = Pipe({SMALL: 1}, round_trip_s), Pipe({SMALL: 1, BIG: 10_000}, round_trip_s)
    for each in (alone, beside):
        each.run(3.0)
    assert median(beside.latencies[SMALL]) < 4 * median(alone.latencies[SMALL])
    # The heavy writer is not starved either.
    busy = Pipe({BIG: 10_000}, round_trip_s)
    busy.run(3.0)
    assert beside.applied[BIG] > busy.applied[BIG] / 3


def test_connections_that_write_alike_share_slots_as_large_as_ever() -> None:
    for outstanding in (64, 2_000):
        alike = Pipe(dict.fromkeys(range(1, 9), outstanding), 0.001)
        alike.run(1.0)
        # The commands in flight are packed into as few slots as possible.
        rounds = sum(alike.applied.values()) / (8 * outstanding)
        assert alike.slots < 4 * rounds + 10
        assert max(alike.applied.values()) < 1.5 * min(alike.applied.values())


def test_submissions_of_a_connection_keep_their_order_whoever_writes_beside_it() -> None:
    pipe = Pipe({SMALL: 1, BIG: 5_000, OTHER: 3_000}, 0.001)
    pipe.run(1.0)
    for order in pipe.order.values():
        assert len(order) > 10
        assert order == sorted(order)


def test_connections_take_turns_in_a_slot() -> None:
    submissions = queue((1, b"a"), (1, b"b"), (1, b"c"), (2, b"d"), (3, b"e"), (2, b"f"))
    assert names(submissions.take(0.0).submissions) == "adebfc"
    assert not submissions
    assert submissions.waiting_bytes == 0


def test_slot_that_is_full_leaves_the_next_turn_to_whom_it_passed_over() -> None:
    submissions = queue((1, b"aaa"), (1, b"bbb"), (2, b"ccc"), (3, b"ddd"), batch_bytes_max=7)
    taken = [names(submissions.take(0.0).submissions) for _ in range(2)]
    assert taken == ["ac", "db"]


def test_submission_that_fills_a_slot_has_its_turn_beside_small_ones() -> None:
    submissions = queue((BIG, b"L" * LARGE), (BIG, b"M" * LARGE), (SMALL, b"s"))
    first = submissions.take(0.0)
    assert names(first.submissions) == "L"
    assert submissions.is_due(0.0)  # for the small one, while the large slot is on its way
    assert names(submissions.take(0.0).submissions) == "s"
    assert not submissions.is_due(0.0)
    submissions.decided(first)
    submissions.add(SMALL, b"t")
    assert submissions.is_due(0.01)
    assert names(submissions.take(0.01).submissions) == "M"


def test_who_writes_much_fills_slots_again_once_nobody_writes_a_little() -> None:
    chunk = b"x" * (SHARE_BYTES // 2)
    submissions = queue(*[(BIG, chunk)] * 100, (SMALL, b"s"))
    assert len(submissions.take(0.0).submissions) == 3
    assert not submissions.is_due(0.0)
    assert submissions.is_due(MEMORY_S)
    assert len(submissions.take(MEMORY_S).submissions) == 98


def test_connection_that_begins_with_a_little_is_not_held_back_for_its_own_sake() -> None:
    submissions = queue((BIG, b"a"))
    submissions.take(0.0)
    for _ in range(10):
        submissions.add(BIG, b"x" * SHARE_BYTES)
    assert len(submissions.take(0.001).submissions) == 10
    submissions.add(BIG, b"y")
    assert submissions.is_due(0.002)


def test_connection_that_wrote_much_once_counts_as_one_that_writes_a_little_later() -> None:
    submissions = queue((BIG, b"x" * SHARE_BYTES), (BIG, b"y"))
    submissions.decided(submissions.take(0.0))
    submissions.add(BIG, b"z")
    assert submissions.is_due(MEMORY_S / 2)
    submissions.decided(submissions.take(MEMORY_S / 2))
    submissions.add(BIG, b"z")
    submissions.add(OTHER, b"x" * 2 * SHARE_BYTES)
    assert names(submissions.take(2 * MEMORY_S).submissions) == "xz"


def test_share_of_who_writes_much_grows_only_where_it_is_used() -> None:
    submissions = queue((BIG, b"x" * 2 * SHARE_BYTES), (SMALL, b"s"))
    for now in (0.00, 0.01, 0.02):
        submissions.decided(submissions.take(now))
        submissions.add(BIG, b"y")
        submissions.add(SMALL, b"s")
        assert submissions.is_due(now + 0.01)
        assert submissions._share == 2 * SHARE_BYTES


def test_connection_that_is_gone_leaves_nothing_behind() -> None:
    submissions = queue((BIG, b"x" * SHARE_BYTES), (BIG, b"y"), (SMALL, b"s"))
    batch = submissions.take(0.0)
    submissions.add(BIG, b"z")
    submissions.forget(BIG)
    submissions.forget(OTHER)
    assert (submissions.waiting_bytes, bool(submissions)) == (0, False)
    submissions.decided(batch)
    assert not submissions._outstanding
    assert not submissions._heavy
