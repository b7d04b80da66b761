"""What a replicated state machine promises, each in one line, and how a broken one is told.

The promises of the protocol itself are the numbered invariants of docs/invariants.md; those here
are the state machine's own. It knows neither a cluster nor a test framework.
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
    """Whether two promises are of one kind, so that a bug that breaks one may as well the other.

    A node that differs after a restore may differ without it too: which it is, the shortest story
    tells.
    """
    return one == other or (one in _SAME_RUN and other in _SAME_RUN)


class Broken(BaseException):
    """A promise was broken.

    Not an Exception: it is often seen from inside a state machine, where a replica turns every
    Exception into a result.

    Attributes:
        promise: Which, in one line.
        text: What was seen.
    """

    def __init__(self, promise: str, text: str, way: str = "") -> None:
        super().__init__(f"{promise}: {text}")
        self.promise = promise
        self.text = text
        self._way = way

    @property
    def way(self) -> str:
        """In which of several ways it was broken: each may be a bug of its own."""
        return self._way if self.__cause__ is None else raised_by(self.__cause__)


def keep(condition: bool, promise: str, text: str, *facts: object) -> None:
    """Raise ``Broken`` unless ``condition`` holds."""
    if not condition:
        raise Broken(promise, text.format(*facts), text)


# --- bytes in a story -----------------------------------------------------------------------------

WHOLE_BYTES_MAX = 4096
"""What is longer would hide the story: it is cut, and ``--paxos-report`` saves it whole."""
BESIDE_BYTES_MAX = 200
"""Of two states that differ, so much is shown round the first difference."""

Describe = Callable[[bytes], object]
"""Makes a text of a command or query."""

_DESCRIBE: ContextVar[Describe | None] = ContextVar("describe", default=None)


@contextmanager
def described_by(describe: Describe | None) -> Iterator[None]:
    """Let stories tell commands and queries in the state machine's own words."""
    before = _DESCRIBE.set(describe)
    try:
        yield
    finally:
        _DESCRIBE.reset(before)


def shown(data: bytes) -> str:
    """Return bytes as a story shows them: whole, as Python writes them."""
    if len(data) <= WHOLE_BYTES_MAX:
        return repr(data)
    return f"{data[:WHOLE_BYTES_MAX]!r}... ({len(data)} bytes)"


class Asked(NamedTuple):
    """A command or query, which a story tells in the words of its state machine, or as bytes."""

    data: bytes

    def __str__(self) -> str:
        describe = _DESCRIBE.get()
        if describe is None:
            return shown(self.data)
        try:
            text = str(describe(self.data))
        except Exception as error:  # noqa: BLE001 - some commands mean nothing; the story goes on
            return f"{shown(self.data)} (not described: {type(error).__qualname__})"
        return f'"{text}"' if text.isprintable() else repr(text)


class Beside(NamedTuple):
    """Bytes, long ones shown from just before they differ from others."""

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
    """Return two byte strings to be shown so that a reader sees where they differ."""
    return Beside(one, other), Beside(other, one)


def shown_result(result: bytes) -> str:
    """Return a result that the conformance suite marked as done, failed or raised."""
    verb, _, data = result.partition(b" ")
    if verb == b"done":
        return shown(data)
    return f"{verb.decode(errors='backslashreplace')} ({data.decode(errors='backslashreplace')})"
