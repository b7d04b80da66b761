"""Schedules cover every ordered pair with scripts that can run."""

import random
from itertools import cycle, islice, pairwise, product

import pytest

from jepsen_like.life.events import EVENTS, PAIRED, ROUTINE
from jepsen_like.life.schedule import endless_script, find_problem, next_script, select_pairs


@pytest.mark.parametrize("parts", [1, 3, 12, 1000])
def test_parts_have_each_ordered_pair_once(parts):
    events = ["a", "b", "c", "upgrade", "d"]
    pairs = [pair for part in range(parts) for pair in select_pairs(events, part + 1, parts)]
    assert sorted([*pairs, ("upgrade", "upgrade")]) == sorted(product(events, repeat=2))


@pytest.mark.parametrize("parts", [3, 4, 12, 60])
def test_scripts_are_valid_and_cover_their_part_with_few_events(parts):
    length = 0
    for part in range(1, parts + 1):
        pairs = select_pairs(list(PAIRED), part, parts)
        while pairs:
            script = next_script(pairs, cycle(ROUTINE))
            assert find_problem(script) == ""
            assert pairs[0] in pairwise(script)
            pairs = [pair for pair in pairs if pair not in pairwise(script)]
            length += len(script)
    assert length < 1.7 * len(PAIRED) ** 2


@pytest.mark.parametrize("events", [list(EVENTS), ["grow"], ["shrink", "delete-version"]])
def test_endless_script_is_valid_and_has_every_event(events):
    script = list(islice(endless_script(events, random.Random(1)), 200))
    assert len(script) == 200
    assert find_problem(script) == ""
    assert set(script) >= set(events)
