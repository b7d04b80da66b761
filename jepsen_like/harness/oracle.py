"""The expected results of one run: the reference of each release, and the exceptions so far."""

from __future__ import annotations

from collections.abc import Iterable

from jepsen_like.harness import properties
from jepsen_like.harness.crashes import Crash, describe_crash
from jepsen_like.harness.fast_forward import FastForward
from jepsen_like.harness.log_entries import Command, LogEntry, Logged
from jepsen_like.harness.machine_calls import Answer
from jepsen_like.harness.properties import PropertyViolation, require, side_by_side
from jepsen_like.harness.reference import Reference
from jepsen_like.harness.subject import Subject
from jepsen_like.sim.exception_site import exception_site
from paxos.core.ids import Slot
from paxos.core.state_machine import supported_versions


class Oracle:
    """Knows the correct outcome of every log entry and query.

    Args:
        subject: The state machine under test.
        upgrade: Whether nodes start with ``subject.upgrade_from``.

    Attributes:
        subject: The state machine under test.
        new: The reference for ``subject.factory``.
        old: The reference for the code that nodes start with. It is ``new`` without an upgrade.
        newest: The newest version that the new code supports.
        time: The jumps of the state machine's time.
        crashes: The first unexpected exception from each place in the code.
    """

    def __init__(self, subject: Subject, *, upgrade: bool = False) -> None:
        self.subject = subject
        self.new = self.old = Reference(subject.factory)
        if upgrade and subject.upgrade_from is not None:
            self.old = Reference(subject.upgrade_from)
        self.newest = supported_versions(self.new.machine)[1]
        self.time = FastForward()
        self.crashes: dict[str, Crash] = {}
        self._references = list(dict.fromkeys((self.new, self.old)))

    @property
    def most_advanced(self) -> Reference:
        """The reference that has applied the most, or the new one if both have applied as much."""
        return max(self._references, key=lambda each: (len(each.steps), bool(each.log)))

    def run(self, reference: Reference, entry: LogEntry) -> Logged:
        """Return the outcome of an entry in one release, and compare it with the other release."""
        logged = reference.run(entry)
        index = len(reference.steps) - 1
        if self.old is not self.new and 0 <= index < min(len(self.old.steps), len(self.new.steps)):
            _compare_releases(self.old.steps[index], self.new.steps[index])
        return logged

    def outcomes(self, key: object) -> list[Logged]:
        """Return the outcome of a log entry in each release that has applied it."""
        return [
            each.log[each.index_by_key[key]]
            for each in self._references
            if key in each.index_by_key
        ]

    def queries(self, query: bytes, slot: Slot) -> list[Answer | None]:
        """Return the result of a query at ``slot`` in each release that can have served it."""
        return [each.query(query, each.entries_through(slot)) for each in self._references_at(slot)]

    def watches(self, query: bytes, slot: Slot) -> list[Answer | None]:
        """Return the result of a watch at ``slot`` in each release that can have served it."""
        return [each.watch(query, each.entries_through(slot)) for each in self._references_at(slot)]

    def last_watch(self, query: bytes) -> Answer | None:
        """Return the result of a watch at the end of the log."""
        return self.most_advanced.watch(query, len(self.most_advanced.log))

    def _references_at(self, slot: Slot) -> Iterable[Reference]:
        steps = self.most_advanced.steps_through(slot)
        return (each for each in self._references if each.steps_through(slot) == steps)

    def record_crash(self, what: object, error: Exception) -> None:
        """Record that ``what`` raised an unexpected exception.

        Raises:
            PropertyViolation: The subject must not raise such exceptions.
        """
        text = f"{what} raised {type(error).__qualname__}"
        if self.subject.fail_on_exception:
            raise PropertyViolation(properties.NO_CRASH, text) from error
        if exception_site(error) not in self.crashes:
            self.crashes[exception_site(error)] = describe_crash(text, error)

    def upgrade_coverage(self) -> tuple[int, int]:
        """Return the numbers of successful commands before and after the upgrade."""
        if self.old is self.new:
            return 0, 0
        return _successes(self.old.steps), _successes(
            each
            for each in self.new.steps[len(self.old.steps) :]
            if each.entry.at.version == self.newest
        )

    def check_final(self) -> None:
        """Check, at the end of the run, that the new code has applied the whole log."""
        for logged in self.old.steps[len(self.new.steps) :]:
            text = f"the old code runs {logged.entry}, but the new code does not{_HINT}"
            raise PropertyViolation(properties.RELEASES_AGREE, text)


_HINT = "; a change of behavior needs a new version of the state machine"


def _successes(log: Iterable[Logged]) -> int:
    return sum(isinstance(each.entry, Command) and not each.answer.failed for each in log)


def _compare_releases(old: Logged, new: Logged) -> None:
    property_name = properties.RELEASES_AGREE
    text = "the old code runs {} where the new code runs {}" + _HINT
    require(old.entry.key == new.entry.key, property_name, text, old.entry, new.entry)
    # Replicas do not compare the text of a CommandFailed, so a release may reword it.
    rejected = all(each.answer.failed and not each.answer.crashed for each in (old, new))
    text = "the old code answers {} with {}, but the new code with {}" + _HINT
    require(
        rejected or old.answer == new.answer, property_name, text, old.entry, old.answer, new.answer
    )
    text = "after {}, the old code has {}, but the new code has {}" + _HINT
    require(
        old.state == new.state, property_name, text, old.entry, *side_by_side(old.state, new.state)
    )
