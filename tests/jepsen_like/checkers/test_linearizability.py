"""Edge cases of the linearizability checker.

Each test has a history on which a typical checker bug gives the wrong verdict. Linearizable
histories alone would not catch a checker that accepts everything.
"""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from benchmarks.checker import random_register_history
from jepsen_like.checkers.linearizability import MODELS, Budget, check
from jepsen_like.history import NEMESIS, Entry, HistoryError
from tests.jepsen_like.checkers.history_builder import HistoryBuilder


def verdict(hand: HistoryBuilder, model: str) -> str:
    return check(hand.history, model).verdict


def test_indeterminate_write_may_take_effect_much_later() -> None:
    hand = (
        HistoryBuilder().invoke(1, "write", 1).info(1).done(2, "write", 2).done(2, "read", None, 2)
    )
    assert verdict(hand.done(2, "read", None, 1), "cas-register") == "yes"
    assert verdict(hand.done(2, "read", None, 2), "cas-register") == "no"


def test_indeterminate_write_may_never_take_effect() -> None:
    hand = HistoryBuilder().invoke(1, "write", 1).info(1).done(2, "read", None, None)
    assert verdict(hand, "cas-register") == "yes"


def test_invocation_without_response_counts_as_indeterminate() -> None:
    hand = HistoryBuilder().invoke(1, "write", 1).done(2, "read", None, 1)
    result = check(hand.history, "cas-register")
    assert (result.verdict, result.operations, result.unknown_outcome) == ("yes", 2, 1)


def test_indeterminate_write_cannot_take_effect_before_its_invocation() -> None:
    hand = HistoryBuilder().done(2, "read", None, 1).invoke(1, "write", 1).info(1)
    assert verdict(hand, "cas-register") == "no"


def test_read_of_a_failed_write_is_a_violation() -> None:
    hand = HistoryBuilder().invoke(1, "write", 1).fail(1, "not leader").done(2, "read", None, 1)
    assert verdict(hand, "cas-register") == "no"


def test_failed_compare_and_set_does_not_imply_a_mismatch() -> None:
    hand = (
        HistoryBuilder()
        .done(1, "write", 1)
        .invoke(1, "cas", [1, 2])
        .fail(1)
        .done(1, "read", None, 1)
    )
    assert verdict(hand, "cas-register") == "yes"


def test_read_that_failed_with_a_timeout_is_ignored() -> None:
    hand = HistoryBuilder().done(1, "write", 1).invoke(2, "read").fail(2, "timed out")
    assert verdict(hand.done(2, "read", None, 1), "cas-register") == "yes"


def test_barely_overlapping_operations_are_concurrent() -> None:
    """The read is invoked in the entry before the write's answer, and answered after it."""
    hand = HistoryBuilder().invoke(1, "write", 1).invoke(2, "read").ok(1).ok(2, None)
    assert verdict(hand, "cas-register") == "yes"
    apart = HistoryBuilder().invoke(1, "write", 1).ok(1).invoke(2, "read").ok(2, None)
    assert verdict(apart, "cas-register") == "no"


def test_barely_overlapping_operations_are_concurrent_without_the_fast_path() -> None:
    """Writing a value twice disables the fast path."""
    hand = HistoryBuilder().done(1, "write", 1).done(1, "write", 2)
    hand.invoke(1, "write", 1).invoke(2, "read").ok(1).ok(2, 2)
    assert verdict(hand, "cas-register") == "yes"
    apart = HistoryBuilder().done(1, "write", 1).done(1, "write", 2)
    apart.invoke(1, "write", 1).ok(1).invoke(2, "read").ok(2, 2)
    assert verdict(apart, "cas-register") == "no"


@pytest.mark.parametrize(
    ("model", "f", "first"),
    [
        ("cas-register", "read", None),
        ("kv", "read", None),
        ("kv-append", "get", ""),
        ("append", "read", []),
        ("set", "read", []),
        ("counter", "read", 0),
        ("queue", "dequeue", None),
    ],
)
def test_first_read_must_return_the_initial_value_of_the_model(
    model: str, f: str, first: Any
) -> None:
    values: tuple[Any, ...] = (None, "", [], 0, False)
    for value in values:
        expected = "yes" if value == first and type(value) is type(first) else "no"
        assert verdict(HistoryBuilder().done(1, f, None, value), model) == expected


