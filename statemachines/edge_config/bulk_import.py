"""The transactions of an import: how many are in flight, and which of them were written.

Transactions are sent in rounds. The first has one, and each may have twice as many as the last, so
a long link is filled after a few round trips. A failure ends the import after its round.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import Final, Literal

from paxos.core.errors import PaxosError
from paxos.errors import OutcomeUnknown
from statemachines.common.client import BatchOutcome
from statemachines.common.requests import MachineCaller, RequestInvalid
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.keys import printable_key
from statemachines.edge_config.requests import import_parts, transaction_command
from statemachines.edge_config.responses import decode_transaction
from statemachines.edge_config.types import Condition, ImportResult, Put

ROUND_BYTES_MAX: Final = 8 * 1024 * 1024
"""A client's send window never holds more."""

ROUND_TRIPS_MAX: Final = 3
"""A round may take this multiple of the fastest one. More would mostly delay other writers."""

TIMEOUT_SHARE_MAX: Final = 0.25
"""A round may take this share of the client's timeout, which leaves time for a failover."""

State = Literal["written", "unknown", "not written"]


class BulkImport:
    """One import. The constructor validates all entries.

    Raises:
        RequestInvalid: An entry is invalid, or there are no entries.
    """

    def __init__(self, entries: Iterable[Put], limits: EdgeConfigLimits) -> None:
        self._limits = limits
        self._parts = list(import_parts(entries, limits))
        if not self._parts:
            raise RequestInvalid("there is nothing to import")
        self._sizes = [len(transaction_command((), part, (), limits)) for part in self._parts]
        self._states: list[State] = ["not written"] * len(self._parts)
        self._written_count = self._revision = self._slot = 0

    @property
    def result(self) -> ImportResult:
        """The result, once ``send`` has returned True."""
        return ImportResult(self._written_count, len(self._parts), self._revision, self._slot)

    @property
    def may_have_written(self) -> bool:
        """Whether the store may have changed."""
        return any(state != "not written" for state in self._states)

    def entries(self, state: State) -> list[Put]:
        """Return the entries in a state."""
        pairs = zip(self._parts, self._states, strict=True)
        return [entry for part, each in pairs if each == state for entry in part]

    def ranges(self) -> Iterator[tuple[State, int, str, str]]:
        """Yield the state, count, first key and last key of each run of entries, in input order."""
        for state, indexes in groupby(range(len(self._parts)), self._states.__getitem__):
            keys = [entry.key for index in indexes for entry in self._parts[index]]
            yield state, len(keys), printable_key(keys[0]), printable_key(keys[-1])

    def describe(self) -> Iterator[str]:
        """Yield a line for each of the ``ranges``."""
        for state, count, first, last in self.ranges():
            yield f"{state}: {count} keys, {first} to {last}" if count > 1 else f"{state}: {first}"

    @contextmanager
    def annotating_errors(self) -> Iterator[None]:
        """Add what was written to the notes of an error."""
        try:
            yield
        except Exception as error:
            for line in self.describe() if self.may_have_written else ():
                error.add_note(line)
            raise

    async def send(
        self,
        caller: MachineCaller,
        progress: Callable[[int], object],
        conditions: Sequence[Condition] = (),
    ) -> bool:
        """Write the remaining entries. Return False if that stopped at a false condition."""
        pending = [index for index, state in enumerate(self._states) if state != "written"]
        bytes_max, fastest_s = 0.0, math.inf
        while pending:
            indexes = [pending.pop(0)]
            size = self._sizes[indexes[0]]
            # Rounding to the nearest transaction lets a round grow although their sizes differ.
            while pending and size + self._sizes[pending[0]] / 2 <= bytes_max:
                size += self._sizes[pending[0]]
                indexes.append(pending.pop(0))
            commands = [
                transaction_command(conditions, self._parts[index], (), self._limits)
                for index in indexes
            ]
            for index in indexes:  # they stay so if the call is interrupted
                self._states[index] = "unknown"
            batch = await caller.execute_batch(commands)
            if not self._record(indexes, batch, progress):
                return False
            if batch.elapsed_s:
                fastest_s = min(fastest_s, batch.elapsed_s)
                target_s = min(ROUND_TRIPS_MAX * fastest_s, TIMEOUT_SHARE_MAX * batch.timeout_s)
                bytes_max = min(size * min(2, target_s / batch.elapsed_s), ROUND_BYTES_MAX)
        return True

    def _record(
        self, indexes: Sequence[int], batch: BatchOutcome, progress: Callable[[int], object]
    ) -> bool:
        errors: list[PaxosError] = []
        counts = []
        for index, outcome in zip(indexes, batch.outcomes, strict=True):
            self._states[index] = "not written"
            if isinstance(outcome, PaxosError):
                errors.append(outcome)
                if isinstance(outcome, OutcomeUnknown):
                    self._states[index] = "unknown"
            elif (result := decode_transaction(outcome[1], outcome[0])).succeeded:
                self._states[index] = "written"
                self._written_count += len(self._parts[index])
                self._revision, self._slot = result.revision, result.slot
                counts.append(self._written_count)
        for count in counts:  # only now, because it may raise
            progress(count)
        if errors:
            # Any other error would tell the caller that nothing more can be applied.
            raise next((each for each in errors if isinstance(each, OutcomeUnknown)), errors[0])
        return len(counts) == len(indexes)
