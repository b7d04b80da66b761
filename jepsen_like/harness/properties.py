"""The properties that a replicated state machine must satisfy, and helpers to report violations.

Each constant is the one-line name of a property, as it appears in failure reports. The invariants
of the Paxos protocol itself are listed separately, in docs/invariants.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from jepsen_like.sim.exception_site import raised_by
from paxos.core.errors import Abort
from paxos.testing.display import Display

STATE_OF_ITS_OWN = "every state machine has a state of its own"
DETERMINISTIC = "apply and snapshot are deterministic"
RESULTS_ARE_BYTES = "results are bytes"
NO_CRASH = "the state machine raises no exception but CommandFailed"
FAILURE_CHANGES_NOTHING = "a command that fails leaves the state as it was"
QUERY_CHANGES_NOTHING = "a query leaves the state as it was"
WATCH_CHANGES_NOTHING = "a watch leaves the state as it was"
INVARIANT_CHANGES_NOTHING = "an invariant leaves the state as it was"
SNAPSHOT_IS_ALL = "a snapshot is the whole state"
RESTORE_REPLACES = "restore replaces the whole state"
SNAPSHOT_WORKS = "snapshot and restore never fail"
SAME_RUN_SAME_ANSWERS = "the same commands give the same answers"
SAME_RUN_SAME_STATE = "the same commands give the same state"
SAME_EVERYWHERE = "answers and state are the same in every process, at any time, anywhere"
ARGUMENTS_UNTOUCHED = "apply and restore leave what they are given as it was"
SNAPSHOT_STANDS_STILL = "a snapshot shows the moment at which it was asked for"
DONE_STAYS_DONE = "what a client was told is what the log says"
LINEARIZABLE = "linearizable: every answer fits one order of all operations"
WATCHES_TELL = "a watch tells what there is to tell"
HEALED_CLUSTER_WORKS = "a healed cluster does what it is asked"
RELEASES_AGREE = "the old and the new code agree until a new version takes effect"
CODE_IS_COMPATIBLE = "the code can run what is in the log"
MIGRATION_WORKS = "a migration never fails"
UPGRADE_COMPLETES = "the new version takes effect once every node runs the new code"

_SAME_RUN = (SAME_RUN_SAME_ANSWERS, SAME_RUN_SAME_STATE, SNAPSHOT_IS_ALL)


def alike(one: str, other: str) -> bool:
    """Return whether two properties are equal, or so related that one bug can violate either.

    For example, a node that diverges after a restore may also diverge without one. Shrinking shows
    whether the restore is needed.
    """
    return one == other or (one in _SAME_RUN and other in _SAME_RUN)


class Broken(Abort):
    """A property was violated.

    This is an ``Abort`` because it is often raised inside ``apply``, where the replica turns any
    other exception into a command result.

    Attributes:
        promise: The name of the property.
        text: A description of the violation.
    """

    def __init__(self, promise: str, text: str, way: str = "") -> None:
        super().__init__(f"{promise}: {text}")
        self.promise = promise
        self.text = text
        self._way = way

    @property
    def way(self) -> str:
        """The failure mode, which distinguishes different bugs that violate one property."""
        return self._way if self.__cause__ is None else raised_by(self.__cause__)


def keep(condition: bool, promise: str, text: str, *facts: object) -> None:
    """Raise ``Broken`` unless ``condition`` holds."""
    if not condition:
        raise Broken(promise, text.format(*facts), text)


# --- formatting -----------------------------------------------------------------------------------

Describe = Callable[[bytes], object]
"""Formats a command or query for failure reports."""

_AS_BYTES = Display()
_FORMAT: ContextVar[tuple[Describe | None, Display]] = ContextVar(
    "format", default=(None, _AS_BYTES)
)


@contextmanager
def described_by(describe: Describe | None, others: Display = _AS_BYTES) -> Iterator[None]:
    """Within this context, format requests with ``describe``, and all else with ``others``."""
    before = _FORMAT.set((describe, others))
    try:
        yield
    finally:
        _FORMAT.reset(before)


def display() -> Display:
    """Return the display of the state machine under test."""
    return _FORMAT.get()[1]


class Asked(NamedTuple):
    """A command or query, formatted with the user's ``describe`` function if there is one."""

    data: bytes

    def __str__(self) -> str:
        describe, others = _FORMAT.get()
        if describe is None:
            return others.request(self.data)
        try:
            text = str(describe(self.data))
        except Exception as error:  # noqa: BLE001 - a command may be malformed on purpose
            return f"{others.request(self.data)} (not described: {type(error).__qualname__})"
        return f'"{text}"' if text.isprintable() else repr(text)


class Beside(NamedTuple):
    """A snapshot that is formatted to show where it first differs from ``other``."""

    data: bytes
    other: bytes

    def __str__(self) -> str:
        return display().difference(self.data, self.other)


def beside(one: bytes, other: bytes) -> tuple[Beside, Beside]:
    """Wrap two snapshots so that formatting them shows where they differ."""
    return Beside(one, other), Beside(other, one)
