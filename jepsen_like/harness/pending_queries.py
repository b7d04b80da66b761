"""The check of what the new code answers to queries while the old version is still in force.

Few reads of a scenario happen to reach an upgraded node before the switch. So after a run, each of
its queries and watches is repeated on both releases, after every command that the old code applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from jepsen_like.harness import properties
from jepsen_like.harness.log_entries import Command, LogEntry, Migration, Timers
from jepsen_like.harness.machine_calls import Answer, call
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import RequestText, require
from jepsen_like.harness.reference import ReferenceMachine
from jepsen_like.harness.run import Tally
from paxos.core.state_machine import StateMachine, Watchable, request_name, supported_versions
from paxos.testing.typed_requests import (
    are_results_equivalent,
    is_known_request,
    uses_pending_field,
)
from statemachines import typed
from statemachines.typed.interface import pretend_version

VERSION_PARAMETER = "`def answer(self, state, *, version: int = 1)`"


class Query(NamedTuple):
    """A query or watch of a run."""

    data: bytes
    is_watch: bool

    def run(self, machine: StateMachine) -> Answer | None:
        """Return the answer, or None for a watch without an event."""
        if not self.is_watch:
            return call(machine.query, self.data)
        return call(machine.watch, self.data) if isinstance(machine, Watchable) else None

    def __str__(self) -> str:
        return str(RequestText(self.data))


class PendingQueryCheck:
    """Checks the queries of a run in which nodes were upgraded.

    Args:
        oracle: The log of each release.
        queries: The queries and watches of the run.
        tally: Receives the queries that deserve a warning.
    """

    def __init__(self, oracle: Oracle, queries: Iterable[Query], tally: Tally) -> None:
        self._oracle = oracle
        self._queries = list(dict.fromkeys(queries))
        self._tally = tally
        self._old_version = supported_versions(oracle.old.machine)[1]
        self._version = oracle.newest_version

    def run(self) -> None:
        """Run the check.

        Raises:
            PropertyViolation: The new code answers a query wrongly before the switch.
        """
        if self._oracle.old is self._oracle.new or not self._queries:
            return
        replays = zip(
            _replay_steps(self._oracle.old), _replay_steps(self._oracle.new), strict=False
        )
        for (entry, old), (_, new) in replays:
            for query in self._queries:
                self._compare_releases(query, entry, old, new)
        self._compare_across_migration()

    def _compare_releases(
        self, query: Query, entry: LogEntry, old: StateMachine, new: StateMachine
    ) -> None:
        if not all(is_known_request(each, query.data) for each in (old, new)):
            return  # it was added or removed
        if self._record_refusal(query, new):
            return
        expected, answer = query.run(old), query.run(new)
        is_typed = isinstance(new, typed.Machine)
        # The new code may fix a crash. Hand-written code rejects a query that it does not know.
        if expected is not None and (expected.crashed if is_typed else expected.failed):
            return
        if _are_answers_equivalent(query, old, expected, new, answer):
            return
        difference = "after {}, the old code answers {} with {}, but the new code with {}"
        args = (entry, query, expected or "nothing", answer or "nothing")
        if self._version == self._old_version:  # there is no switch for the query to wait for
            name = request_name(query.data).decode(errors="replace") if is_typed else "a query"
            self._tally.changed_queries.setdefault(name, difference.format(*args))
            return
        fix = f"; until version {self._version} is in force, it must answer as the old code does"
        fix += f". Declare it as {VERSION_PARAMETER}, and branch on version" if is_typed else ""
        raise properties.PropertyViolation(
            properties.QUERIES_AGREE, difference.format(*args) + fix, difference
        )

    def _compare_across_migration(self) -> None:
        """Check the added queries, for which the old code has no answer, against the migration."""
        log = self._oracle.new.log
        migrations = [i for i, each in enumerate(log) if isinstance(each.entry, Migration)]
        if not migrations or not isinstance(self._oracle.new.machine, typed.Machine):
            return
        slot = log[migrations[-1]].entry.at.slot
        end = next(
            (
                i
                for i in range(migrations[-1], len(log))
                if isinstance(log[i].entry, Command | Timers)
            ),
            self._oracle.new.entry_count_at_slot(slot),
        )
        before, after = map(self._oracle.new.replay_prefix, (migrations[0], end))
        assert isinstance(before, typed.Machine)
        for query in self._queries:
            if (
                not is_known_request(before, query.data)
                or self._record_refusal(query, before)
                or is_known_request(self._oracle.old.machine, query.data)
            ):
                continue
            answer = query.run(before)
            # An answer that depends on the version is meant to change with it.
            with pretend_version(before, self._version):
                ignores_version = query.run(before) == answer
            expected = query.run(after)
            require(
                not ignores_version
                or _are_answers_equivalent(query, after, expected, before, answer),
                properties.QUERIES_AGREE,
                "the new code answers {} with {} just before the migration to version {}, but with"
                " {} just after it; declare it as {}, and while version is lower, use the old"
                " fields or raise CommandFailed",
                query,
                answer or "nothing",
                self._version,
                expected or "nothing",
                VERSION_PARAMETER,
            )

    def _record_refusal(self, query: Query, machine: StateMachine) -> bool:
        """Return whether a query must wait for the switch. That is correct, but worth a warning."""
        is_refused = uses_pending_field(machine, query.data)
        if is_refused:
            self._tally.unavailable_queries.add(request_name(query.data).decode(errors="replace"))
        return is_refused


def _replay_steps(reference: ReferenceMachine) -> Iterator[tuple[LogEntry, StateMachine]]:
    """Replay a log on a new instance, and yield it after each command and timer."""
    machine = reference.factory()
    for record in reference.log:
        record.entry.run(machine)
        if isinstance(record.entry, Command | Timers):
            yield record.entry, machine


def _are_answers_equivalent(
    query: Query,
    one: StateMachine,
    first: Answer | None,
    other: StateMachine,
    second: Answer | None,
) -> bool:
    if first is None or second is None or first == second:
        return first == second
    if first.failed or second.failed:  # a release may reword a rejection
        return (first.failed, first.crashed) == (second.failed, second.crashed)
    return are_results_equivalent(query.data, one, first.data, other, second.data)
