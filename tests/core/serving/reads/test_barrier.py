"""The read barrier: which reads one round may serve."""

from __future__ import annotations

from paxos.core.config import Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.messages import Level, Read
from paxos.core.serving.reads.barrier import ROUNDS_MAX, ReadBarrier, RemoteBarrierRequest

VOTERS = tuple(Voter(node, 1) for node in (1, 2, 3))
LIVE = (Configuration(1, Quorums.majority(VOTERS)),)


def reader(number: int, client: int = 1) -> tuple[int, Read]:
    return client, Read(number, Level.LINEARIZABLE, "m", b"", 0)


def numbers(readers: list[tuple[int, Read]]) -> list[int]:
    return [read.number for _, read in readers]


def test_quorum_confirmation_releases_all_waiting_reads() -> None:
    barrier = ReadBarrier()
    barrier.add(reader(1))
    barrier.add(reader(2))
    assert barrier.needs_round
    barrier.begin(7, required_slot=5, live=LIVE)
    assert barrier.confirm(VOTERS[0], 7) == (0, [])
    required, readers = barrier.confirm(VOTERS[1], 7)
    assert (required, numbers(readers)) == (5, [1, 2])
    assert len(barrier) == 0


def test_read_that_arrives_during_a_round_waits_for_the_next() -> None:
    """A round that began before the read arrived cannot confirm it."""
    barrier = ReadBarrier()
    barrier.add(reader(1))
    barrier.begin(7, 0, LIVE)
    barrier.add(reader(2))
    assert not barrier.needs_round
    barrier.confirm(VOTERS[0], 7)
    assert numbers(barrier.confirm(VOTERS[1], 7)[1]) == [1]
    assert barrier.needs_round


def test_response_to_an_earlier_heartbeat_does_not_confirm_the_barrier() -> None:
    barrier = ReadBarrier()
    barrier.add(reader(1))
    barrier.begin(7, 0, LIVE)
    for voter in VOTERS:
        assert barrier.confirm(voter, 6) == (0, [])


def test_response_to_a_later_heartbeat_confirms_the_barrier() -> None:
    barrier = ReadBarrier()
    barrier.add(reader(1))
    barrier.begin(7, 0, LIVE)
    barrier.confirm(VOTERS[0], 8)
    assert numbers(barrier.confirm(VOTERS[1], 9)[1]) == [1]


def test_duplicate_responses_from_one_voter_do_not_form_a_quorum() -> None:
    barrier = ReadBarrier()
    barrier.add(reader(1))
    barrier.begin(7, 0, LIVE)
    for _ in range(3):
        assert barrier.confirm(VOTERS[0], 7) == (0, [])


def test_response_is_ignored_when_no_barrier_round_is_in_flight() -> None:
    assert ReadBarrier().confirm(VOTERS[0], 1) == (0, [])


def test_disconnect_drops_only_the_reads_of_that_client() -> None:
    barrier = ReadBarrier()
    barrier.add(reader(1, client=1))
    barrier.add(reader(2, client=2))
    barrier.begin(7, 0, LIVE)
    barrier.add(reader(3, client=1))
    barrier.add(reader(4, client=2))
    barrier.forget(1)
    assert numbers(barrier.abandon()) == [2, 4]


def test_abandon_returns_pending_reads_and_resets_the_barrier() -> None:
    barrier = ReadBarrier()
    barrier.add(reader(1))
    barrier.begin(7, 0, LIVE)
    barrier.add(reader(2))
    assert numbers(barrier.abandon()) == [1, 2]
    assert not barrier.needs_round
    assert barrier.confirm(VOTERS[0], 9) == (0, [])


def test_overlapping_rounds_are_confirmed_only_by_heartbeats_sent_after_they_began() -> None:
    barrier = ReadBarrier()
    barrier.allows_overlap = True
    for number in (1, 2, 3):
        barrier.add(reader(number))
        assert barrier.needs_round
        barrier.begin(number, required_slot=10 + number, live=LIVE)
        barrier.confirm(VOTERS[0], number)
    required, readers = barrier.confirm(VOTERS[1], 2)
    assert (required, numbers(readers)) == (12, [1, 2])
    assert numbers(barrier.abandon()) == [3]


def test_rounds_in_flight_are_limited() -> None:
    barrier = ReadBarrier()
    barrier.allows_overlap = True
    for number in range(ROUNDS_MAX):
        barrier.begin(number, 0, LIVE)
    barrier.add(reader(1))
    assert not barrier.needs_round


def test_outdated_rounds_keep_their_reads_and_the_latest_request_of_each_replica() -> None:
    later = Configuration(2, Quorums.majority(VOTERS[:1]))
    barrier = ReadBarrier()
    for number, live in enumerate((LIVE, (*LIVE, later), (later,)), 1):
        barrier.add(reader(number))
        barrier.add_remote_request(RemoteBarrierRequest(2, number))
        barrier.begin(number, 10 + number, live)
    barrier.add(reader(4))
    barrier.requeue_outdated((later,))
    assert barrier.confirm(VOTERS[0], 3) == (13, [reader(3), RemoteBarrierRequest(2, 3)])
    barrier.begin(4, 14, (later,))
    waiting = [reader(1), reader(2), reader(4), RemoteBarrierRequest(2, 2)]
    assert barrier.confirm(VOTERS[0], 4) == (14, waiting)
