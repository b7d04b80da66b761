"""The transactions of an import: how many are in flight, and which of them were written.

Transactions are sent in rounds. The first has one, and each may have twice as many as the last, so
a long link is filled after a few round trips. A failure ends the import after its round.

An edge has lower limits than a cluster: it takes only keys in its scope, fewer of them in a
transaction, and only a few MiB of writes that it has not uploaded. So a large import first asks
whether the server is an edge. It also adapts when an edge rejects a transaction.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, groupby
from operator import itemgetter
from typing import Final, Literal

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import PendingWritesFull, TooManyEdgeKeys, decode_request_error
from paxos.errors import NoReplicaReachable, OutcomeUnknown, RequestRefused
from statemachines.common.client import BatchOutcome
from statemachines.common.requests import (
    MachineCaller,
    RequestInvalid,
    expect_list,
    request,
    unpack_response,
)
from statemachines.common.snapshot_records import PORTABLE_ARRAY_ITEMS_MAX
from statemachines.edge_config.format import EDGE_STATUS, FORMAT, EdgeConfigLimits
from statemachines.edge_config.keys import printable_key
from statemachines.edge_config.request_formats import resolve_key
from statemachines.edge_config.requests import get_query, import_parts, transaction_command
from statemachines.edge_config.responses import decode_transaction
from statemachines.edge_config.types import Condition, ImportResult, Put

ROUND_BYTES_MAX: Final = 8 * 1024 * 1024
"""A client's send window never holds more."""

ROUND_TRIPS_MAX: Final = 3
"""A round may take this multiple of the fastest one. More would mostly delay other writers."""

TIMEOUT_SHARE_MAX: Final = 0.25
"""A round may take this share of the client's timeout, which leaves time for a failover."""

EDGE_PAUSE_S_MIN: Final = 0.05
"""The first wait for a full edge. It doubles, because the edge logs each rejected transaction."""

EDGE_KEYS_MAX: Final = PORTABLE_ARRAY_ITEMS_MAX
"""The keys in a transaction at an edge, including those of its conditions.

An edge accepts more, but release 1.0.0 cannot start from a snapshot in which such a write is
pending. The edge may run that release, or be downgraded to it.
"""

State = Literal["written", "unknown", "not written"]


