"""Consistency levels, bounded staleness and the read result type, shared by all clients."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, NamedTuple

from paxos.client.argument_checks import check_choice
from paxos.core.client.events import Done
from paxos.core.ids import Slot
from paxos.core.messages import Level
from paxos.errors import RequestInvalid
from statemachines.common.requests import check_seconds

LevelName = Literal["local", "session", "linearizable"]
"""The consistency level of a read; see ``paxos.core.messages.Level``."""

LEVELS: Mapping[str, Level] = {level.name.lower(): level for level in Level}

Freshness = LevelName | float
"""A consistency level, or the maximum staleness in seconds."""

MAX_AGE_S = 1e9
"""The largest valid ``max_age``, about 31 years."""


def resolve_consistency(level: LevelName, max_age: float | None) -> Freshness:
    """Validate ``level`` and ``max_age``, and return the one that applies.

    Raises:
        RequestInvalid: The level or age is invalid, or both were given.
    """
    if level != "linearizable":
        check_choice(level, LEVELS, "level")
        if max_age is not None:
            raise RequestInvalid(f"give level={level!r} or max_age, not both")
    if max_age is None:
        return level
    if type(max_age) not in (int, float):
        check_seconds(max_age, "max_age")
    if not 0 <= max_age <= MAX_AGE_S:
        raise RequestInvalid(f"max_age must be from 0 to {MAX_AGE_S:g} seconds, not {max_age!r}")
    return float(max_age)


def make_linearizable(consistency: Freshness) -> Freshness:
    """Return the linearizable form of a bounded read. With ``max_age``, it still reports an age."""
    return "linearizable" if isinstance(consistency, str) else 0.0


class _SlotAndData(NamedTuple):
    slot: Slot
    data: bytes


class Answer(_SlotAndData):
    """The result of a read or watch: a ``(slot, data)`` named tuple.

    ``slot`` is the log position that the result reflects.

    Attributes:
        age: For a read with ``max_age``, an upper bound on the staleness, in seconds. The result
            includes every command that was acknowledged more than ``age`` seconds before the result
            arrived. None for other reads.
    """

    age: float | None = None

    def __repr__(self) -> str:
        age = "" if self.age is None else f", age={self.age!r}"
        return f"Answer(slot={self.slot}, data={self.data!r}{age})"

    @classmethod
    def of(cls, done: Done) -> Answer:
        """Convert the outcome of a successful read."""
        answer = tuple.__new__(cls, (done.slot, done.data))  # faster than calling the class
        if done.age is not None:
            answer.age = done.age
        return answer
