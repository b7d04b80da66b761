"""Two diverged nodes identify the command whose results differ, despite missing data."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from paxos.core.ids import RequestName, Voter
from paxos.core.messages import GaveResults, Malformed, OpenSession, Proved, Submit
from paxos.core.serving.divergence.result_diff import (
    EXCHANGE_MESSAGES_MAX,
    RESULT_BYTES_MAX,
    RESULT_SEND_COUNT,
    Difference,
    ResultComparator,
)

A, B = Voter(1, 101), Voter(2, 102)

SUBMISSIONS = (
    OpenSession(3),
    Submit(5, 1, 0, "m", (b"a", b"b")),
    Proved("anna"),
    Submit(6, 9, 0, "m", (b"c",)),
    Submit(5, 3, 0, "m", (b"d",)),
)
RESULTS = [b"8 [(3, 7)]", b"5 3", b"1", b"2", b"3", b"6 1 anna", b"4"]


def node(*results: bytes, submissions: Iterable[object] = SUBMISSIONS) -> ResultComparator:
    return ResultComparator(lambda _: list(results), lambda _: submissions)  # type: ignore[arg-type]


def exchange(one: ResultComparator, other: ResultComparator, times: int = 10) -> int:
    """Exchange pending messages in both directions and return how many were sent."""
    said = 0
    for _ in range(times):
        for speaker, listener, me, to in ((one, other, A, B), (other, one, B, A)):
            told = speaker.next_message(to, 8)
            if told is not None:
                said += 1
                listener.on_results(me, told)
    return said


@pytest.mark.parametrize(
    ("position", "name", "command"),
    [(3, RequestName(5, 2), b"b"), (4, RequestName(5, 3), b"d"), (6, RequestName(6, 9), b"c")],
)
def test_both_nodes_learn_the_first_diverged_command_and_its_results(
    position: int, name: RequestName, command: bytes
) -> None:
    other_results = [*RESULTS[:position], b"x" * 2 * RESULT_BYTES_MAX, *RESULTS[position + 1 :]]
    one, other = node(*RESULTS), node(*other_results)
    assert exchange(one, other) <= 2 * RESULT_SEND_COUNT + 2
    there = b"x" * RESULT_BYTES_MAX
    assert one.differences_by_peer == {B: Difference(8, name, command, RESULTS[position], there)}
    assert other.differences_by_peer == {A: Difference(8, name, command, there, RESULTS[position])}
    assert not one.wait()
    assert not other.wait()
    one.forget(B)
    assert one.differences_by_peer == {}


def test_differing_results_are_reported_even_if_the_command_is_unknown() -> None:
    for submissions in ((), (*SUBMISSIONS, Malformed(5, 4), Submit(5, 5, 0, "m", (b"e",)))):
        one = node(*RESULTS, submissions=submissions)
        other = node(*RESULTS[:2], b"x", *RESULTS[3:], submissions=submissions)
        exchange(one, other)
        assert one.differences_by_peer == {B: Difference(8, None, b"", b"1", b"x")}


def test_differing_result_counts_are_reported_without_a_command() -> None:
    one, other = node(*RESULTS), node(RESULTS[0], b"5 1", b"1")
    exchange(one, other)
    assert one.differences_by_peer == {B: Difference(8, None, b"", b"5 3", b"5 1")}


def test_exchange_ends_if_the_peer_no_longer_has_its_results() -> None:
    one, other = node(*RESULTS), node()
    exchange(one, other, 1)
    assert one.differences_by_peer == other.differences_by_peer == {}
    assert not one.wait()
    assert not other.wait()


def test_exchange_with_an_unresponsive_peer_ends_at_the_message_limit() -> None:
    target = node(*RESULTS)
    said = [target.next_message(B, 8) for _ in range(EXCHANGE_MESSAGES_MAX + 5)]
    assert sum(each is not None for each in said) == EXCHANGE_MESSAGES_MAX
    assert not target.wait()


@pytest.mark.parametrize(
    "nonsense",
    [
        GaveResults(8, b"", 99, b"x"),
        GaveResults(8, b"odd", 0, b""),
        GaveResults(8, b"\0" * 800, 0, b""),
        GaveResults(2**60, b"", 1, b""),
    ],
)
def test_invalid_message_does_not_break_the_next_exchange(nonsense: GaveResults) -> None:
    one, other = node(*RESULTS), node(*RESULTS[:2], b"x", *RESULTS[3:])
    one.on_results(B, nonsense)
    one.next_message(B, 7)
    exchange(one, other)
    assert one.differences_by_peer[B].there == b"x"


def test_diverged_node_waits_a_limited_time_for_a_peer_whose_exchange_has_not_begun() -> None:
    one = node(*RESULTS)
    assert all(one.wait([B]) for _ in range(2 * EXCHANGE_MESSAGES_MAX))
    assert not one.wait([B])
