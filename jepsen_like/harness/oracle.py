"""The expected results of one run: the reference of each release, and the exceptions so far."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from jepsen_like.harness import properties
from jepsen_like.harness.crashes import Crash, describe_crash
from jepsen_like.harness.fast_forward import TimeOffsetTracker
from jepsen_like.harness.initial_data import has_initial_data
from jepsen_like.harness.log_entries import Command, LogEntry, Logged
from jepsen_like.harness.machine_calls import Answer, Factory
from jepsen_like.harness.properties import PropertyViolation, diff_snapshots, require
from jepsen_like.harness.reference import ReferenceMachine
from jepsen_like.harness.step_check import StepCounts
from jepsen_like.harness.subject import MachineUnderTest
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
        newest_version: The newest version that the new code supports.
        deployed_version: The newest version that the code which nodes start with supports.
        initial_data: In an upgrade with initial data, the factory whose data every node begins
            with. The new code replays the log from there too.
        time: The jumps of the state machine's time.
        crashes: The first unexpected exception from each place in the code.
        migration_warnings: What the rehearsals have warned about.
        stuck_timer: The first timer that was still due after it had fired, or "".
        step_counts: The calls of the user's step checks.
    """

    def __init__(self, subject: MachineUnderTest, *, upgrade: bool = False) -> None:
        self.subject = subject
        self.new = self.old = ReferenceMachine(subject.factory)
        self.initial_data: Factory | None = None
        if upgrade and subject.upgrade_from is not None:
            self.old = ReferenceMachine(subject.upgrade_from)
            if has_initial_data(self.old.machine) or has_initial_data(self.new.machine):
                self.initial_data = subject.upgrade_from
        self.newest_version = supported_versions(self.new.machine)[1]
        self.deployed_version = supported_versions(self.old.machine)[1]
        self.time = TimeOffsetTracker()
        self.crashes: dict[str, Crash] = {}
        self.migration_warnings: set[str] = set()
        self.stuck_timer = ""
        self.step_counts: StepCounts = Counter()
        self._reference_machines = list(dict.fromkeys((self.new, self.old)))

    @property
    def latest_reference(self) -> ReferenceMachine:
        """The reference that has applied the most, or the new one if both have applied as much."""
        return max(self._reference_machines, key=lambda each: (len(each.steps), bool(each.log)))

    def run(self, reference: ReferenceMachine, entry: LogEntry) -> Logged:
        """Return the outcome of an entry in one release, and compare it with the other release."""
        record = reference.run(entry)
        index = len(reference.steps) - 1
        if self.old is not self.new and 0 <= index < min(len(self.old.steps), len(self.new.steps)):
            _compare_releases(self.old.steps[index], self.new.steps[index])
        return record

    def outcomes(self, key: object) -> list[Logged]:
        """Return the outcome of a log entry in each release that has applied it."""
        return [
            each.log[each.index_by_key[key]]
            for each in self._reference_machines
            if key in each.index_by_key
        ]

    def query_results(self, query: bytes, slot: Slot) -> list[Answer | None]:
        """Return the result of a query at ``slot`` in each release that can have served it."""
        return [
            each.query(query, each.entry_count_at_slot(slot))
            for each in self._references_at_slot(slot)
        ]

    def watch_results(self, query: bytes, slot: Slot) -> list[Answer | None]:
        """Return the result of a watch at ``slot`` in each release that can have served it."""
        return [
            each.watch(query, each.entry_count_at_slot(slot))
            for each in self._references_at_slot(slot)
        ]

    def final_watch_result(self, query: bytes) -> Answer | None:
        """Return the result of a watch at the end of the log."""
        return self.latest_reference.watch(query, len(self.latest_reference.log))

    def _references_at_slot(self, slot: Slot) -> Iterable[ReferenceMachine]:
        steps = self.latest_reference.step_count_at_slot(slot)
        return (each for each in self._reference_machines if each.step_count_at_slot(slot) == steps)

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
        return _count_successes(self.old.steps), _count_successes(
            each
            for each in self.new.steps[len(self.old.steps) :]
            if each.entry.at.version == self.newest_version
        )

    def check_final(self) -> None:
        """Check, at the end of the run, that the new code has applied the whole log."""
        for record in self.old.steps[len(self.new.steps) :]:
            text = f"the old code runs {record.entry}, but the new code does not{_VERSION_HINT}"
            raise PropertyViolation(properties.RELEASES_AGREE, text)


_VERSION_HINT = "; a change of behavior needs a new version of the state machine"


def _count_successes(log: Iterable[Logged]) -> int:
    return sum(isinstance(each.entry, Command) and not each.answer.failed for each in log)


def _compare_releases(old: Logged, new: Logged) -> None:
    property_name = properties.RELEASES_AGREE
    text = "the old code runs {} where the new code runs {}" + _VERSION_HINT
    require(old.entry.key == new.entry.key, property_name, text, old.entry, new.entry)
    # Replicas do not compare the text of a CommandFailed, so a release may reword it.
    both_rejected = all(each.answer.failed and not each.answer.crashed for each in (old, new))
    text = "the old code answers {} with {}, but the new code with {}" + _VERSION_HINT
    require(
        both_rejected or old.answer == new.answer,
        property_name,
        text,
        old.entry,
        old.answer,
        new.answer,
    )
    text = "after {}, the old code has {}, but the new code has {}" + _VERSION_HINT
    require(
        old.state == new.state,
        property_name,
        text,
        old.entry,
        *diff_snapshots(old.state, new.state),
    )
    text = "{} makes other changes in the new code than in the old code" + _VERSION_HINT
    require(old.effect == new.effect, property_name, text, old.entry)
