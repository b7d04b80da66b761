"""The snapshot fetcher stores each byte once and in order, despite peer and network failures."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from paxos.core.effects import Effect, Send, StoreChunk
from paxos.core.ids import Instant, Voter
from paxos.core.messages import SnapshotChunk, SnapshotName, SnapshotRequest
from paxos.core.serving.snapshots.fetcher import FAILURE_PAUSE_S, SnapshotFetcher

TIMEOUT_S = 5.0
A, B, C = Voter(1, 1), Voter(2, 2), Voter(3, 3)
NAME = SnapshotName(50, 10, bytes(16))
OTHER = SnapshotName(60, 10, bytes(16))


def at(seconds: float) -> Instant:
    return Instant(seconds, 0)


def request(to: Voter, offset: int, name: SnapshotName = NAME) -> Send:
    return Send(to.node, SnapshotRequest(name, offset))


def chunk(offset: int, data: bytes, name: SnapshotName = NAME) -> SnapshotChunk:
    return SnapshotChunk(name, offset, data)


def started_fetcher() -> SnapshotFetcher:
    fetcher = SnapshotFetcher(TIMEOUT_S)
    assert fetcher.handle_offer(A, NAME, 0, at(0.0)) == [request(A, 0)]
    return fetcher


def test_fetch_requests_chunks_in_order_and_acknowledges_the_last() -> None:
    fetcher = started_fetcher()
    effects = fetcher.handle_chunk(A, chunk(0, b"0123"), [], at(0.1))
    assert effects == [StoreChunk(NAME, 0, b"0123"), request(A, 4)]
    effects = fetcher.handle_chunk(A, chunk(4, b"456789"), [], at(0.2))
    assert effects == [StoreChunk(NAME, 4, b"456789"), request(A, 10)]
    assert fetcher.is_complete
    assert fetcher.next_deadline() == math.inf
    fetcher.drop()
    assert (fetcher.name, fetcher.progress) == (None, 10)


def test_offer_is_ignored_if_outdated_or_a_fetch_is_in_progress() -> None:
    fetcher = SnapshotFetcher(TIMEOUT_S)
    assert fetcher.handle_offer(A, NAME, 50, at(0.0)) == []
    fetcher = started_fetcher()
    assert fetcher.handle_offer(B, OTHER, 0, at(0.1)) == []
    assert fetcher.handle_offer(B, NAME, 0, at(0.1)) == []
    assert fetcher.name == NAME


def test_duplicate_misplaced_foreign_or_oversized_chunks_are_ignored() -> None:
    fetcher = started_fetcher()
    fetcher.handle_chunk(A, chunk(0, b"0123"), [], at(0.1))
    for wrong in (
        chunk(0, b"0123"),
        chunk(5, b"5"),
        chunk(4, b"456789x"),
        chunk(4, b"4", OTHER),
        chunk(3, b""),
    ):
        assert fetcher.handle_chunk(A, wrong, [], at(0.2)) == []
    assert fetcher.offset == 4
    assert SnapshotFetcher(TIMEOUT_S).handle_chunk(A, chunk(0, b"0"), [], at(0.0)) == []


def test_fetch_resumes_at_another_peer_if_the_source_lacks_the_snapshot() -> None:
    fetcher = started_fetcher()
    fetcher.handle_chunk(A, chunk(0, b"0123"), [], at(0.1))
    assert fetcher.handle_chunk(B, chunk(4, b""), [B, C], at(0.2)) == []  # it was not asked
    assert fetcher.handle_chunk(A, chunk(4, b""), [A, B], at(0.2)) == [request(B, 4)]
    assert fetcher.source == B


def test_fetch_switches_peers_on_disconnect_only_if_the_source_disconnected() -> None:
    fetcher = started_fetcher()
    assert fetcher.handle_disconnected(B, [A], at(0.1)) == []
    assert fetcher.handle_disconnected(A, [A, B], at(0.1)) == [request(B, 0)]
    assert fetcher.handle_disconnected(B, [], at(0.2)) == []
    assert fetcher.source is None
    assert fetcher.next_deadline() == math.inf


def test_fetch_without_a_source_tries_live_peers_and_then_a_new_offer() -> None:
    fetcher = started_fetcher()
    assert fetcher.handle_peer_alive(B, at(0.1)) == []  # it already has a source
    fetcher.handle_chunk(A, chunk(0, b""), [], at(0.2))
    assert fetcher.handle_peer_alive(A, at(0.3)) == []  # it said that it lacks it
    assert fetcher.handle_peer_alive(B, at(0.3)) == [request(B, 0)]
    fetcher.handle_chunk(B, chunk(0, b""), [A, B], at(0.4))
    assert fetcher.handle_offer(B, OTHER, 0, at(0.5)) == [request(B, 0, OTHER)]
    assert fetcher.name == OTHER


def test_peer_that_offers_the_snapshot_again_is_retried() -> None:
    fetcher = started_fetcher()
    fetcher.handle_chunk(A, chunk(0, b""), [], at(0.2))
    assert fetcher.handle_offer(A, NAME, 0, at(0.3)) == [request(A, 0)]


def test_timed_out_chunk_request_switches_peers_or_waits_for_a_live_one() -> None:
    fetcher = started_fetcher()
    assert fetcher.retry([A, B], at(TIMEOUT_S - 0.1)) == []
    assert fetcher.next_deadline() == TIMEOUT_S
    assert fetcher.retry([A, B], at(TIMEOUT_S)) == [request(B, 0)]
    assert fetcher.retry([B], at(2 * TIMEOUT_S)) == []
    assert fetcher.handle_peer_alive(B, at(2 * TIMEOUT_S)) == [request(B, 0)]


def test_newer_offer_replaces_only_a_stalled_fetch() -> None:
    fetcher = started_fetcher()
    fetcher.retry([A, B], at(TIMEOUT_S))
    fetcher.handle_chunk(B, chunk(0, b"0"), [], at(TIMEOUT_S))
    assert fetcher.handle_offer(A, OTHER, 0, at(TIMEOUT_S)) == []
    fetcher.retry([A, B], at(2 * TIMEOUT_S))
    assert fetcher.handle_offer(B, OTHER, 0, at(2 * TIMEOUT_S)) == [request(B, 0, OTHER)]
    assert (fetcher.name, fetcher.offset) == (OTHER, 0)


def trickle(fetcher: SnapshotFetcher, since: float, offset: int) -> None:
    """Let the only source, A, stall for one timeout and then send one chunk."""
    now = since + TIMEOUT_S
    fetcher.retry([A], at(now))
    fetcher.handle_peer_alive(A, at(now))
    assert fetcher.handle_chunk(A, chunk(offset, b"0"), [A], at(now)) != []


def test_very_slow_fetch_is_replaced_by_an_offer_from_another_peer() -> None:
    fetcher = started_fetcher()
    trickle(fetcher, 0.0, 0)
    assert fetcher.handle_offer(B, OTHER, 0, at(TIMEOUT_S)) == []  # an outage costs no progress
    trickle(fetcher, TIMEOUT_S, 1)
    assert fetcher.handle_offer(A, OTHER, 0, at(2 * TIMEOUT_S)) == []  # it would be no faster
    assert fetcher.handle_offer(B, OTHER, 0, at(2 * TIMEOUT_S)) == [request(B, 0, OTHER)]


def test_fetch_on_a_flapping_connection_is_replaced_by_a_newer_offer() -> None:
    fetcher = started_fetcher()
    for number in range(3):
        broken = (TIMEOUT_S - 0.1) * (number + 1)
        assert fetcher.handle_offer(B, OTHER, 0, at(broken)) == []
        assert fetcher.handle_disconnected(A, [], at(broken)) == []
        assert fetcher.handle_peer_alive(A, at(broken)) == [request(A, number)]
        assert fetcher.handle_chunk(A, chunk(number, b"0"), [A], at(broken)) != []
    older = SnapshotName(NAME.through - 1, 10, bytes(16))
    assert fetcher.handle_offer(B, older, 0, at(3 * TIMEOUT_S)) == []
    assert fetcher.handle_offer(B, OTHER, 0, at(3 * TIMEOUT_S)) == [request(B, 0, OTHER)]


def test_fetch_keeps_its_progress_across_brief_disconnects() -> None:
    fetcher = started_fetcher()
    for number in range(5):
        fetcher.handle_chunk(A, chunk(number, b"0"), [A], at(number))
        assert fetcher.handle_disconnected(A, [], at(number + 0.1)) == []
        assert fetcher.handle_peer_alive(A, at(number + 0.2)) == [request(A, number + 1)]
    assert fetcher.handle_offer(B, OTHER, 0, at(5.0)) == []


def test_fetch_resumed_at_another_peer_is_not_replaced() -> None:
    fetcher = started_fetcher()
    fetcher.handle_chunk(A, chunk(0, b"012345678"), [A, C], at(0.1))
    assert fetcher.handle_disconnected(A, [C], at(3.0)) == [request(C, 9)]
    assert fetcher.handle_offer(B, OTHER, 0, at(3.01)) == []
    assert fetcher.handle_chunk(C, chunk(9, b"9"), [C], at(3.1)) != []
    assert fetcher.is_complete


def test_fetch_that_progresses_a_third_of_the_time_is_not_replaced() -> None:
    fetcher, now = started_fetcher(), 0.0
    for number in range(9):
        now += 2.0  # in transit
        assert fetcher.handle_chunk(A, chunk(number, b"0"), [A], at(now)) != []
        now += 4.0  # no progress
        assert fetcher.handle_disconnected(A, [], at(now)) == []
        assert fetcher.handle_peer_alive(A, at(now)) == [request(A, number + 1)]
        assert fetcher.handle_offer(B, OTHER, 0, at(now)) == []


def test_sustained_progress_resets_the_stall_time() -> None:
    fetcher = started_fetcher()
    trickle(fetcher, 0.0, 0)
    for number in range(1, 5):
        now = TIMEOUT_S * (1 + number / 4)
        fetcher.handle_chunk(A, chunk(number, b"0"), [A], at(now))
    trickle(fetcher, 2 * TIMEOUT_S, 5)
    assert fetcher.handle_offer(B, OTHER, 0, at(3 * TIMEOUT_S)) == []
    assert fetcher.name == NAME


def test_stall_tolerance_doubles_after_each_replaced_fetch() -> None:
    fetcher, now, waits = started_fetcher(), 0.0, []
    names = [NAME, OTHER, SnapshotName(70, 99, bytes(16)), SnapshotName(80, 99, bytes(16))]
    for name, later in pairwise(names):
        helper, other = (A, B) if name in {NAME, names[2]} else (B, A)
        count = 0
        while fetcher.name == name:
            now += TIMEOUT_S
            fetcher.retry([helper], at(now))
            fetcher.handle_peer_alive(helper, at(now))
            fetcher.handle_chunk(helper, chunk(count, b"0", name), [helper], at(now))
            count += 1
            fetcher.handle_offer(other, later, 0, at(now))
        waits.append(count)
    assert waits == [2, 4, 8]


def test_new_offer_is_accepted_after_the_only_source_dies() -> None:
    fetcher = started_fetcher()
    fetcher.retry([B], at(TIMEOUT_S))
    fetcher.handle_chunk(B, chunk(0, b""), [B], at(TIMEOUT_S))
    assert fetcher.source is None
    assert fetcher.handle_offer(B, OTHER, 0, at(TIMEOUT_S + 1)) == [request(B, 0, OTHER)]


def test_corrupt_snapshot_is_refetched_only_after_a_delay() -> None:
    fetcher = started_fetcher()
    fetcher.handle_corrupt(OTHER, at(0.1))
    assert fetcher.name == NAME
    fetcher.handle_corrupt(NAME, at(0.1))
    assert fetcher.handle_offer(B, NAME, 0, at(0.2)) == []
    assert fetcher.handle_offer(B, NAME, 0, at(0.1 + FAILURE_PAUSE_S)) == [request(B, 0)]


def test_completed_fetch_ignores_events_while_awaiting_verification() -> None:
    fetcher = started_fetcher()
    fetcher.handle_chunk(A, chunk(0, b"0123456789"), [], at(0.1))
    assert fetcher.handle_disconnected(A, [B], at(0.2)) == []
    assert fetcher.handle_chunk(A, chunk(0, b"0123456789"), [], at(0.2)) == []
    assert fetcher.handle_offer(B, OTHER, 0, at(0.2)) == []
    assert fetcher.name == NAME


# --- random event sequences ---


@dataclass
class SnapshotSources:
    """Three sources of one snapshot, on a network that drops, duplicates and reorders."""

    data: bytes
    has: set[int]
    stored: bytearray = field(default_factory=bytearray)
    on_way: list[tuple[int, SnapshotRequest]] = field(default_factory=list)
    chunks: list[tuple[int, SnapshotChunk]] = field(default_factory=list)

    def run(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, StoreChunk):
                assert effect.offset == len(self.stored), "a piece where it does not belong"
                self.stored += effect.data
            else:
                assert isinstance(effect, Send)
                assert isinstance(effect.message, SnapshotRequest)
                self.on_way.append((effect.to, effect.message))

    def serve(self, index: int, length: int) -> None:
        node, wanted = self.on_way.pop(index % len(self.on_way))
        end = wanted.offset + length
        data = self.data[wanted.offset : end] if node in self.has else b""
        if wanted.offset < wanted.name.size:
            self.chunks.append((node, SnapshotChunk(wanted.name, wanted.offset, data)))


VOTERS = [A, B, C]


def act(
    world: SnapshotSources,
    fetcher: SnapshotFetcher,
    action: str,
    index: int,
    length: int,
    now: Instant,
) -> list[Effect]:
    """Apply one action and return the fetcher's effects."""
    voter = VOTERS[index % 3]
    if action == "serve" and world.on_way:
        world.serve(index, length)
    if action in {"deliver", "repeat"} and world.chunks:
        node, piece = world.chunks[index % len(world.chunks)]
        if action == "deliver":
            world.chunks.remove((node, piece))
        return fetcher.handle_chunk(VOTERS[node - 1], piece, VOTERS, now)
    if action == "lose":
        world.on_way.clear()
    if action == "lack":
        world.has.discard(voter.node)
    if action == "break":
        return fetcher.handle_disconnected(voter, VOTERS, now)
    if action == "wait":
        return fetcher.retry(VOTERS, now)
    return fetcher.handle_peer_alive(voter, now) if action == "alive" else []


