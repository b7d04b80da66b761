"""The changes that a task log is known to have made, derived from client responses.

A response that includes a revision shows the state of a task at that revision. Other checkers
verify that reads and watches of the same revision agree. A repeated submission or completion gets
the same response as the first one. Cancellations are excluded, because their response does not show
whether they changed anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from jepsen_like.checkers.task_records import Records, Spell, Task, Told
from jepsen_like.checkers.values import key_of

OPEN = frozenset({"blocked", "waiting", "ready"})
"""The states of a task that is neither claimed nor finished."""


class Change(NamedTuple):
    """One change to a task.

    Attributes:
        revision: The revision of the change.
        id: The task ID.
        states: The possible states of the task after the change.
        token: The task's token after the change, or None if it is unknown.
        spell: The interval of the operation that made the change.
    """

    revision: int
    id: str
    states: frozenset[str]
    token: int | None
    spell: Spell


def changes(records: Records) -> list[Change]:
    """Return the known changes, ordered by revision."""
    found = [
        Change(revision, id_, states, token, spell)
        for id_, task in records.tasks.items()
        for revision, states, token, spell in _changes_of(task)
        if revision is not None
    ]
    return sorted(found, key=lambda change: change.revision)


def _changes_of(task: Task) -> Iterator[tuple[int | None, frozenset[str], int | None, Spell]]:
    created = next((each.created for each in task.submits if each.created is not None), None)
    yield created, OPEN, 0, _first([each.spell for each in task.submits])
    for claimed in task.claims:
        yield claimed.token, frozenset({"claimed"}), claimed.token, claimed.spell
    for told in [each for each in task.completes if each.taken][:1]:
        same = [each for each in task.completes if each.taken is not False and _same(each, told)]
        spell = _first([each.spell for each in same])
        yield told.revision, frozenset({"done"}), told.token, spell
    for told in task.fails:
        if told.taken:
            yield told.revision, OPEN | {"dead"}, told.token, told.spell


def _same(one: Told, other: Told) -> bool:
    return one.token == other.token and key_of(one.result) == key_of(other.result)


def _first(spells: Sequence[Spell]) -> Spell:
    """Return the interval in which the first of several identical requests took effect."""
    invoked = min((spell.invoked for spell in spells), default=0)
    return Spell(invoked, min((spell.answered for spell in spells), default=inf))
