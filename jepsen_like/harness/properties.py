"""The properties that a replicated state machine must satisfy, and helpers to report violations.

Each constant is the one-line name of a property, as it appears in failure reports. The invariants
of the Paxos protocol itself are listed separately, in docs/internals/verification.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from jepsen_like.sim.exception_site import exception_site
from paxos.core.errors import Abort
from paxos.testing.display import BytesFormatter

NO_SHARED_STATE = "every state machine has a state of its own"
DETERMINISTIC = "apply and snapshot are deterministic"
RESULTS_ARE_BYTES = "results are bytes"
NO_CRASH = "the state machine raises no exception but CommandFailed"
FAILURE_PRESERVES_STATE = "a command that fails leaves the state as it was"
QUERY_IS_READ_ONLY = "a query leaves the state as it was"
WATCH_IS_READ_ONLY = "a watch leaves the state as it was"
INVARIANT_IS_READ_ONLY = "an invariant leaves the state as it was"
SNAPSHOT_COMPLETE = "a snapshot is the whole state"
RESTORE_REPLACES_STATE = "restore replaces the whole state"
SNAPSHOT_SUCCEEDS = "snapshot and restore never fail"
SAME_RESULTS = "the same commands give the same answers"
SAME_STATE = "the same commands give the same state"
SAME_ACROSS_PROCESSES = "answers and state are the same in every process, at any time, anywhere"
ARGUMENTS_NOT_MUTATED = "apply and restore leave what they are given as it was"
SNAPSHOT_ISOLATED = "a snapshot shows the moment at which it was asked for"
RESPONSES_MATCH_LOG = "what a client was told is what the log says"
LINEARIZABLE = "linearizable: every answer fits one order of all operations"
WATCH_DELIVERS_EVENTS = "a watch tells what there is to tell"
LIVENESS = "a healed cluster does what it is asked"
RELEASES_AGREE = "the old and the new code agree until a new version takes effect"
QUERIES_AGREE = "queries stay correct until a new version takes effect"
CODE_IS_COMPATIBLE = "the code can run what is in the log"
MIGRATION_SUCCEEDS = "a migration never fails"
UPGRADE_COMPLETES = "the new version takes effect once every node runs the new code"

_RELATED_PROPERTIES = (SAME_RESULTS, SAME_STATE, SNAPSHOT_COMPLETE)


def are_related_properties(one: str, other: str) -> bool:
    """Return whether two properties are equal, or so related that one bug can violate either.

    For example, a node that diverges after a restore may also diverge without one. Shrinking shows
    whether the restore is needed.
    """
    return one == other or (one in _RELATED_PROPERTIES and other in _RELATED_PROPERTIES)


class PropertyViolation(Abort):
    """A property was violated.

    This is an ``Abort`` because it is often raised inside ``apply``, where the replica turns any
    other exception into a command result.

    Attributes:
        property_name: The name of the property.
        text: A description of the violation.
    """

    def __init__(self, property_name: str, text: str, failure_mode: str = "") -> None:
        super().__init__(f"{property_name}: {text}")
        self.property_name = property_name
        self.text = text
        self._failure_mode = failure_mode

    @property
    def failure_mode(self) -> str:
        """The failure mode, which distinguishes different bugs that violate one property."""
        return self._failure_mode if self.__cause__ is None else exception_site(self.__cause__)


def require(condition: bool, property_name: str, text: str, *args: object) -> None:
    """Raise ``PropertyViolation`` unless ``condition`` holds."""
    if not condition:
        raise PropertyViolation(property_name, text.format(*args), text)


# --- formatting -----------------------------------------------------------------------------------

Describe = Callable[[bytes], object]
"""Formats a command or query for failure reports."""

_DEFAULT_FORMATTER = BytesFormatter()
_FORMATTERS: ContextVar[tuple[Describe | None, BytesFormatter]] = ContextVar(
    "format", default=(None, _DEFAULT_FORMATTER)
)


@contextmanager
def use_formatters(
    describe: Describe | None, fallback_formatter: BytesFormatter = _DEFAULT_FORMATTER
) -> Iterator[None]:
    """Temporarily format requests with ``describe``, and all else with ``fallback_formatter``."""
    token = _FORMATTERS.set((describe, fallback_formatter))
    try:
        yield
    finally:
        _FORMATTERS.reset(token)


def current_formatter() -> BytesFormatter:
    """Return the display of the state machine under test."""
    return _FORMATTERS.get()[1]


class RequestText(NamedTuple):
    """A command or query, formatted with the user's ``describe`` function if there is one."""

    data: bytes

    def __str__(self) -> str:
        describe, fallback_formatter = _FORMATTERS.get()
        if describe is None:
            return fallback_formatter.request(self.data)
        try:
            text = str(describe(self.data))
        except Exception as error:  # noqa: BLE001 - a command may be malformed on purpose
            return (
                f"{fallback_formatter.request(self.data)} (not described:"
                f" {type(error).__qualname__})"
            )
        return f'"{text}"' if text.isprintable() else repr(text)


class SnapshotDiff(NamedTuple):
    """A snapshot that is formatted to show where it first differs from ``other``."""

    data: bytes
    other: bytes

    def __str__(self) -> str:
        return current_formatter().difference(self.data, self.other)


def diff_snapshots(one: bytes, other: bytes) -> tuple[SnapshotDiff, SnapshotDiff]:
    """Wrap two snapshots so that formatting them shows where they differ."""
    return SnapshotDiff(one, other), SnapshotDiff(other, one)