ACTIONS = st.lists(
    st.tuples(
        st.sampled_from(["serve", "deliver", "repeat", "lose", "break", "lack", "wait", "alive"]),
        st.integers(0, 5),
        st.integers(1, 7),
    ),
    max_size=60,
)


@given(st.binary(min_size=1, max_size=40), ACTIONS)
def test_fetch_stores_each_byte_once_and_completes_after_faults_end(
    data: bytes, actions: list[tuple[str, int, int]]
) -> None:
    name = SnapshotName(9, len(data), bytes(16))
    world, fetcher, now = SnapshotSources(data, {1, 2, 3}), SnapshotFetcher(TIMEOUT_S), 0.0
    world.run(fetcher.handle_offer(A, name, 0, at(now)))
    for action, index, length in actions:
        now += TIMEOUT_S if action == "wait" else 0
        world.run(act(world, fetcher, action, index, length, at(now)))
    world.has = {1, 2, 3}
    for _ in range(4 * len(data) + 40):
        now += TIMEOUT_S
        world.run(fetcher.retry(VOTERS, at(now)))
        world.run(fetcher.handle_peer_alive(C, at(now)))
        world.run(fetcher.handle_offer(C, name, 0, at(now)))
        while world.on_way:
            world.serve(0, 5)
        while world.chunks:
            node, piece = world.chunks.pop(0)
            world.run(fetcher.handle_chunk(VOTERS[node - 1], piece, VOTERS, at(now)))
    assert bytes(world.stored) == data
    assert fetcher.is_complete
    assert fetcher.progress == len(data)


def test_chunk_that_is_arriving_slowly_is_not_requested_again_for_a_bounded_time() -> None:
    fetcher = started_fetcher()
    fetcher.handle_receiving(B, at(4.0))
    assert fetcher.next_deadline() == TIMEOUT_S
    fetcher.handle_receiving(A, at(4.0))
    assert fetcher.next_deadline() == 4.0 + TIMEOUT_S
    fetcher.handle_receiving(A, at(49.0))
    assert fetcher.next_deadline() == 10 * TIMEOUT_S