def test_values_are_compared_as_json_so_true_differs_from_1() -> None:
    hand = HistoryBuilder().done(1, "write", 1)
    assert verdict(HistoryBuilder().done(1, "write", 1).done(1, "read", None, True), "kv") == "no"
    assert verdict(hand.done(1, "read", None, 1.0), "kv") == "yes"


def hard_history() -> list[Entry]:
    """Return a queue history that is very slow to check: every value occurs three times."""
    hand = HistoryBuilder()
    for process in range(60):
        hand.invoke(process, "enqueue", process % 20)
    for process in range(60):
        hand.ok(process)
    for number in range(58):
        hand.done(99, "dequeue", None, number * 7 % 20)
    return hand.done(99, "dequeue", None, 1).history


def test_verdict_is_unknown_when_the_time_limit_is_exceeded() -> None:
    result = check(hard_history(), "queue", Budget(seconds=0.0))
    assert result.verdict == "unknown"
    assert "time" in result.reason


def test_verdict_is_unknown_when_the_memory_limit_is_exceeded() -> None:
    result = check(hard_history(), "queue", Budget(memory_bytes=100_000))
    assert result.verdict == "unknown"
    assert "memory" in result.reason


def test_expensive_key_does_not_hide_a_violation_on_another_key() -> None:
    hard = [entry._replace(key="hard") for entry in hard_history()]
    twice = (
        HistoryBuilder().done(1, "enqueue", 1).done(1, "enqueue", 1)
    )  # so that it takes a search
    wrong = [
        entry._replace(key="wrong", process=99)
        for entry in twice.done(1, "dequeue", None, 2).history
    ]
    result = check([*hard, *wrong], "queue", Budget(seconds=3))
    assert (result.verdict, result.key) == ("no", "wrong")
    assert result.entry == len(hard) + 5


@pytest.mark.parametrize("model", MODELS)
def test_verdict_is_unknown_without_successful_operations(model: str) -> None:
    assert check([], model).verdict == "unknown"
    f = min(MODELS[model]().functions)
    argument: Any = "x" if model == "kv-append" else [0, 1] if f == "cas" else 1
    hand = (
        HistoryBuilder().invoke(1, f, argument).fail(1, "overloaded").invoke(1, f, argument).info(1)
    )
    assert verdict(hand, model) == "unknown"


def test_key_count_includes_failed_and_indeterminate_operations() -> None:
    hand = (
        HistoryBuilder()
        .done(1, "write", 1, None, "a")
        .invoke(1, "write", 1, "b")
        .fail(1, "overloaded")
    )
    hand.invoke(1, "read", None, "c").fail(1, "timeout").invoke(1, "read", None, "d").info(1)
    assert check(hand.history, "kv").keys == 4


def test_verdict_is_unknown_with_only_nemesis_entries() -> None:
    result = check([Entry(NEMESIS, "info", "kill", None, "n1", 0)], "counter")
    assert (result.verdict, result.operations) == ("unknown", 0)


def test_set_read_with_a_duplicate_is_a_violation() -> None:
    hand = HistoryBuilder().done(1, "add", 1).done(1, "add", 2)
    assert verdict(hand, "set") == "yes"
    assert verdict(hand.done(1, "read", None, [2, 1]), "set") == "yes"
    assert verdict(hand.done(1, "read", None, [1, 2, 1]), "set") == "no"


def test_list_read_with_a_duplicate_is_a_violation() -> None:
    hand = HistoryBuilder().done(1, "append", 1).done(1, "append", 2)
    assert verdict(hand, "append") == "yes"
    assert verdict(hand.done(1, "read", None, [1, 2, 2]), "append") == "no"


def test_set_read_missing_an_added_element_is_a_violation() -> None:
    assert verdict(HistoryBuilder().done(1, "add", 1).done(1, "read", None, []), "set") == "no"


def test_lock_granted_to_two_holders_is_a_violation() -> None:
    hand = HistoryBuilder().done(1, "acquire", None, 1)
    assert verdict(hand, "mutex") == "yes"
    assert verdict(hand.done(2, "acquire", None, 2), "mutex") == "no"


def test_lock_token_that_does_not_increase_is_a_violation() -> None:
    hand = HistoryBuilder().done(1, "acquire", None, 5).done(1, "release", 5)
    assert verdict(hand, "mutex") == "yes"
    assert verdict(hand.done(2, "acquire", None, 5), "mutex") == "no"


