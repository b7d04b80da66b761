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

STATE_OF_ITS_OWN = "every state machine has a state of its own"
DETERMINISTIC = "apply and snapshot are deterministic"
RESULTS_ARE_BYTES = "results are bytes"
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

_SAME_RUN = (SAME_RUN_SAME_ANSWERS, SAME_RUN_SAME_STATE, SNAPSHOT_IS_ALL)


def alike(one: str, other: str) -> bool:
    """Return whether two properties are equal, or so related that one bug can violate either.

    For example, a node that diverges after a restore may also diverge without one. Shrinking shows
    whether the restore is needed.
    """
    return one == other or (one in _SAME_RUN and other in _SAME_RUN)


class Broken(BaseException):
    """A property was violated.

    This is a ``BaseException`` because it is often raised inside ``apply``, where the replica turns
    any ``Exception`` into a command result.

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


# --- formatting bytes -----------------------------------------------------------------------------

WHOLE_BYTES_MAX = 4096
"""Longer values are truncated in failure reports. ``--paxos-report`` saves the full scenario."""
BESIDE_BYTES_MAX = 200
"""The number of bytes shown around the first difference between two states."""

Describe = Callable[[bytes], object]
"""Formats a command or query for failure reports."""

_DESCRIBE: ContextVar[Describe | None] = ContextVar("describe", default=None)


@contextmanager
def described_by(describe: Describe | None) -> Iterator[None]:
    """Use ``describe`` to format commands and queries within this context."""
    before = _DESCRIBE.set(describe)
    try:
        yield
    finally:
        _DESCRIBE.reset(before)


def shown(data: bytes) -> str:
    """Return the ``repr`` of ``data``, truncated after ``WHOLE_BYTES_MAX`` bytes."""
    if len(data) <= WHOLE_BYTES_MAX:
        return repr(data)
    return f"{data[:WHOLE_BYTES_MAX]!r}... ({len(data)} bytes)"


class Asked(NamedTuple):
    """A command or query, formatted with the user's ``describe`` function if there is one."""

    data: bytes

    def __str__(self) -> str:
        describe = _DESCRIBE.get()
        if describe is None:
            return shown(self.data)
        try:
            text = str(describe(self.data))
        except Exception as error:  # noqa: BLE001 - a command may be malformed on purpose
            return f"{shown(self.data)} (not described: {type(error).__qualname__})"
        return f'"{text}"' if text.isprintable() else repr(text)


class Beside(NamedTuple):
    """A byte string that, if long, is shown from just before it first differs from ``other``."""

    data: bytes
    other: bytes

    def __str__(self) -> str:
        data, other = self
        if max(len(data), len(other)) <= BESIDE_BYTES_MAX:
            return shown(data)
        pairs = enumerate(zip(data, other, strict=False))
        same = next((at for at, (one, two) in pairs if one != two), min(len(data), len(other)))
        start = max(0, same - BESIDE_BYTES_MAX // 10)
        return f"{data[start : start + BESIDE_BYTES_MAX]!r} (from byte {start} of {len(data)})"


def beside(one: bytes, other: bytes) -> tuple[Beside, Beside]:
    """Wrap two byte strings so that formatting them shows where they differ."""
    return Beside(one, other), Beside(other, one)


def shown_result(result: bytes) -> str:
    """Format a result that the conformance suite tagged as done, failed or raised."""
    verb, _, data = result.partition(b" ")
    if verb == b"done":
        return shown(data)
    return f"{verb.decode(errors='backslashreplace')} ({data.decode(errors='backslashreplace')})"
