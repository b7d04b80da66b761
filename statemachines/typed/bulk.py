"""The batches of a typed client's ``submit_many``, and the accounting of their outcomes.

One batch is in flight at a time. That bounds the memory, keeps the order, and means that every
command taken from the caller's iterable has either succeeded or is listed in ``SubmitIncomplete``.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any, Final

from paxos.core.errors import PaxosError
from statemachines.typed.requests.base import Command

COMMANDS_MAX: Final = 250
BYTES_MAX: Final = 64 * 1024
"""A batch is closed at either limit.

It then takes some milliseconds to encode, so an event loop stays responsive. Even commands of 30 ms
each finish within the default timeout.
"""


class SubmitIncomplete(PaxosError):
    """``submit_many`` has stopped because a command did not succeed. The others stay applied.

    Attributes:
        succeeded: The number of commands that succeeded. Some may follow a failed one.
        failures: Each other command that was taken from the iterable, in order, with the error that
            ``submit`` would have raised. The first error is also ``__cause__``.
    """

    def __init__(self, succeeded: int, failures: Sequence[tuple[Command[Any, Any], Exception]]):
        command, error = failures[0]
        super().__init__(
            f"submit_many stopped after {succeeded} commands had succeeded and {len(failures)} had"
            f" not; see this error's .failures. The first is a {type(command).__name__}:"
            f" {type(error).__name__}: {error}"
        )
        self.succeeded = succeeded
        self.failures = list(failures)


def _is_plain_function(value: object) -> bool:
    return callable(value) and not inspect.iscoroutinefunction(value)


class BulkSubmission:
    """The progress of one call. The client fills a batch, sends it, and reports the outcomes.

    Args:
        on_result: The caller's callback for each command that succeeds.

    Attributes:
        commands: The commands of the current batch.
        payloads: Their encodings.
        succeeded: The number of commands that have succeeded, in all batches.
        has_more: Whether the iterable may have further commands.
    """

    def __init__(self, on_result: Callable[[Any, Any], object] | None) -> None:
        if not (on_result is None or _is_plain_function(on_result)):
            raise TypeError(f"on_result must be a function that is not async, not {on_result!r}")
        self.commands: list[Command[Any, Any]] = []
        self.payloads: list[bytes] = []
        self.succeeded = 0
        self.has_more = True
        self._on_result = on_result
        self._size = 0
        self._input_error: Exception | None = None

    def add(self, command: Command[Any, Any], payload: bytes) -> bool:
        """Add a command to the batch, and return whether the batch is full."""
        self.commands.append(command)
        self.payloads.append(payload)
        self._size += len(payload)
        return len(self.commands) >= COMMANDS_MAX or self._size >= BYTES_MAX

    def end_input(self, error: Exception | None = None) -> None:
        """Make this batch the last. ``error`` is raised after it, as in a loop over ``submit``."""
        self.has_more, self._input_error = False, error

    def finish_batch(self, outcomes: Sequence[object]) -> None:
        """Report the result or the exception of each command, and start the next batch."""
        pairs = list(zip(self.commands, outcomes, strict=True))
        # A result is data, so it is never an exception.
        failures = [(command, each) for command, each in pairs if isinstance(each, Exception)]
        self.succeeded += len(pairs) - len(failures)
        try:
            for command, outcome in pairs:
                if self._on_result is not None and not isinstance(outcome, Exception):
                    self._on_result(command, outcome)
        except Exception as error:  # noqa: BLE001 - raised below, unless it would hide a failure
            self._input_error = error
        if failures:
            incomplete = SubmitIncomplete(self.succeeded, failures)
            if self._input_error is not None:
                incomplete.add_note(f"The iterable or on_result failed too: {self._input_error!r}")
            raise incomplete from failures[0][1]
        if self._input_error is not None:
            self._input_error.add_note(f"submit_many has applied {self.succeeded} earlier commands")
            raise self._input_error
        self.commands, self.payloads, self._size = [], [], 0
