"""Linearizability models that are derived from a state machine."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

import pytest

from jepsen_like.checkers.linearizability import check
from jepsen_like.checkers.state_machines import StateMachineModel, Verb
from jepsen_like.history import HistoryError
from jepsen_like.workload.registers import Registers, operation
from paxos.core.state_machine import CommandFailed, Stamp
from tests.jepsen_like.checkers.brute_force import is_linearizable
from tests.jepsen_like.checkers.history_builder import HistoryBuilder
from tests.jepsen_like.checkers.random_histories import random_history


class ListMachine:
    """A list, as a state machine."""

    def __init__(self) -> None:
        self.elements: list[bytes] = []

    def apply(self, command: bytes, at: Stamp) -> bytes:
        if command == b"bad":
            raise CommandFailed("refused")
        if command == b"careless":
            raise ZeroDivisionError
        if command == b"typo":
            return self.elemnts
        self.elements.append(command)
        return b"%d" % len(self.elements)

    def query(self, query: bytes) -> bytes:
        return b",".join(self.elements)

    def snapshot(self) -> Iterable[bytes]:
        yield from self.elements

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.elements = list(chunks)


def list_model() -> StateMachineModel:
    return StateMachineModel(
        ListMachine,
        {
            "append": Verb(lambda element: str(element).encode()),
            "read": Verb(
                lambda _: b"",
                lambda answer: [
                    True if each == b"True" else int(each) for each in answer.split(b",") if each
                ],
                is_query=True,
            ),
        },
        name="list machine",
    )


@pytest.mark.parametrize("seed", range(150))
def test_state_machine_model_matches_brute_force(seed: int) -> None:
    history = random_history("append", Random(seed))
    result = check(history, list_model())
    if result.verdict != "unknown":
        assert (result.verdict == "yes") == is_linearizable(history, "append")
        assert result.model == "list machine"


def registers_model() -> StateMachineModel:
    def increment(key: str) -> bytes:
        return operation(b"i", key.encode())

    verbs = {"increment": Verb(increment, int), "count": Verb(increment, int, is_query=True)}
    return StateMachineModel(Registers, verbs)


def test_model_checks_command_results() -> None:
    hand = HistoryBuilder().done(1, "increment", "a", 1).done(1, "increment", "b", 1)
    assert check(hand.done(1, "increment", "a", 2).history, registers_model()).verdict == "yes"
    assert check(hand.done(1, "increment", "a", 2).history, registers_model()).verdict == "no"


def test_model_detects_a_lost_increment() -> None:
    hand = HistoryBuilder().invoke(1, "increment", "a").info(1).done(2, "increment", "a", 1)
    assert check(hand.done(2, "count", "a", 2).history, registers_model()).verdict == "yes"
    assert check(hand.done(2, "count", "a", 1).history, registers_model()).verdict == "no"


@pytest.mark.parametrize("command", ["bad", "careless"])
def test_success_of_a_command_that_the_state_machine_rejects_is_a_violation(command: str) -> None:
    hand = HistoryBuilder().done(1, "append", 1).done(1, "append", command)
    assert check(hand.history, list_model()).verdict == "no"


def test_unencodable_argument_raises_history_error() -> None:
    with pytest.raises(HistoryError, match="cannot encode"):
        check(HistoryBuilder().done(1, "increment", 7, 1).history, registers_model())


@pytest.mark.parametrize(
    ("command", "verdict", "exception"),
    [("careless", "no", "ZeroDivisionError"), ("typo", "unknown", "elemnts")],
)
def test_exception_in_the_model_is_named_with_its_line(
    command: str, verdict: str, exception: str
) -> None:
    result = check(HistoryBuilder().done(1, "append", command).history, list_model())
    assert result.verdict == verdict
    assert exception in result.reason
    assert f"{__file__}:" in result.reason


def test_command_failed_in_the_model_is_not_called_a_bug() -> None:
    assert (
        "bug" not in check(HistoryBuilder().done(1, "append", "bad").history, list_model()).reason
    )
