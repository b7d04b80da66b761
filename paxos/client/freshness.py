"""How fresh a read must be, and how old its answer is: the same in every way of calling."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, NamedTuple

from paxos.client.argument_checks import check_choice
from paxos.core.client_events import Done
from paxos.core.ids import Slot
from paxos.core.messages import Level
from statemachines.common.requests import check_seconds

LevelName = Literal["local", "session", "linearizable"]
"""How fresh a read must be; see ``paxos.core.messages.Level``."""

LEVELS: Mapping[str, Level] = {level.name.lower(): level for level in Level}

Freshness = LevelName | float
"""The name of a level; or how old the state that answers may be, in seconds."""

MAX_AGE_S = 1e9
"""Nobody can ask for less: 31 years."""


def freshness(level: LevelName, max_age: float | None) -> Freshness:
    """Return what a caller asks for.

    Raises:
        ValueError: No such level or age, or both.
    """
    if level != "linearizable":
        check_choice(level, LEVELS, "level")
    if max_age is None:
        return level
    if level != "linearizable":
        raise ValueError(f"give level={level!r} or max_age, not both")
    check_seconds(max_age, "max_age")
    if not 0 <= max_age <= MAX_AGE_S:
        raise ValueError(f"max_age is a number of seconds from 0 on, not {max_age!r}")
    return float(max_age)


class _SlotAndData(NamedTuple):
    slot: Slot
    data: bytes


class Answer(_SlotAndData):
    """What a read or watch gave, and the slot it reflects.

    Attributes:
        age: Of a read with ``max_age``: the answer reflects everything that was acknowledged, to
            anybody, so many seconds before it came, or later. Else None.
    """

    age: float | None = None

    @classmethod
    def of(cls, done: Done) -> Answer:
        """Return what a read gave that ended so."""
        answer = tuple.__new__(cls, (done.slot, done.data))  # in half the time
        if done.age is not None:
            answer.age = done.age
        return answer
