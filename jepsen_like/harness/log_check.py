"""A linear-time linearizability check that uses the decided log as the witness.

Each operation takes effect at its slot, so the log is the candidate linearization. A history is
linearizable if every response matches the log at its slot, and no operation has a lower slot than
an operation that completed before it started.
"""

from __future__ import annotations

from jepsen_like.harness import properties
from jepsen_like.harness.machine_calls import Answer
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import Asked, keep
from paxos.core.ids import Slot


class Witness:
    """Checks each response against the log when the client receives it.

    Args:
        oracle: The log and its expected results.
    """

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle
        self._ended_through: Slot = 0
        self._refused: list[tuple[int, bytes]] = []

    def begins(self) -> Slot:
        """Return the lowest slot that an operation starting now may observe."""
        return self._ended_through

    def done(
        self, client: str, number: int, command: bytes, floor: Slot, slot: Slot, answer: Answer
    ) -> None:
        """Check the response to a command that was applied."""
        outcomes = self._oracle.outcomes(number)
        text = "the response to {} says that {} ran in slot {}, but no node has applied it"
        keep(bool(outcomes), properties.DONE_STAYS_DONE, text, client, Asked(command), slot)
        right = outcomes[0]
        text = "the response to {} says that {} returned {} in slot {}; the log has {} in slot {}"
        facts = (client, Asked(command), answer, slot, right.answer, right.entry.at.slot)
        same = any((slot, answer) == (each.entry.at.slot, each.answer) for each in outcomes)
        keep(same, properties.DONE_STAYS_DONE, text, *facts)
        text = "{}'s {} took effect in slot {}, but started after an operation in slot {} ended"
        keep(slot > floor, properties.LINEARIZABLE, text, client, Asked(command), slot, floor)
        self._ended_through = max(self._ended_through, slot)

    def refused(self, number: int, command: bytes) -> None:
        """Record a command that was refused, and so must never be applied."""
        self._refused.append((number, command))

    def read(
        self, client: str, query: bytes, floor: Slot, slot: Slot, answer: Answer, *, latest: bool
    ) -> None:
        """Check a read of the state at ``slot``.

        ``floor`` is the lowest slot that the read's consistency level allows.
        """
        text = "{}'s read of {} reflects slot {}, but it must see slot {}"
        keep(slot >= floor, properties.LINEARIZABLE, text, client, Asked(query), slot, floor)
        right = self._oracle.queries(query, slot)
        text = (
            "{} reads {} at slot {} and gets {}; a standalone machine with the same log returns {}"
        )
        facts = (client, Asked(query), slot, answer, right[0])
        keep(answer in right, properties.SAME_RUN_SAME_ANSWERS, text, *facts)
        if latest:
            self._ended_through = max(self._ended_through, slot)

    def told(self, client: str, query: bytes, slot: Slot, answer: Answer) -> None:
        """Check a watch event that reflects the state at ``slot``."""
        right = self._oracle.watches(query, slot)
        text = (
            "{} watches {} and gets {} at slot {}; a standalone machine with the same log gets {}"
        )
        facts = (client, Asked(query), answer, slot, right[0] or "nothing yet")
        keep(answer in right, properties.WATCHES_TELL, text, *facts)

    def still_watches(self, client: str, query: bytes) -> None:
        """Check that a watch which is still pending at the end of the run has missed no event."""
        right = self._oracle.last_watch(query)
        text = "{} watches {} and never receives the event {}"
        keep(right is None, properties.WATCHES_TELL, text, client, Asked(query), right)

    def finished(self) -> None:
        """Check, at the end of the run, that no refused command was applied."""
        for number, command in self._refused:
            text = "{} was definitively refused, but was applied"
            ran = bool(self._oracle.outcomes(number))
            keep(not ran, properties.DONE_STAYS_DONE, text, Asked(command))
