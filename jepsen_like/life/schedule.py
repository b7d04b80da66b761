"""The order of events.

Faults hide where one event leaves something that the next does not expect, and random orders soon
repeat themselves. So a schedule covers *ordered pairs*: each event directly after each other, and
after itself. A *script* is the list of one life's events.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from itertools import pairwise

Pair = tuple[str, str]

UPGRADE = "upgrade"
"""A life that has this event starts on the previous release, so it can have it only once."""

PREREQUISITES = {"shrink": "grow", "delete-version": "deploy"}
"""Each of these events uses up one earlier event. For example, only a grown cluster can shrink."""

GROWTHS_MAX = 2
"""Seven hosts and a replacement fit into a peer list."""

PAIRS_PER_ROUTINE_EVENT = 6


def select_pairs(events: Sequence[str], part: int = 1, parts: int = 1) -> list[Pair]:
    """Return one part of the ordered pairs. Most begin with the event that ends the one before."""
    repeatable = [event for event in events if event != UPGRADE]
    tour = list(pairwise(_euler_tour(repeatable)))
    pairs = tour[len(tour) * (part - 1) // parts : len(tour) * part // parts]
    if UPGRADE in events:
        for event in repeatable[part - 1 :: parts]:
            pairs += (event, UPGRADE), (UPGRADE, event)
    return pairs


def next_script(pairs: Sequence[Pair], routine: Iterator[str]) -> list[str]:
    """Return a script that covers the first pair, and as many others as one life should."""
    script: list[str] = []
    if UPGRADE in pairs[0]:
        events = list(pairs[0])
        if events[1] == UPGRADE and (UPGRADE, events[0]) in pairs:
            events.append(events[0])
        return _with_prerequisites([], events)
    for position, pair in enumerate((each for each in pairs if UPGRADE not in each), start=1):
        if pair not in pairwise(script):
            is_oversized = _surplus(script, "shrink") and not {"grow", "shrink"} & set(pair)
            if script[-1:] == [pair[0]] and not (is_oversized or find_problem([*script, pair[1]])):
                script.append(pair[1])
            else:
                script += ["shrink"] * _surplus(script, "shrink")  # fewer hosts need less CPU time
                script = _with_prerequisites(script, pair)
        if position % PAIRS_PER_ROUTINE_EVENT == 0:
            script.append(next(routine))
    return script


def endless_script(events: Sequence[str], rng: random.Random) -> Iterator[str]:
    """Yield any upgrade, and then the other events again and again, in a new order each time."""
    script = [UPGRADE] if UPGRADE in events else []
    yield from script
    while repeatable := [event for event in events if event != UPGRADE]:
        for event in rng.sample(repeatable, len(repeatable)):
            length = len(script)
            if event == "grow":
                script += ["shrink"] * _surplus(script, "shrink")
            script = _with_prerequisites(script, [event])
            yield from script[length:]


def find_problem(script: Sequence[str]) -> str:
    """Return why a script cannot run, or ""."""
    if script.count(UPGRADE) > 1:
        return f"a life can have only one {UPGRADE}"
    for length, event in enumerate(script, start=1):
        if event in PREREQUISITES and _surplus(script[:length], event) < 0:
            return f"each {event} needs an earlier {PREREQUISITES[event]}"
        if event == "grow" and _surplus(script[:length], "shrink") > GROWTHS_MAX:
            return f"the cluster must shrink after it has grown {GROWTHS_MAX} times"
    return ""


def _surplus(script: Sequence[str], event: str) -> int:
    return script.count(PREREQUISITES[event]) - script.count(event)


def _with_prerequisites(script: Sequence[str], events: Sequence[str]) -> list[str]:
    """Return the script, what the events need, and then the events."""
    extended = list(script)
    for event, prerequisite in PREREQUISITES.items():
        lowest = min(_surplus([*script, *events[: n + 1]], event) for n in range(len(events)))
        extended += [prerequisite] * -lowest
    return [*extended, *events]


def _euler_tour(events: Sequence[str]) -> list[str]:
    """Return a sequence that has each ordered pair once, by Hierholzer's algorithm."""
    rng = random.Random(0)  # not the run's seed, because all parts must cut the same tour
    successors = {event: rng.sample(events, len(events)) for event in events}
    path, tour = list(events[:1]), []
    while path:
        if unused := successors[path[-1]]:
            path.append(unused.pop())
        else:
            tour.append(path.pop())
    return tour[::-1]