@pytest.mark.parametrize("names", [(None, None), ("n1", "n2"), (2, 1), ({"id": 1}, {"id": 2})])
def test_lock_without_tokens_is_checked_for_exclusion(names: tuple[object, object]) -> None:
    one, other = names
    hand = HistoryBuilder().done(1, "acquire", one, one).done(1, "release", one, one)
    result = check(hand.done(2, "acquire", other, other).history, "mutex")
    assert result.verdict == "yes"
    assert "only mutual exclusion" in result.reason
    assert verdict(hand.invoke(2, "release", other).info(2).done(1, "acquire"), "mutex") == "yes"
    assert verdict(hand.done(3, "acquire", other, other), "mutex") == "no"


def test_release_of_a_free_lock_is_a_violation() -> None:
    assert verdict(HistoryBuilder().done(1, "release"), "mutex") == "no"


@pytest.mark.parametrize(("token", "expected"), [(6, "yes"), (5, "no"), (None, "no")])
def test_lock_tokens_are_checked_if_releases_have_none(token: int | None, expected: str) -> None:
    hand = HistoryBuilder().done(1, "acquire", None, 5).done(1, "release")
    assert verdict(hand.done(2, "acquire", None, token), "mutex") == expected


def test_release_with_a_malformed_token_is_bad_input() -> None:
    with pytest.raises(HistoryError, match="takes the token"):
        check(HistoryBuilder().done(1, "acquire", None, 5).done(1, "release", "5").history, "mutex")


def test_nemesis_entries_are_ignored() -> None:
    hand = HistoryBuilder().invoke(1, "write", 1)
    hand.history.append(Entry(NEMESIS, "invoke", "kill", None, "n1", 0))
    hand.history.append(Entry(NEMESIS, "info", "kill", None, "n1", 0))
    result = check(hand.ok(1).history, "cas-register")
    assert (result.verdict, result.operations, result.unknown_outcome) == ("yes", 1, 0)


def test_violation_reports_the_key_and_the_first_impossible_response() -> None:
    hand = HistoryBuilder().done(1, "write", 1, None, "a").done(1, "write", 2, None, "b")
    hand.done(1, "read", None, 2, "a").done(1, "read", None, 1, "b")
    result = check(hand.history, "kv")
    assert (result.verdict, result.key, result.entry) == ("no", "a", 5)
    assert "'a'" in result.reason
    assert "entry 6" in result.reason


def text_history(clients: int, seed: int) -> list[Entry]:
    """Return a linearizable history of one text that many clients append to, and few replace."""
    rng, hand, text = Random(seed), HistoryBuilder(), ""
    waiting: dict[int, list[Any]] = {}
    for number in range(800):
        process = rng.randrange(clients)
        now = waiting.get(process)
        if now is None:
            f = rng.choices(("get", "put", "append"), (44, 5, 51))[0]
            argument = None if f == "get" else f"x {process} {number} y"
            hand.invoke(process, f, argument)
            waiting[process] = [f, argument, None]
        elif now[2] is None:
            f, argument, _ = now
            if f != "get":
                text = argument if f == "put" else text + argument
            now[2] = text
        else:
            del waiting[process]
            hand.ok(process, now[2] if now[0] == "get" else now[1])
    return hand.history


@pytest.mark.parametrize("clients", [5, 15])
def test_one_corrupt_read_is_located_in_a_concurrent_append_history(
    clients: int,
) -> None:
    for seed in range(2):
        history = text_history(clients, seed)
        assert check(history, "kv-append", Budget(60)).verdict == "yes"
        reads = [n for n, each in enumerate(history) if each.type == "ok" and each.f == "get"]
        spoiled = reads[len(reads) // 2]
        history[spoiled] = history[spoiled]._replace(value=history[spoiled].value[:-1] + "z")
        result = check(history, "kv-append", Budget(60))
        assert (result.verdict, result.entry) == ("no", spoiled)


def test_one_corrupt_read_is_located_in_a_large_register_history() -> None:
    history = random_register_history(3000, clients=12, keys=2, seed=7)
    assert check(history, "cas-register").verdict == "yes"
    rng = Random(1)
    reads = [at for at, each in enumerate(history) if each.type == "ok" and each.f == "read"]
    spoiled = rng.choice(reads)
    history[spoiled] = history[spoiled]._replace(value="never written")
    result = check(history, "cas-register")
    assert (result.verdict, result.entry) == ("no", spoiled)
