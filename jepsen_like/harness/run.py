"""The result of running a scenario: its steps, history and coverage statistics.

The runner fills in these plain data classes. Failure reports and verdicts are derived from them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from jepsen_like.harness.crashes import Crash
from jepsen_like.harness.log_entries import Command, Logged
from jepsen_like.harness.scenario import Scenario
from jepsen_like.harness.step_check import StepCounts
from jepsen_like.history import Entry
from jepsen_like.report.facts import Band, Slots
from paxos.core.state_machine import request_name

APPLY, QUERY, WATCH = "apply", "query", "watch"
"""The operation names in a history: commands, linearizable reads and watches.

Weaker reads are prefixed with their consistency level, as in "local query".
"""


@dataclass(slots=True)
class Line:
    """One step in a failure report.

    Attributes:
        number: The one-based step number, or 0 for a line that is not a scenario step.
        time_s: The start time, in virtual seconds.
        who: The name of a node or client, or "nemesis".
        text: A description of the step.
        results: The results of the step, in order. They may arrive during later steps.
        wrong: Whether the violation was detected during this step.
    """

    number: int
    time_s: float
    who: str
    text: str
    results: list[str] = field(default_factory=list)
    wrong: bool = False


@dataclass(slots=True)
class Tally:
    """Coverage statistics of one or more runs.

    Attributes:
        runs: The number of runs.
        commands: Commands that are known to have been applied.
        refusals: Applied commands that the state machine rejected.
        reads: Completed reads.
        reads_of_writes: Reads that completed after at least one command was applied.
        told: Watches that received an event.
        unknown: Commands with an unknown outcome.
        effects: The number of faults that had an effect, by fault type.
        in_flight: Like ``effects``, but only faults injected while an operation was in flight.
        deliveries: Delivered messages.
        timers: The number of slots in which timers fired.
        before_upgrade: Successful commands that the old code applied.
        after_upgrade: Successful commands that were applied after an upgrade was complete.
        crashes: The first unexpected exception from each place in the state machine's code.
        successes: The commands that succeeded, by the wire name of a typed command.
        rejections: The commands that failed, likewise.
        rejection_examples: The first error message of each such name.
        unavailable_queries: The queries that were refused until a new version took effect.
        changed_queries: An example of each query whose answer changed without a new version.
        migration_warnings: The texts about data that a migration may have lost.
        stuck_timer: The first timer that was still due after it had fired, or "".
        step_counts: The calls of the user's step checks.
    """

    runs: int = 0
    commands: int = 0
    refusals: int = 0
    reads: int = 0
    reads_of_writes: int = 0
    told: int = 0
    unknown: int = 0
    effects: Counter[str] = field(default_factory=Counter)
    in_flight: Counter[str] = field(default_factory=Counter)
    deliveries: int = 0
    timers: int = 0
    before_upgrade: int = 0
    after_upgrade: int = 0
    crashes: dict[str, Crash] = field(default_factory=dict)
    successes: Counter[str] = field(default_factory=Counter)
    rejections: Counter[str] = field(default_factory=Counter)
    rejection_examples: dict[str, str] = field(default_factory=dict)
    unavailable_queries: set[str] = field(default_factory=set)
    changed_queries: dict[str, str] = field(default_factory=dict)
    migration_warnings: set[str] = field(default_factory=set)
    stuck_timer: str = ""
    step_counts: StepCounts = field(default_factory=Counter)

    def count_commands(self, log: Iterable[Logged]) -> None:
        """Count the outcomes of the commands in a log, by name."""
        for entry, answer, *_ in log:
            if isinstance(entry, Command):
                name = request_name(entry.data).decode(errors="replace")
                (self.rejections if answer.failed else self.successes)[name] += 1
                if answer.failed:
                    self.rejection_examples.setdefault(name, answer.data.decode(errors="replace"))

    def add(self, other: Tally) -> None:
        """Add the statistics of other runs."""
        self.runs += other.runs
        self.commands += other.commands
        self.refusals += other.refusals
        self.reads += other.reads
        self.reads_of_writes += other.reads_of_writes
        self.told += other.told
        self.unknown += other.unknown
        self.effects.update(other.effects)
        self.in_flight.update(other.in_flight)
        self.deliveries += other.deliveries
        self.timers += other.timers
        self.before_upgrade += other.before_upgrade
        self.after_upgrade += other.after_upgrade
        for site, crash in other.crashes.items():
            self.crashes.setdefault(site, crash)
        self.successes.update(other.successes)
        self.rejections.update(other.rejections)
        self.rejection_examples = other.rejection_examples | self.rejection_examples
        self.migration_warnings |= other.migration_warnings
        self.stuck_timer = self.stuck_timer or other.stuck_timer
        self.step_counts.update(other.step_counts)
        self.unavailable_queries |= other.unavailable_queries
        self.changed_queries = other.changed_queries | self.changed_queries

    def counts(self) -> Mapping[str, int]:
        """Return the counters by display name, for a report."""
        return {
            "runs": self.runs,
            "commands done": self.commands,
            "commands refused": self.refusals,
            "commands of unknown outcome": self.unknown,
            "reads": self.reads,
            "watch events": self.told,
            "messages": self.deliveries,
        }


@dataclass(slots=True)
class Run:
    """One run of a scenario.

    Attributes:
        scenario: The scenario that was run.
        lines: The steps, for the failure report.
        tally: Coverage statistics.
        promise: The name of the violated property, or "".
        text: A description of the violation.
        way: The failure mode, or "" if the property has only one.
        traceback: The traceback of the exception that caused the violation, or "".
        log: The applied log entries, in order.
        history: The client-visible history.
        bands: The time intervals of the faults.
        slots: Each node's log contents, if the violation occurred on a cluster.
    """

    scenario: Scenario
    lines: list[Line] = field(default_factory=list)
    tally: Tally = field(default_factory=Tally)
    promise: str = ""
    text: str = ""
    way: str = ""
    traceback: str = ""
    log: list[Logged] = field(default_factory=list)
    history: list[Entry] = field(default_factory=list)
    bands: list[Band] = field(default_factory=list)
    slots: Slots | None = None
