"""A linear-time linearizability check that uses the decided log as the witness.

Each operation takes effect at its slot, so the log is the candidate linearization. A history is
linearizable if every response matches the log at its slot, and no operation has a lower slot than
an operation that completed before it started.
"""

from __future__ import annotations

from jepsen_like.harness import properties
from jepsen_like.harness.machine_calls import Answer
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import RequestText, require
from paxos.core.ids import Slot


class LogChecker:
    """Checks each response against the log when the client receives it.

    Args:
        oracle: The log and its expected results.
    """

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle
        self._last_completed_slot: Slot = 0
        self._rejected_commands: list[tuple[int, bytes]] = []

    def min_slot(self) -> Slot:
        """Return the lowest slot that an operation starting now may observe."""
        return self._last_completed_slot

    def check_command(
        self, client: str, number: int, command: bytes, min_slot: Slot, slot: Slot, response: Answer
    ) -> None:
        """Check the response to a command that was applied."""
        outcomes = self._oracle.outcomes(number)
        text = "the response to {} says that {} ran in slot {}, but no node has applied it"
        require(
            bool(outcomes), properties.RESPONSES_MATCH_LOG, text, client, RequestText(command), slot
        )
        expected = outcomes[0]
        text = "the response to {} says that {} returned {} in slot {}; the log has {} in slot {}"
        args = (
            client,
            RequestText(command),
            response,
            slot,
            expected.answer,
            expected.entry.at.slot,
        )
        matches_log = any(
            (slot, response) == (each.entry.at.slot, each.answer) for each in outcomes
        )
        require(matches_log, properties.RESPONSES_MATCH_LOG, text, *args)
        text = "{}'s {} took effect in slot {}, but started after an operation in slot {} ended"
        require(
            slot > min_slot,
            properties.LINEARIZABLE,
            text,
            client,
            RequestText(command),
            slot,
            min_slot,
        )
        self._last_completed_slot = max(self._last_completed_slot, slot)

    def record_rejection(self, number: int, command: bytes) -> None:
        """Record a command that was refused, and so must never be applied."""
        self._rejected_commands.append((number, command))

    def check_read(
        self,
        client: str,
        query: bytes,
        min_slot: Slot,
        slot: Slot,
        response: Answer,
        *,
        linearizable: bool,
    ) -> None:
        """Check a read of the state at ``slot``.

        ``min_slot`` is the lowest slot that the read's consistency level allows.
        """
        text = "{}'s read of {} reflects slot {}, but it must see slot {}"
        require(
            slot >= min_slot,
            properties.LINEARIZABLE,
            text,
            client,
            RequestText(query),
            slot,
            min_slot,
        )
        expected = self._oracle.query_results(query, slot)
        text = (
            "{} reads {} at slot {} and gets {}; a standalone machine with the same log returns {}"
        )
        args = (client, RequestText(query), slot, response, expected[0])
        require(response in expected, properties.SAME_RESULTS, text, *args)
        if linearizable:
            self._last_completed_slot = max(self._last_completed_slot, slot)

    def check_watch(self, client: str, query: bytes, slot: Slot, response: Answer) -> None:
        """Check a watch event that reflects the state at ``slot``."""
        expected = self._oracle.watch_results(query, slot)
        text = (
            "{} watches {} and gets {} at slot {}; a standalone machine with the same log gets {}"
        )
        args = (client, RequestText(query), response, slot, expected[0] or "nothing yet")
        require(response in expected, properties.WATCH_DELIVERS_EVENTS, text, *args)

    def check_pending_watch(self, client: str, query: bytes) -> None:
        """Check that a watch which is still pending at the end of the run has missed no event."""
        expected = self._oracle.final_watch_result(query)
        text = "{} watches {} and never receives the event {}"
        require(
            expected is None,
            properties.WATCH_DELIVERS_EVENTS,
            text,
            client,
            RequestText(query),
            expected,
        )

    def check_final(self) -> None:
        """Check, at the end of the run, that no refused command was applied."""
        for number, command in self._rejected_commands:
            text = "{} was definitively refused, but was applied"
            was_applied = bool(self._oracle.outcomes(number))
            require(not was_applied, properties.RESPONSES_MATCH_LOG, text, RequestText(command))
