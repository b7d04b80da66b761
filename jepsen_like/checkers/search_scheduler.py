"""Time slicing and resource limits for the per-key linearizability searches.

A search yields after each quantum of work, and the time and memory limits are checked then.
"""

from __future__ import annotations

from time import perf_counter

from jepsen_like.checkers.depth_first import (
    STATES_PER_QUANTUM,
    ResumableSearch,
    SearchResult,
    search_depth_first,
)
from jepsen_like.checkers.memory_limit import MemoryAccount, MemoryMeter
from jepsen_like.checkers.operations import Operations, history_prefix, stops_at_first_violation
from jepsen_like.checkers.search_frames import SearchSpace
from jepsen_like.checkers.transition_cache import TransitionTable

SLICE_GROWTH_FACTOR = 2
"""The factor by which a key's time slice grows after each turn."""


PREFIX_SEARCH_BUDGET_FACTOR = 4
PREFIX_SEARCH_QUANTA_MIN = 20
"""The work limit for locating a violation.

The limit is a multiple of the work spent finding the violation, plus a fixed minimum.
"""


class Limits:
    """The time and memory limits of a check."""

    def __init__(self, deadline: float, meter: MemoryMeter) -> None:
        self._deadline = deadline
        self._meter = meter

    @property
    def is_time_exceeded(self) -> bool:
        """Whether the deadline, a ``perf_counter`` value, has passed."""
        return perf_counter() >= self._deadline

    @property
    def is_memory_exceeded(self) -> bool:
        """Whether the memory limit has been reached."""
        return self._meter.is_full

    @property
    def is_exceeded(self) -> bool:
        """Whether either limit has been reached."""
        return self.is_memory_exceeded or self.is_time_exceeded


class KeySearch:
    """The resumable search of one key."""

    def __init__(
        self, key: str | None, operations: Operations, table: TransitionTable, meter: MemoryMeter
    ) -> None:
        self.key = key
        self.operations = operations
        self._table = table
        self._meter = meter
        self._memory_accounts: tuple[MemoryAccount, ...] = ()
        self._search: ResumableSearch | None = None
        self._quanta_used = 0  # in quanta
        # An easy history needs about one search state per response.
        self._quanta_per_slice = 1 + len(operations.completed) // STATES_PER_QUANTUM

    def run_slice(self, limits: Limits) -> SearchResult | None:
        """Run the search for one time slice. Return its result, or None if it is unfinished."""
        if self._search is None:
            self._memory_accounts = MemoryAccount(self._meter), MemoryAccount(self._meter)
            search_space = SearchSpace(self.operations, self._table, self._memory_accounts[0])
            self._search = search_depth_first(search_space, self._memory_accounts[1])
        for _ in range(self._quanta_per_slice):
            self._quanta_used += 1
            try:
                next(self._search)
            except StopIteration as stop:
                for account in self._memory_accounts:
                    account.close()
                result: SearchResult = stop.value
                return result
            if limits.is_exceeded:
                return None
        self._quanta_per_slice *= SLICE_GROWTH_FACTOR
        return None

    def locate_violation(self, response: int, limits: Limits) -> int:
        """Return the first response that cannot be linearized, given where the search stopped.

        Lookahead can make a search fail before it reaches the offending response. This method
        therefore checks successively longer prefixes, starting at ``response``, until one fails.
        Operations that are still open in a prefix get an unknown outcome. If this takes several
        times the work of the original search, or a limit is reached, the method returns the
        response that it has reached.
        """
        if stops_at_first_violation(self.operations, self._table):
            return response
        remaining = PREFIX_SEARCH_BUDGET_FACTOR * self._quanta_used + PREFIX_SEARCH_QUANTA_MIN
        for candidate in range(response, len(self.operations.completed) - 1):
            prefix = history_prefix(self.operations, candidate + 1, self._table)
            search = KeySearch(self.key, prefix, self._table, self._meter)
            result = search.run(remaining, limits)
            remaining -= search.quanta_used
            if result is None or not result.linearizable or remaining <= 0:
                return candidate
        return len(self.operations.completed) - 1

    def run(self, quanta: int, limits: Limits) -> SearchResult | None:
        """Search until there is a result or a limit is reached, for about ``quanta`` quanta."""
        result = self.run_slice(limits)
        while result is None and self._quanta_used < quanta and not limits.is_exceeded:
            result = self.run_slice(limits)
        return result

    @property
    def quanta_used(self) -> int:
        """The number of quanta of work spent so far."""
        return self._quanta_used
