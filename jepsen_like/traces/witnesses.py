"""The search for the arguments with which a specification allows a step."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import combinations

from jepsen_like.traces.relation import Refused
from paxos.core.ids import Voter


def first_allowed[T](step: Callable[[T], object], candidates: Iterable[T]) -> T:
    """Take a step with the first candidate that the specification allows, and return that one.

    Raises:
        Refused: The refusal of the first candidate, which should therefore be the likeliest.
    """
    refusals: list[Refused] = []
    for candidate in candidates:
        try:
            step(candidate)
        except Refused as refusal:
            refusals.append(refusal)
        else:
            return candidate
    raise refusals[0]


def subsets(voters: Collection[Voter]) -> Iterator[frozenset[Voter]]:
    """Yield all subsets, the largest first. A node may ignore some responses that it receives."""
    yield frozenset(voters)
    for size in reversed(range(len(voters))):
        yield from map(frozenset, combinations(sorted(voters), size))