class BulkImport:
    """One import. The constructor validates all entries.

    Raises:
        RequestInvalid: An entry is invalid, or there are no entries.
    """

    def __init__(self, entries: Iterable[Put], limits: EdgeConfigLimits) -> None:
        self._limits = limits
        self._parts: list[list[Put]] = []
        self._sizes: list[int] = []
        self._states: list[State] = []
        self._append(import_parts(entries, limits), "not written")
        if not self._parts:
            raise RequestInvalid("there is nothing to import")
        self._prefix_parts = self._prefix_entries = 0  # written, with no gap before them
        self._revision = self._slot = 0

    @property
    def result(self) -> ImportResult:
        """The result, once ``send`` has returned True."""
        return ImportResult(self._prefix_entries, len(self._parts), self._revision, self._slot)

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
        keys_max = EDGE_KEYS_MAX - len(conditions)
        is_small = len(self._parts) == 1 and len(self._parts[0]) <= keys_max
        if not is_small and (scope := await _read_edge_scope(caller)) is not None:
            await self._check_scope(caller, scope)
            self._split(keys_max)
        bytes_max, fastest_s, waited_s = 0.0, math.inf, 0.0
        while indexes := self._next_round(bytes_max):
            commands = [
                transaction_command(conditions, self._parts[index], (), self._limits)
                for index in indexes
            ]
            for index in indexes:  # they stay so if the call is interrupted
                self._states[index] = "unknown"
            batch = await caller.execute_batch(commands)
            errors = self._record(indexes, batch)
            written = [index for index in indexes if self._states[index] == "written"]
            waited_s = 0.0 if written else waited_s
            self._report_prefix(progress)  # only now, because it may raise
            if errors:
                if not self._split_for_edge(errors, len(conditions)):
                    if not all(map(_is_edge_full, errors)) or waited_s >= batch.timeout_s:
                        raise _choose_error(errors)
                    pause_s = max(EDGE_PAUSE_S_MIN, min(waited_s, batch.timeout_s - waited_s))
                    await caller.sleep(pause_s)
                    waited_s += pause_s
                bytes_max = 0.0
            elif written != indexes:
                return False
            elif batch.elapsed_s:
                size = sum(self._sizes[index] for index in indexes)
                fastest_s = min(fastest_s, batch.elapsed_s)
                target_s = min(ROUND_TRIPS_MAX * fastest_s, TIMEOUT_SHARE_MAX * batch.timeout_s)
                bytes_max = min(size * min(2, target_s / batch.elapsed_s), ROUND_BYTES_MAX)
        return True

    async def _check_scope(self, caller: MachineCaller, scope: tuple[str, ...]) -> None:
        """Read the first key outside the scope, so that the edge rejects it before any write."""
        for entry in self.entries("not written"):
            if not resolve_key(entry.key, self._limits)[1].startswith(scope):
                await caller.query(get_query(entry.key, None, self._limits), "local")
                return

    def _append(self, parts: Iterable[list[Put]], state: State) -> None:
        for part in parts:
            self._parts.append(part)
            self._sizes.append(len(transaction_command((), part, (), self._limits)))
            self._states.append(state)

    def _next_round(self, bytes_max: float) -> list[int]:
        indexes: list[int] = []
        size = 0
        for index in range(self._prefix_parts, len(self._parts)):
            if self._states[index] != "written":
                # Rounding to the nearest transaction lets a round grow although their sizes differ.
                if indexes and size + self._sizes[index] / 2 > bytes_max:
                    break
                indexes.append(index)
                size += self._sizes[index]
        return indexes

    def _record(self, indexes: Sequence[int], batch: BatchOutcome) -> list[PaxosError]:
        errors: list[PaxosError] = []
        for index, outcome in zip(indexes, batch.outcomes, strict=True):
            if isinstance(outcome, PaxosError):
                errors.append(outcome)
                if not isinstance(outcome, OutcomeUnknown):
                    self._states[index] = "not written"
            elif (result := decode_transaction(outcome[1], outcome[0])).succeeded:
                self._states[index] = "written"
                self._revision, self._slot = result.revision, result.slot
            else:
                self._states[index] = "not written"
        return errors

    def _report_prefix(self, progress: Callable[[int], object]) -> None:
        """Count only entries with no gap before them, because callers resume at that count."""
        while self._states[self._prefix_parts : self._prefix_parts + 1] == ["written"]:
            self._prefix_entries += len(self._parts[self._prefix_parts])
            self._prefix_parts += 1
            progress(self._prefix_entries)

    def _split_for_edge(self, errors: Sequence[PaxosError], condition_count: int) -> bool:
        """Split the remaining transactions if an edge has rejected one for its number of keys.

        An edge's limit is configurable, so it may be below ``EDGE_KEYS_MAX``. Return whether to
        continue.
        """
        causes = [decode_request_error(str(each)) for each in errors if not _is_edge_full(each)]
        limits = [int(each.detail) for each in causes if isinstance(each, TooManyEdgeKeys)]
        if not limits or len(limits) < len(causes):
            return False
        return self._split(min(limits[0], EDGE_KEYS_MAX) - condition_count)

    def _split(self, keys_max: int) -> bool:
        """Limit the keys of each remaining transaction. Return whether any had more."""
        pairs = list(zip(self._parts, self._states, strict=True))
        lengths = [len(part) for part, state in pairs if state != "written"]
        if not 0 < keys_max < max(lengths, default=0):
            return False
        limits = replace(self._limits, operations_max=keys_max)
        self._parts, self._sizes, self._states = [], [], []
        for state, run in groupby(pairs, itemgetter(1)):
            parts = [part for part, _ in run]
            self._append(
                parts if state == "written" else import_parts(chain(*parts), limits), state
            )
        return True


async def _read_edge_scope(caller: MachineCaller) -> tuple[str, ...] | None:
    """Return the server's scope, or None if it is not an edge."""
    try:
        _, response = await caller.query(request(FORMAT, EDGE_STATUS), "local")
    except NoReplicaReachable:
        raise
    except CommandFailed, RequestRefused:
        # Only an edge supports this query. A removed node refuses it, but redirects the writes.
        return None
    _, scope, _, _ = unpack_response(response, 4, FORMAT, "an edge")
    return expect_list(scope)


def _is_edge_full(error: PaxosError) -> bool:
    return isinstance(decode_request_error(str(error)), PendingWritesFull)


def _choose_error(errors: Sequence[PaxosError]) -> PaxosError:
    # Any other error would tell the caller that nothing more can be applied.
    return next((each for each in errors if isinstance(each, OutcomeUnknown)), errors[0])
