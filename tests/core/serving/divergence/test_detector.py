"""Divergence detection: a quorum identifies the faulty node, and bisection finds the slot."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.config import Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.core.messages import NO_DIGEST, SnapshotName, StateDigest
from paxos.core.serving.divergence.detector import (
    BISECTION_STEPS_MAX,
    SNAPSHOT_DIGESTS_MAX,
    DivergenceDetector,
    find_opposing_majority,
)

VOTERS = [Voter(n, 100 + n) for n in range(1, 7)]
A, B, C, D, E, F = VOTERS
THREE = [Configuration(1, Quorums.majority([A, B, C]))]


def name(slot: int, digest: bytes = b"good") -> SnapshotName:
    return SnapshotName(slot, 1, digest)


def no_digest(_: int) -> None:
    return None


def receive_digest(target: DivergenceDetector, voter: Voter, slot: int, digest: bytes) -> bool:
    return target.on_digests(voter, StateDigest(slot, digest), NO_DIGEST, no_digest)


def test_digest_mismatch_stops_the_node_only_if_a_quorum_disagrees() -> None:
    target = DivergenceDetector(A, name(10))
    assert not receive_digest(target, B, 10, b"good")
    assert receive_digest(target, B, 10, b"bad!")
    assert target.stop_reason(THREE) == ""
    assert receive_digest(target, C, 10, b"bad!")
    assert "at slot 10 differs from that of nodes 2, 3" in target.stop_reason(THREE)


def test_disagreeing_minority_does_not_stop_the_node() -> None:
    five = [Configuration(1, Quorums.majority([A, B, C, D, E]))]
    target = DivergenceDetector(A, name(10))
    receive_digest(target, B, 10, b"bad!")
    receive_digest(target, C, 10, b"bad!")
    assert target.stop_reason(five) == ""


def test_digests_of_different_slots_are_not_compared() -> None:
    target = DivergenceDetector(A, name(10))
    for voter in (B, C):
        assert not receive_digest(target, voter, 9, b"bad!")
    assert target.stop_reason(THREE) == ""


def test_early_peer_digest_is_compared_once_the_local_snapshot_is_saved() -> None:
    target = DivergenceDetector(A, None)
    for voter in (B, C):
        assert not receive_digest(target, voter, 10, b"bad!")
    target.on_snapshot_saved(name(10))
    assert receive_digest(target, B, 0, b"")
    assert target.stop_reason(THREE)


def test_peers_that_disagree_with_each_other_do_not_stop_the_node() -> None:
    target = DivergenceDetector(A, name(10))
    receive_digest(target, B, 10, b"bad!")
    receive_digest(target, C, 10, b"evil")
    assert target.stop_reason(THREE) == ""


def test_small_diverged_quorum_does_not_stop_the_majority() -> None:
    six = [Configuration(1, Quorums(frozenset(VOTERS), 5, 2))]
    right, wrong = DivergenceDetector(A, name(10)), DivergenceDetector(F, name(10, b"bad!"))
    for voter in (B, C, D):
        receive_digest(right, voter, 10, b"good")
        receive_digest(wrong, voter, 10, b"good")
    receive_digest(right, E, 10, b"bad!")
    receive_digest(right, F, 10, b"bad!")
    receive_digest(wrong, E, 10, b"bad!")
    receive_digest(wrong, A, 10, b"good")
    assert right.stop_reason(six) == ""
    assert "nodes 1, 2, 3, 4" in wrong.stop_reason(six)


def test_disagreeing_majority_is_required_in_every_active_configuration() -> None:
    differing = {B: b"bad", C: b"bad"}
    other = Configuration(2, Quorums.majority([A, B, D]))
    assert find_opposing_majority(differing, {A}, THREE) == (B, C)
    assert find_opposing_majority(differing, {A}, [*THREE, other]) == ()
    assert find_opposing_majority(differing, {A, D}, THREE) == (B, C)  # D has no vote there


def test_diverged_nonvoter_stops() -> None:
    target = DivergenceDetector(D, name(10, b"bad!"))
    receive_digest(target, A, 10, b"good")
    receive_digest(target, B, 10, b"good")
    assert target.stop_reason(THREE)


def test_digests_of_a_removed_node_are_not_compared() -> None:
    target = DivergenceDetector(A, name(10))
    receive_digest(target, B, 10, b"bad!")
    target.on_digests(B, NO_DIGEST, StateDigest(5, b"x"), lambda _: b"y")
    assert target.diverged_peers == {B: 5}
    target.forget(B)
    assert target.diverged_peers == {}
    assert not receive_digest(target, B, 0, b"")


def test_retained_snapshot_digests_are_limited() -> None:
    target = DivergenceDetector(A, None)
    for slot in range(1, 100):
        target.on_snapshot_saved(name(slot))
        receive_digest(target, B, slot, b"good")
    assert len(target._local_digests) == SNAPSHOT_DIGESTS_MAX
    assert len(target._peer_digests[B]) == SNAPSHOT_DIGESTS_MAX


def results(wrong_from: int, known_from: int, last: int, wrong: bool):  # type: ignore[no-untyped-def]
    def at(slot: int) -> bytes | None:
        if not known_from <= slot <= last:
            return None
        return b"%d" % slot if slot < wrong_from or not wrong else b"!%d" % slot

    return at


@pytest.mark.slow
@given(st.integers(1, 5000), st.integers(0, 3000), st.integers(0, 2000))
def test_bisection_finds_the_first_diverged_slot(first: int, more: int, lost: int) -> None:
    """Three nodes exchange heartbeats; one went wrong at ``first``."""
    last = first + more
    known_from = max(1, first - lost)  # what is remembered begins at or below it
    nodes = {voter: DivergenceDetector(voter, None) for voter in (A, B, C)}
    at = {v: results(first, known_from, last, v == C) for v in nodes}
    for _ in range(BISECTION_STEPS_MAX):
        for sender, receiver in permutations(nodes, 2):
            told = nodes[sender].digest_to_send(receiver, last, at[sender])
            nodes[receiver].on_digests(sender, NO_DIGEST, told, at[receiver])
        if nodes[C].stop_reason(THREE):
            break
    assert nodes[A].stop_reason(THREE) == nodes[B].stop_reason(THREE) == ""
    if known_from < first or first == 1:
        assert nodes[C].stop_reason(THREE).endswith(f"; slot {first} is the first to differ")
    else:
        assert nodes[A].diverged_peers == {C: first}


def test_node_with_a_diverged_snapshot_stops_even_if_bisection_fails() -> None:
    target = DivergenceDetector(A, name(10))
    for _ in range(BISECTION_STEPS_MAX + 1):
        for voter in (B, C):
            differs = StateDigest(8, b"theirs")
            target.on_digests(voter, StateDigest(10, b"bad!"), differs, lambda slot: b"mine")
        if why := target.stop_reason(THREE):
            break
    assert "one of the slots 1 to 8" in why
    assert target._comparison_count > BISECTION_STEPS_MAX


def test_digests_above_a_known_divergence_are_ignored() -> None:
    target = DivergenceDetector(A, None)
    for slot in (8, 9):
        target.on_digests(B, NO_DIGEST, StateDigest(slot, b"theirs"), lambda _: b"mine")
    target.on_digests(B, NO_DIGEST, StateDigest(9, b"mine"), lambda _: b"mine")
    assert target.diverged_peers == {B: 8}
    assert target.agreed_through == 0


def test_results_are_confirmed_up_to_the_highest_slot_that_a_peer_agrees_on() -> None:
    target = DivergenceDetector(A, None)
    for voter, slot in ((B, 7), (C, 9)):
        target.on_digests(voter, NO_DIGEST, StateDigest(slot, b"mine"), lambda _: b"mine")
    assert target.agreed_through == 9
    target.forget(C)
    assert target.agreed_through == 7


def test_node_without_divergence_sends_the_digest_of_its_last_applied_slot() -> None:
    target = DivergenceDetector(A, None)
    assert target.digest_to_send(None, 0, no_digest) == NO_DIGEST
    assert target.digest_to_send(B, 7, lambda slot: b"%d" % slot) == StateDigest(7, b"7")


def test_one_digest_mismatch_stops_the_node_if_another_peer_was_rolled_back() -> None:
    """Either may hold the true value, because the rolled-back node helped the other to decide."""
    target = DivergenceDetector(A, name(10))
    target.on_rollback(C)
    assert target.stop_reason(THREE) == ""
    receive_digest(target, B, 10, b"bad!")
    why = target.stop_reason(THREE)
    assert "node 3 went back to an older copy" in why
    assert "node 2 decided values that conflict" in why


def test_first_diverged_slot_is_reported_once_the_previous_slot_matches() -> None:
    target = DivergenceDetector(A, None)
    for slot, digest in ((8, b"theirs"), (7, b"mine")):
        assert target.stop_reason(THREE) == ""
        for voter in (B, C):
            target.on_digests(voter, NO_DIGEST, StateDigest(slot, digest), lambda _: b"mine")
    assert target.stop_reason(THREE).endswith("; slot 8 is the first to differ")


def test_bisection_skips_slots_whose_digests_were_discarded() -> None:
    target = DivergenceDetector(A, None)
    target.on_digests(B, NO_DIGEST, StateDigest(64, b"theirs"), lambda _: b"mine")

    def at(slot: int) -> bytes | None:
        return b"%d" % slot if slot >= 50 else None

    told = [target.digest_to_send(B, 64, at) for _ in range(2)]
    assert told == [StateDigest(56, b"56"), StateDigest(64, b"64")]


def test_diverged_rolled_back_peer_does_not_stop_the_node() -> None:
    target = DivergenceDetector(A, name(10))
    target.on_rollback(C)
    target.on_digests(C, StateDigest(10, b"bad!"), StateDigest(9, b"theirs"), lambda _: b"mine")
    assert target.stop_reason(THREE) == ""
