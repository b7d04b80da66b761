"""Time slicing and resource limits for the per-key linearizability searches.

A search yields after each quantum of work, and the time and memory limits are checked then.
"""

from __future__ import annotations

from time import perf_counter

from jepsen_like.checkers.depth_first import QUANTUM, Ending, Search, depth_first
from jepsen_like.checkers.memory_limit import Account, Meter
from jepsen_like.checkers.operations import Operations, beginning, is_exact
from jepsen_like.checkers.search_frames import Frames
from jepsen_like.checkers.transition_cache import Table

TURN_GROWTH = 2
"""The factor by which a key's time slice grows after each turn."""


LOCATE_FACTOR = 4
LOCATE_QUANTA_MIN = 20
"""The work limit for locating a violation.

The limit is a multiple of the work spent finding the violation, plus a fixed minimum.
"""


class Limits:
    """The time and memory limits of a check."""

    def __init__(self, deadline: float, meter: Meter) -> None:
        self._deadline = deadline
        self._meter = meter

    @property
    def time_is_out(self) -> bool:
        """Whether the deadline, a ``perf_counter`` value, has passed."""
        return perf_counter() >= self._deadline

    @property
    def memory_is_out(self) -> bool:
        """Whether the memory limit has been reached."""
        return self._meter.full

    @property
    def is_out(self) -> bool:
        """Whether either limit has been reached."""
        return self.memory_is_out or self.time_is_out


class KeySearch:
    """The resumable search of one key."""

    def __init__(self, key: str | None, operations: Operations, table: Table, meter: Meter) -> None:
        self.key = key
        self.operations = operations
        self._table = table
        self._meter = meter
        self._accounts: tuple[Account, ...] = ()
        self._search: Search | None = None
        self._spent = 0  # in quanta
        # An easy history needs about one search state per response.
        self._quanta = 1 + len(operations.answered) // QUANTUM

    def take_turn(self, limits: Limits) -> Ending | None:
        """Run the search for one time slice. Return its result, or None if it is unfinished."""
        if self._search is None:
            self._accounts = Account(self._meter), Account(self._meter)
            ground = Frames(self.operations, self._table, self._accounts[0])
            self._search = depth_first(ground, self._accounts[1])
        for _ in range(self._quanta):
            self._spent += 1
            try:
                next(self._search)
            except StopIteration as stop:
                for account in self._accounts:
                    account.close()
                ending: Ending = stop.value
                return ending
            if limits.is_out:
                return None
        self._quanta *= TURN_GROWTH
        return None

    def locate(self, answer: int, limits: Limits) -> int:
        """Return the first response that cannot be linearized, given where the search stopped.

        Lookahead can make a search fail before it reaches the offending response. This method
        therefore checks successively longer prefixes, starting at ``answer``, until one fails.
        Operations that are still open in a prefix get an unknown outcome. If this takes several
        times the work of the original search, or a limit is reached, the method returns the
        response that it has reached.
        """
        if is_exact(self.operations, self._table):
            return answer
        left = LOCATE_FACTOR * self._spent + LOCATE_QUANTA_MIN
        for candidate in range(answer, len(self.operations.answered) - 1):
            part = beginning(self.operations, candidate + 1, self._table)
            search = KeySearch(self.key, part, self._table, self._meter)
            ending = search.settle(left, limits)
            left -= search.spent
            if ending is None or not ending.possible or left <= 0:
                return candidate
        return len(self.operations.answered) - 1

    def settle(self, quanta: int, limits: Limits) -> Ending | None:
        """Search until there is a result or a limit is reached, for about ``quanta`` quanta."""
        ending = self.take_turn(limits)
        while ending is None and self._spent < quanta and not limits.is_out:
            ending = self.take_turn(limits)
        return ending

    @property
    def spent(self) -> int:
        """The number of quanta of work spent so far."""
        return self._spent
