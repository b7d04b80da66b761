"""Fairness of the proposal queue: light writers do not wait behind heavy writers."""

from __future__ import annotations

import math

import pytest

from paxos.core.consensus.proposal_queue import FAIR_SHARE_BYTES, WRITER_CLASS_TTL_S, ProposalQueue
from paxos.core.ids import ClientId
from tests.core.consensus.pipeline_model import PipelineModel, median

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


@pytest.mark.parametrize("round_trip_s", [0.001, 0.01, 0.1], ids=["near", "region", "far"])
def test_heavy_writer_raises_light_writer_latency_less_than_fourfold(
    round_trip_s: float,
) -> None:
    alone, beside = (
        PipelineModel({SMALL: 1}, round_trip_s),
        PipelineModel({SMALL: 1, BIG: 10_000}, round_trip_s),
    )
    for each in (alone, beside):
        each.run(3.0)
    assert median(beside.latencies[SMALL]) < 4 * median(alone.latencies[SMALL])
    # The heavy writer is not starved either.
    busy = PipelineModel({BIG: 10_000}, round_trip_s)
    busy.run(3.0)
    assert beside.applied[BIG] > busy.applied[BIG] / 3


def test_equal_writers_share_large_batches_fairly() -> None:
    for outstanding in (64, 2_000):
        alike = PipelineModel(dict.fromkeys(range(1, 9), outstanding), 0.001)
        alike.run(1.0)
        # The commands in flight are packed into as few slots as possible.
        rounds = sum(alike.applied.values()) / (8 * outstanding)
        assert alike.slots < 4 * rounds + 10
        assert max(alike.applied.values()) < 1.5 * min(alike.applied.values())


def test_submissions_keep_their_order_per_connection() -> None:
    pipe = PipelineModel({SMALL: 1, BIG: 5_000, OTHER: 3_000}, 0.001)
    pipe.run(1.0)
    for order in pipe.order.values():
        assert len(order) > 10
        assert order == sorted(order)


def test_batch_is_filled_round_robin() -> None:
    submissions = queue((1, b"a"), (1, b"b"), (1, b"c"), (2, b"d"), (3, b"e"), (2, b"f"))
    assert names(submissions.take(0.0).submissions) == "adebfc"
    assert not submissions
    assert submissions.waiting_bytes == 0


def test_next_batch_starts_with_the_connection_that_did_not_fit() -> None:
    submissions = queue((1, b"aaa"), (1, b"bbb"), (2, b"ccc"), (3, b"ddd"), batch_bytes_max=7)
    taken = [names(submissions.take(0.0).submissions) for _ in range(2)]
    assert taken == ["ac", "db"]


def test_large_and_small_submissions_are_interleaved() -> None:
    submissions = queue((BIG, b"L" * LARGE), (BIG, b"M" * LARGE), (SMALL, b"s"))
    assert names(submissions.take(0.0).submissions) == "s"  # it overtakes a large one only once
    submissions.add(SMALL, b"t")
    first = submissions.take(0.0)
    assert names(first.submissions) == "L"
    assert submissions.is_batch_due(0.0)  # for the small one, while the large slot is on its way
    assert names(submissions.take(0.0).submissions) == "t"
    assert not submissions.is_batch_due(0.0)
    submissions.on_decided(first)
    submissions.add(SMALL, b"u")
    assert submissions.is_batch_due(0.01)
    assert names(submissions.take(0.01).submissions) == "M"


def test_heavy_writer_gets_full_batches_once_light_writers_are_idle() -> None:
    chunk = b"x" * (FAIR_SHARE_BYTES // 2)
    submissions = queue(*[(BIG, chunk)] * 100, (SMALL, b"s"))
    assert len(submissions.take(0.0).submissions) == 3
    assert not submissions.is_batch_due(0.0)
    assert submissions.is_batch_due(WRITER_CLASS_TTL_S)
    assert len(submissions.take(WRITER_CLASS_TTL_S).submissions) == 98


def test_connection_is_not_throttled_by_its_own_earlier_small_write() -> None:
    submissions = queue((BIG, b"a"))
    submissions.take(0.0)
    for _ in range(10):
        submissions.add(BIG, b"x" * FAIR_SHARE_BYTES)
    assert len(submissions.take(0.001).submissions) == 10
    submissions.add(BIG, b"y")
    assert submissions.is_batch_due(0.002)


def test_former_heavy_writer_later_counts_as_light() -> None:
    submissions = queue((BIG, b"x" * FAIR_SHARE_BYTES), (BIG, b"y"))
    submissions.on_decided(submissions.take(0.0))
    submissions.add(BIG, b"z")
    assert submissions.is_batch_due(WRITER_CLASS_TTL_S / 2)
    submissions.on_decided(submissions.take(WRITER_CLASS_TTL_S / 2))
    submissions.add(BIG, b"z")
    submissions.add(OTHER, b"x" * 2 * FAIR_SHARE_BYTES)
    assert names(submissions.take(2 * WRITER_CLASS_TTL_S).submissions) == "xz"


def test_heavy_writer_share_does_not_grow_while_unused() -> None:
    submissions = queue((BIG, b"x" * 2 * FAIR_SHARE_BYTES), (SMALL, b"s"))
    for now in (0.00, 0.01, 0.02):
        submissions.on_decided(submissions.take(now))
        submissions.add(BIG, b"y")
        submissions.add(SMALL, b"s")
        assert submissions.is_batch_due(now + 0.01)
        assert submissions._shared_slot_bytes == 2 * FAIR_SHARE_BYTES


def test_disconnect_removes_all_queue_state_of_the_connection() -> None:
    submissions = queue((BIG, b"x" * FAIR_SHARE_BYTES), (BIG, b"y"), (SMALL, b"s"))
    batch = submissions.take(0.0)
    submissions.add(BIG, b"z")
    submissions.forget(BIG)
    submissions.forget(OTHER)
    assert (submissions.waiting_bytes, bool(submissions)) == (0, False)
    submissions.on_decided(batch)
    assert not submissions._outstanding_bytes
    assert not submissions._heavy_writers


def test_small_batches_are_paced_while_more_than_half_of_the_window_is_in_use() -> None:
    queue = ProposalQueue(100)
    queue.add(1, b"a")
    queue.on_decided(queue.take(0.0))
    queue.tick(1.0)  # slots take one second
    queue.add(1, b"b")
    queue.take(1.0)
    queue.add(1, b"c")
    assert queue.is_batch_due(1.0, in_flight=4, alpha=8)
    assert not queue.is_batch_due(1.0, in_flight=5, alpha=8)
    assert queue.deadline == 1.25
    queue.tick(1.25)
    assert queue.deadline == math.inf
    assert queue.is_batch_due(1.25, in_flight=5, alpha=8)
    queue.add(1, bytes(100))
    assert queue.is_batch_due(1.0, in_flight=5, alpha=8)  # a full batch gains nothing by waiting
