"""The linearizability checker compared with brute force on thousands of small histories."""

from __future__ import annotations

from functools import cache
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen_like.checkers.depth_first import search_depth_first
from jepsen_like.checkers.fast_paths import FAST_PATHS, build_spans
from jepsen_like.checkers.linearizability import MODELS, check
from jepsen_like.checkers.memory_limit import MemoryAccount, MemoryMeter
from jepsen_like.checkers.operations import ParsedHistory
from jepsen_like.checkers.search_frames import SearchSpace
from jepsen_like.checkers.transition_cache import TransitionTable
from jepsen_like.history import Entry
from tests.jepsen_like.checkers.brute_force import REFERENCE_MODELS, is_linearizable
from tests.jepsen_like.checkers.random_histories import random_history

SEEDS = range(250)


@cache
def history_of(model: str, seed: int) -> list[Entry]:
    return random_history(model, Random(seed))


@cache
def brute_force_verdict(model: str, seed: int) -> bool:
    """Return the brute-force verdict, cached across tests."""
    return is_linearizable(history_of(model, seed), model)


@cache
def first_refuted(model: str, seed: int) -> int | None:
    return first_impossible(history_of(model, seed), model)


EXACT = ("cas-register", "kv")
"""Models without lookahead, whose search alone locates the first violation."""


def recorded(
    history: list[Entry], model: str
) -> tuple[ParsedHistory, TransitionTable, MemoryMeter]:
    meter = MemoryMeter(10**9)
    made = MODELS[model]()
    table = TransitionTable(made, meter)
    return ParsedHistory(history, made, table), table, meter


def search_violation(history: list[Entry], model: str) -> int | None:
    """Return where depth-first search finds a violation, or None."""
    operations, table, meter = recorded(history, model)
    refuted = []
    for each in operations.keys.values():
        ground = SearchSpace(each, table, MemoryAccount(meter))
        steps = search_depth_first(ground, MemoryAccount(meter))
        try:
            while True:
                next(steps)
        except StopIteration as stop:
            if not stop.value.linearizable:
                refuted.append(each.completed[stop.value.response])
    return min(refuted, default=None)


def fast_path_verdict(history: list[Entry], model: str) -> bool | None:
    """Return the verdict of the fast path."""
    operations, table, _ = recorded(history, model)
    decide = FAST_PATHS[type(table.model)]
    answers = [decide(build_spans(each, table)) for each in operations.keys.values()]
    return False if False in answers else None if None in answers else True


def first_impossible(history: list[Entry], model: str) -> int | None:
    """Return the last entry of the shortest prefix that is not linearizable, if any.

    Failed operations had no effect, so they are omitted from every prefix.
    """
    asked: dict[int | str, int] = {}
    failed = set()
    for position, entry in enumerate(history):
        if entry.type == "invoke":
            asked[entry.process] = position
        elif entry.type == "fail":
            failed |= {position, asked[entry.process]}
    for end in range(1, len(history) + 1):
        kept = [entry for at, entry in enumerate(history[:end]) if at not in failed]
        if not is_linearizable(kept, model):
            return end - 1
    return None


@pytest.mark.parametrize("model", REFERENCE_MODELS)
def test_checker_matches_brute_force_on_random_histories(model: str) -> None:
    verdicts = set()
    for seed in SEEDS:
        history = history_of(model, seed)
        expected = first_refuted(model, seed)
        result = check(history, model)
        if result.verdict == "unknown":
            assert result.reason == "the history has no successful operation"
            continue
        assert (result.verdict, result.entry) == ("yes" if expected is None else "no", expected)
        verdicts.add(result.verdict)
    assert verdicts == {"yes", "no"}


@pytest.mark.parametrize("model", REFERENCE_MODELS)
def test_depth_first_search_matches_brute_force_on_random_histories(model: str) -> None:
    for seed in SEEDS:
        found = search_violation(history_of(model, seed), model)
        assert (found is None) == brute_force_verdict(model, seed)
        if model in EXACT:
            assert found == first_refuted(model, seed)


@pytest.mark.parametrize("model", [name for name, make in MODELS.items() if make in FAST_PATHS])
def test_fast_paths_match_brute_force_on_random_histories(
    model: str,
) -> None:
    answers = set()
    for seed in SEEDS:
        answer = fast_path_verdict(history_of(model, seed), model)
        assert answer in (None, brute_force_verdict(model, seed))
        answers.add(answer)
    assert answers >= {True, False}


@given(st.sampled_from(sorted(REFERENCE_MODELS)), st.integers(0, 2**64))
def test_checker_matches_brute_force_on_hypothesis_seeds(model: str, seed: int) -> None:
    history = random_history(model, Random(seed))
    result = check(history, model)
    if result.verdict != "unknown":
        assert (result.verdict == "yes") == is_linearizable(history, model)
