"""Two diverged nodes identify the command whose results differ, despite missing data."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from paxos.core.divergence.result_diff import (
    EXCHANGE_MESSAGES_MAX,
    RESULT_BYTES_MAX,
    RESULT_REPEATS,
    Difference,
    Differences,
)
from paxos.core.ids import RequestName, Voter
from paxos.core.messages import GaveResults, Malformed, OpenSession, Proved, Submit

A, B = Voter(1, 101), Voter(2, 102)

SUBMISSIONS = (
    OpenSession(3),
    Submit(5, 1, 0, "m", (b"a", b"b")),
    Proved("anna"),
    Submit(6, 9, 0, "m", (b"c",)),
    Submit(5, 3, 0, "m", (b"d",)),
)
GAVE = [b"8 [(3, 7)]", b"5 3", b"1", b"2", b"3", b"6 1 anna", b"4"]


def node(*results: bytes, submissions: Iterable[object] = SUBMISSIONS) -> Differences:
    return Differences(lambda _: list(results), lambda _: submissions)  # type: ignore[arg-type]


def talk(one: Differences, other: Differences, times: int = 10) -> int:
    """Exchange pending messages in both directions and return how many were sent."""
    said = 0
    for _ in range(times):
        for speaker, listener, me, to in ((one, other, A, B), (other, one, B, A)):
            told = speaker.tell(to, 8)
            if told is not None:
                said += 1
                listener.heard(me, told)
    return said


@pytest.mark.parametrize(
    ("position", "name", "command"),
    [(3, RequestName(5, 2), b"b"), (4, RequestName(5, 3), b"d"), (6, RequestName(6, 9), b"c")],
)
def test_both_nodes_learn_the_first_command_that_differs_and_both_results(
    position: int, name: RequestName, command: bytes
) -> None:
    other_results = [*GAVE[:position], b"x" * 2 * RESULT_BYTES_MAX, *GAVE[position + 1 :]]
    one, other = node(*GAVE), node(*other_results)
    assert talk(one, other) <= 2 * RESULT_REPEATS + 2
    there = b"x" * RESULT_BYTES_MAX
    assert one.found == {B: Difference(8, name, command, GAVE[position], there)}
    assert other.found == {A: Difference(8, name, command, there, GAVE[position])}
    assert not one.wait()
    assert not other.wait()
    one.forget(B)
    assert one.found == {}


def test_results_are_told_although_the_log_does_not_say_any_more_whose_they_were() -> None:
    for submissions in ((), (*SUBMISSIONS, Malformed(5, 4), Submit(5, 5, 0, "m", (b"e",)))):
        one = node(*GAVE, submissions=submissions)
        other = node(*GAVE[:2], b"x", *GAVE[3:], submissions=submissions)
        talk(one, other)
        assert one.found == {B: Difference(8, None, b"", b"1", b"x")}


def test_nodes_that_gave_another_number_of_results_name_no_command() -> None:
    one, other = node(*GAVE), node(GAVE[0], b"5 1", b"1")
    talk(one, other)
    assert one.found == {B: Difference(8, None, b"", b"5 3", b"5 1")}


def test_node_that_has_forgotten_its_results_is_not_waited_for() -> None:
    one, other = node(*GAVE), node()
    talk(one, other, 1)
    assert one.found == other.found == {}
    assert not one.wait()
    assert not other.wait()


def test_silent_node_is_waited_for_for_so_many_heartbeats_and_no_longer() -> None:
    target = node(*GAVE)
    said = [target.tell(B, 8) for _ in range(EXCHANGE_MESSAGES_MAX + 5)]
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
def test_nonsense_is_borne_and_the_next_slot_begins_anew(nonsense: GaveResults) -> None:
    one, other = node(*GAVE), node(*GAVE[:2], b"x", *GAVE[3:])
    one.heard(B, nonsense)
    one.tell(B, 7)
    talk(one, other)
    assert one.found[B].there == b"x"
