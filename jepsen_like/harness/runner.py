"""The scenario runner, which drives the production replica and client in the simulator.

A run depends only on the scenario and the state machine. Each property is checked as soon as a
violation could be observed. After the last step, all faults are healed; every request must then
complete, and all nodes must converge to the same state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from jepsen_like.harness import properties
from jepsen_like.harness.crashes import describe_crash
from jepsen_like.harness.deployment import Deployment
from jepsen_like.harness.faults import FaultInjector
from jepsen_like.harness.instrumented_machine import MACHINE_NAME, NO_OP, prepend_command_id
from jepsen_like.harness.log_check import LogChecker
from jepsen_like.harness.log_entries import Command, Migration, Timers
from jepsen_like.harness.machine_calls import Answer
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.pending_queries import PendingQueryCheck, Query
from jepsen_like.harness.properties import (
    PropertyViolation,
    RequestText,
    current_formatter,
    diff_snapshots,
)
from jepsen_like.harness.run import APPLY, QUERY, WATCH, Line, Run, Tally
from jepsen_like.harness.scenario import (
    Ask,
    NextTimer,
    Patience,
    Read,
    Scenario,
    Snapshot,
    Step,
    Upgrade,
    Wait,
    Watch,
)
from jepsen_like.harness.simulator_plan import build_plan
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.harness.value_reuse import ValuePool
from jepsen_like.history import NEMESIS, Entry
from jepsen_like.sim.clients.client_driver import ClientDriver
from jepsen_like.sim.invariants import INVARIANT_NAMES, Violation
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.world import TraceSink, World
from paxos.core.client.events import Done, Failed, Outcome, Refused
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.messages import Level

STEP_DELAY_S = 0.01
"""The delay after a non-blocking step: a few network round trips."""
STEP_TIMEOUT_S = 2.0
"""How long a blocking request may delay the next step: enough for an election and a retry."""
SHORT_TIMEOUT_S = 0.2
"""The timeout of a request whose ``patience`` is "gives up"."""
TIMEOUT_S = 3600.0
"""The timeout of all other requests, which is longer than any run."""
STALL_TIMEOUT_S = 10.0
"""A healed cluster is considered stuck after this long without progress.

An election takes about one second.
"""
FINAL_TIMERS_MAX = 3
"""How many of the timers that remain after the last step are fired."""
_CONSISTENCY_LEVELS = {
    "linearizable": Level.LINEARIZABLE,
    "session": Level.SESSION,
    "local": Level.LOCAL,
}


@dataclass(slots=True)
class _Operation:
    """A client operation and its state."""

    client: str
    process: int
    f: str
    text: bytes
    min_slot: Slot
    line: Line
    reuse_seed: int
    number: int = 0  # the command number
    linearizable: bool = False  # whether it is a linearizable read
    is_done: bool = False


def run_scenario(
    scenario: Scenario, subject: MachineUnderTest, sink: TraceSink | None = None
) -> Run:
    """Run a scenario to its end, or until a property is violated.

    Args:
        scenario: The scenario to run.
        subject: The state machine under test.
        sink: Receives each line of the simulator trace.
    """
    runner = _Runner(scenario, subject, sink)
    try:
        runner.run()
    except PropertyViolation as violation:
        runner.record_violation(
            violation.property_name, violation.text, violation.failure_mode, violation.__cause__
        )
    except (Violation, MachineIncompatible) as error:
        # The simulator wraps MachineIncompatible from a running node, but not from one that starts.
        if isinstance(error, Violation) and not isinstance(error.__cause__, MachineIncompatible):
            name = f"invariant {error.number}: {INVARIANT_NAMES[error.number]}"
            runner.record_violation(name, error.text, error.rule)
        else:
            cause = error.__cause__ if isinstance(error, Violation) else error
            runner.record_violation(properties.CODE_IS_COMPATIBLE, f"a node stops: {cause}", "")
    return runner.finish()


class _Runner:
    """The state of a run in progress."""

    def __init__(
        self, scenario: Scenario, subject: MachineUnderTest, sink: TraceSink | None
    ) -> None:
        self._scenario = scenario
        self._reuses_values = scenario.reuses_values
        self._world = World(scenario.seed, build_plan(scenario), sink)
        self._oracle = Oracle(subject, upgrade=scenario.upgrades)
        self._values = ValuePool((self._oracle.new.machine, self._oracle.old.machine))
        self._checker = LogChecker(self._oracle)
        self._deployment = Deployment(self._world, self._oracle)
        self._cluster = self._deployment.cluster
        self._fault_injector = FaultInjector(self._cluster)
        numbers = range(1, scenario.clients + 1)
        self._clients = [ClientDriver(self._world, n, self._cluster.endpoints) for n in numbers]
        self._operations: list[_Operation] = []
        self._run = Run(scenario, tally=Tally(runs=1))
        self._current_report_line = Line(0, self._world.now, "cluster", "starts")
        self._run.lines.append(self._current_report_line)
        self._last_leader = ""
        # The log entries that were considered for the report.
        self._reported_entry_keys: set[object] = set()
        self._is_final_phase = False

    # --- the cluster ---

    def run(self) -> None:
        """Start the cluster, run all steps, then heal the faults and run the final checks.

        Raises:
            PropertyViolation: A property of the state machine was violated.
            Violation: An invariant of the protocol was violated.
        """
        self._cluster.start()
        self._run_until(STEP_TIMEOUT_S, lambda: self._fault_injector.leader() is not None)
        if self._scenario.upgrades:
            self._write_first_batch()
        self._record_leader()
        for number, step in enumerate(self._scenario.steps, 1):
            self._run_step(number, step)
            self._record_leader()
        self._heal()

    def _write_first_batch(self) -> None:
        """Let the old code start the log. A cluster with an empty log would skip the upgrade."""
        outcomes: list[Outcome] = []
        self._clients[0].submit(MACHINE_NAME, [NO_OP], TIMEOUT_S, [outcomes.append])
        self._clients[0].flush()
        self._run_until(TIMEOUT_S, lambda: bool(outcomes))

    def _record_leader(self) -> None:
        leader = self._fault_injector.leader()
        name = "" if leader is None else str(leader.voter)
        if name not in ("", self._last_leader):
            self._last_leader = name
            self._current_report_line.results.append(f"{name} leads")

    def _record_log_events(self) -> None:
        """Add the log entries that no client submitted to the current step of the report."""
        entries = [each.entry for each in self._oracle.latest_reference.log]
        new_entries = [entry for entry in entries if entry.key not in self._reported_entry_keys]
        self._reported_entry_keys.update(entry.key for entry in new_entries)
        timers = [entry.at.slot for entry in new_entries if isinstance(entry, Timers)]
        if timers:
            suffix = f" and {len(timers) - 1} later slots" if len(timers) > 1 else ""
            self._current_report_line.results.append(f"timers fire in slot {timers[0]}{suffix}")
        self._current_report_line.results += [
            f"version {entry.at.version} takes effect in slot {entry.at.slot}"
            for entry in new_entries
            if isinstance(entry, Migration)
            and self._current_report_line.who != "cluster"
            and self._scenario.upgrades
        ]

    def _run_until(self, timeout_s: float, condition: Callable[[], bool]) -> bool:
        """Advance time until ``condition()`` is true. Return False after ``timeout_s`` seconds."""
        world = self._world
        stop = world.now + timeout_s
        world.at(stop, _no_op)
        while not condition():
            if world.now >= stop:
                return False
            world.step()
        return True

    # --- steps ---

    def _run_step(self, number: int, step: Step) -> None:
        if isinstance(step, Ask):
            self._submit(number, step)
        elif isinstance(step, Read):
            self._read(number, step)
        elif isinstance(step, Watch):
            self._watch(number, step)
        elif isinstance(step, Wait):
            self._current_report_line = self._add_report_line(
                number, "nemesis", f"{step.milliseconds} ms pass"
            )
            self._run_until(step.milliseconds / 1000, _always_false)
        elif isinstance(step, Snapshot):
            self._round_trip_snapshot(number, step)
        elif isinstance(step, NextTimer):
            self._advance_to_next_timer(number)
        elif isinstance(step, Upgrade):
            self._upgrade(number, self._fault_injector.node(step.node))
        else:
            with self._record_fault(number, "nemesis"):
                self._current_report_line.text = self._fault_injector.inject(step)

    @contextmanager
    def _record_fault(self, number: int, actor: str) -> Iterator[None]:
        """Record the fault injected in this context, and whether an operation was in flight."""
        before = self._fault_injector.injected_counts.copy()
        self._current_report_line = self._add_report_line(number, actor, "")
        has_pending_operations = any(not operation.is_done for operation in self._operations)
        yield
        injected_counts = self._fault_injector.injected_counts - before
        self._run.history.append(
            self._make_entry(NEMESIS, "info", "fault", self._current_report_line.text)
        )
        if has_pending_operations:
            self._run.tally.in_flight.update(injected_counts)
        self._run_until(STEP_DELAY_S, _always_false)

    def _round_trip_snapshot(self, number: int, step: Snapshot) -> None:
        node = self._fault_injector.node(step.node)
        name = str(node.voter)
        with self._record_fault(number, name):
            if not node.up:
                self._current_report_line.text = (
                    f"{name} is down, so it is not restored from a snapshot"
                )
                return
            self._current_report_line.text = (
                f"{name}'s state machine is replaced by a fresh one, restored from its snapshot"
            )
            machine = self._deployment.get_machine(node)
            self._current_report_line.results.append(
                current_formatter().state(machine.round_trip_snapshot())
            )
            self._fault_injector.injected_counts["snapshot"] += machine.applied > 0

    def _advance_to_next_timer(self, number: int) -> None:
        self._current_report_line = self._add_report_line(
            number, "nemesis", "time advances to the next timer"
        )
        entries = len(self._oracle.latest_reference.log)
        delay_us = self._deployment.next_timer_us()
        if delay_us is not None:
            self._oracle.time.jump(self._cluster.invariants.ledger.chosen_through, delay_us)
            self._run_until(
                STEP_TIMEOUT_S, lambda: len(self._oracle.latest_reference.log) > entries
            )
        else:
            self._current_report_line.results.append("there is none")

    def _upgrade(self, number: int, node: SimNode) -> None:
        with self._record_fault(number, "nemesis"):
            self._current_report_line.text = f"{node.voter} restarts with the new code"
            self._deployment.deploy(node)
            self._fault_injector.restart(node)
        if not self._deployment.outdated_nodes():
            self._run_until(STEP_TIMEOUT_S, self._is_upgraded)

    def _is_upgraded(self) -> bool:
        all_up = all(node.up for node in self._cluster.nodes)
        return all_up and not self._deployment.pending_activation()

    def _submit(self, number: int, step: Ask) -> None:
        command = self._values.fill(step.command, step.reuse_seed)
        caller, what = self._clients[step.client - 1], f"submits {RequestText(command)}"
        operation = self._start_operation(number, step, APPLY, command, what, step.patience)
        operation.number = number
        data = prepend_command_id(number, command)
        caller.submit(
            MACHINE_NAME, [data], _timeout_s(step.patience), [self._make_callback(operation)]
        )
        self._send(caller, operation, step.patience)

    def _read(self, number: int, step: Read) -> None:
        caller, level = self._clients[step.client - 1], _CONSISTENCY_LEVELS[step.level]
        suffix = "" if level is Level.LINEARIZABLE else f" ({step.level})"
        query = self._values.fill(step.query, step.reuse_seed)
        what = f"queries {RequestText(query)}{suffix}"
        f = QUERY if level is Level.LINEARIZABLE else f"{step.level} {QUERY}"
        operation = self._start_operation(number, step, f, query, what, step.patience)
        operation.linearizable = level is Level.LINEARIZABLE
        if not operation.linearizable:
            operation.min_slot = caller.seen_through if level is Level.SESSION else 0
        timeout_s = _timeout_s(step.patience)
        caller.read(level, MACHINE_NAME, query, timeout_s, self._make_callback(operation))
        self._send(caller, operation, step.patience)

    def _watch(self, number: int, step: Watch) -> None:
        query = self._values.fill(step.query, step.reuse_seed)
        caller, what = self._clients[step.client - 1], f"watches {RequestText(query)}"
        operation = self._start_operation(number, step, WATCH, query, what, "waits")
        caller.watch(MACHINE_NAME, query, TIMEOUT_S, self._make_callback(operation))
        self._send(caller, operation, "goes on")

    def _start_operation(
        self,
        number: int,
        step: Ask | Read | Watch,
        f: str,
        text: bytes,
        what: str,
        wait_mode: Patience,
    ) -> _Operation:
        name = f"c{step.client}"
        suffixes = {"waits": "", "goes on": " without waiting", "gives up": " with a 0.2 s timeout"}
        self._current_report_line = self._add_report_line(
            number, name, f"{name} {what}{suffixes[wait_mode]}"
        )
        process = self._find_idle_process(step.client)
        min_slot, line = self._checker.min_slot(), self._current_report_line
        operation = _Operation(name, process, f, text, min_slot, line, step.reuse_seed)
        self._operations.append(operation)
        value = text.decode("latin-1")
        self._run.history.append(self._make_entry(process, "invoke", f, value))
        return operation

    def _find_idle_process(self, client: int) -> int:
        """Return an idle process ID. A client needs one for each of its concurrent requests."""
        busy_processes = {
            operation.process for operation in self._operations if not operation.is_done
        }
        process, clients = client - 1, self._scenario.clients
        while process in busy_processes:
            process += clients
        return process

    def _send(self, caller: ClientDriver, operation: _Operation, wait_mode: Patience) -> None:
        caller.flush()
        if wait_mode == "waits":
            self._run_until(STEP_TIMEOUT_S, lambda: operation.is_done)
        else:
            self._run_until(STEP_DELAY_S, _always_false)

    # --- responses ---

    def _make_callback(self, operation: _Operation) -> Callable[[Outcome], None]:
        return lambda outcome: self._on_outcome(operation, outcome)

    def _on_outcome(self, operation: _Operation, outcome: Outcome) -> None:
        operation.is_done = True
        if isinstance(outcome, Done | Failed):
            response = _to_response(operation.text, outcome)
            text = f"{response}, in slot {outcome.slot}"
            operation.line.results.append(self._annotate_timing(operation, text))
            self._record(operation, "fail" if response.failed else "ok", response.data)
            self._check_response(operation, outcome.slot, response)
            if self._reuses_values and not response.failed:
                self._values.record(operation.text, operation.reuse_seed, response.data)
            return
        is_refused = isinstance(outcome, Refused)
        text = f"{'refused' if is_refused else 'outcome unknown'}: {outcome.reason}"
        operation.line.results.append(self._annotate_timing(operation, text))
        is_command = operation.f == APPLY
        if is_command and is_refused:
            self._checker.record_rejection(operation.number, operation.text)
        self._run.tally.unknown += is_command and not is_refused
        self._record(operation, "fail" if is_refused else "info", None, outcome.reason)

    def _annotate_timing(self, operation: _Operation, text: str) -> str:
        if self._current_report_line is operation.line:
            return text
        when = (
            "at the end"
            if self._is_final_phase
            else f"during step {self._current_report_line.number}"
        )
        return f"{text} ({when})"

    def _record(
        self, operation: _Operation, type_: str, data: bytes | None, error: str | None = None
    ) -> None:
        value = operation.text if type_ != "ok" or data is None else data
        if type_ == "fail" and error is None and data is not None:
            error = data.decode("latin-1")
        text = value.decode("latin-1")
        self._run.history.append(
            self._make_entry(operation.process, type_, operation.f, text, error)
        )

    def _check_response(self, operation: _Operation, slot: Slot, response: Answer) -> None:
        tally, checker = self._run.tally, self._checker
        client, text, min_slot = operation.client, operation.text, operation.min_slot
        if operation.f == APPLY:
            tally.commands += 1
            tally.refusals += response.failed
            checker.check_command(client, operation.number, text, min_slot, slot, response)
        elif operation.f != WATCH:
            tally.reads += 1
            tally.reads_of_writes += self._last_command_slot() > 0
            checker.check_read(
                client, text, min_slot, slot, response, linearizable=operation.linearizable
            )
        else:
            tally.told += 1
            checker.check_watch(client, text, slot, response)

    # --- final checks ---

    def _heal(self) -> None:
        self._is_final_phase = True
        self._current_report_line = self._add_report_line(
            0, "nemesis", "all faults end, and pending requests complete"
        )
        self._fault_injector.heal()
        self._wait_for_convergence()
        for node in self._deployment.outdated_nodes():
            self._upgrade(0, node)
            self._wait_for_convergence()
        if self._scenario.upgrades:
            if not self._run_until(STALL_TIMEOUT_S, self._is_upgraded):
                text = (
                    f"after {STALL_TIMEOUT_S:.0f} s without faults,"
                    f" {self._deployment.pending_activation()}"
                )
                raise PropertyViolation(properties.UPGRADE_COMPLETES, text)
            self._wait_for_convergence()
        for _ in range(FINAL_TIMERS_MAX):
            if self._deployment.next_timer_us() is not None:
                self._advance_to_next_timer(0)
                self._wait_for_convergence()
        self._oracle.check_final()
        self._cluster.check_final_state(self._cluster.nodes)
        self._check_states()
        self._checker.check_final()
        queries = (Query(op.text, op.f == WATCH) for op in self._operations if op.f != APPLY)
        PendingQueryCheck(self._oracle, queries, self._run.tally).run()

    def _wait_for_convergence(self) -> None:
        progress = -1
        while self._pending_work():
            before, progress = progress, self._measure_progress()
            if progress == before:
                self._check_watches()
                text = f"no progress for {STALL_TIMEOUT_S:.0f} s: {self._pending_work()}"
                raise PropertyViolation(properties.LIVENESS, text)
            self._run_until(STALL_TIMEOUT_S, lambda: not self._pending_work())

    def _pending_work(self) -> str:
        """Describe the outstanding work, or return "" if there is none.

        A pending watch is outstanding only if there is an event for it to receive.
        """
        for operation in self._operations:
            if not operation.is_done and not (
                operation.f == WATCH and self._is_watch_idle(operation)
            ):
                return f"{operation.client} waits for {RequestText(operation.text)}"
        # Just after a power cut, all nodes are equal but have not yet reapplied the log.
        log, nodes = self._oracle.latest_reference.log, self._cluster.nodes
        last = log[-1].entry.at.slot if log else 0
        for node in nodes:
            if node.replica.executor.applied_through < last:
                return f"{node.voter} has not reapplied slot {last}"
        return self._cluster.describe_convergence_gap(nodes)

    def _is_watch_idle(self, watch: _Operation) -> bool:
        return self._oracle.final_watch_result(watch.text) is None

    def _check_watches(self) -> None:
        for operation in self._operations:
            if operation.f == WATCH and not operation.is_done:
                self._checker.check_pending_watch(operation.client, operation.text)

    def _measure_progress(self) -> int:
        # Later slots do not count, because a periodic timer fills slots forever.
        last, nodes = self._last_command_slot(), self._cluster.nodes
        applied = sum(min(node.replica.executor.applied_through, last) for node in nodes)
        return applied + sum(operation.is_done for operation in self._operations)

    def _last_command_slot(self) -> Slot:
        entries = (record.entry for record in reversed(self._oracle.latest_reference.log))
        return next((entry.at.slot for entry in entries if isinstance(entry, Command)), 0)

    def _check_states(self) -> None:
        expected = self._oracle.new.state()
        for node in self._cluster.nodes:
            state = b"".join(self._deployment.get_machine(node).snapshot())
            text = "{} ends with the snapshot {}; a standalone machine with the same log has {}"
            args = (node.voter, *diff_snapshots(state, expected))
            properties.require(state == expected, properties.SAME_STATE, text, *args)

    # --- recording ---

    def _add_report_line(self, number: int, actor: str, text: str) -> Line:
        self._record_log_events()
        line = Line(number, self._world.now, actor, text)
        self._run.lines.append(line)
        return line

    def _make_entry(
        self, process: int | str, type_: str, f: str, value: str, error: str | None = None
    ) -> Entry:
        time = int(self._world.now * 1e9)
        return Entry(process, type_, f, None, value, time, error)  # type: ignore[arg-type]

    def record_violation(
        self, property_name: str, text: str, failure_mode: str, cause: BaseException | None = None
    ) -> None:
        """Record the violation that ends the run."""
        self._run.promise, self._run.text, self._run.way = property_name, text, failure_mode
        if cause is not None:
            self._run.traceback = describe_crash(text, cause).traceback
        self._current_report_line.wrong = True
        self._run.slots = self._deployment.slots()

    def finish(self) -> Run:
        """Complete and return the ``Run``."""
        run, effects = self._run, self._world.effects
        self._record_log_events()
        run.log = self._oracle.latest_reference.log
        run.tally.timers = sum(isinstance(record.entry, Timers) for record in run.log)
        run.tally.count_commands(run.log)
        run.tally.crashes = self._oracle.crashes
        run.tally.migration_warnings = self._oracle.migration_warnings
        run.tally.stuck_timer = self._oracle.stuck_timer
        run.tally.step_counts = self._oracle.step_counts
        run.tally.before_upgrade, run.tally.after_upgrade = self._oracle.upgrade_coverage()
        run.bands = sorted(
            self._fault_injector.bands, key=lambda fault_interval: fault_interval.start_s
        )
        run.tally.deliveries = self._world.deliveries
        injected_counts = self._fault_injector.injected_counts
        injected_counts.update({name: effects[name] for name in self._scenario.weather})
        run.tally.effects = +injected_counts  # drop zero counts
        return run


def _timeout_s(wait_mode: Patience) -> float:
    return SHORT_TIMEOUT_S if wait_mode == "gives up" else TIMEOUT_S


def _to_response(request: bytes, outcome: Done | Failed) -> Answer:
    if isinstance(outcome, Done):
        return Answer(outcome.data, False, request)
    return Answer(outcome.reason.encode(errors="surrogateescape"), True)


def _no_op() -> None:
    """Do nothing. Scheduling this event makes the simulation stop at a given time."""


def _always_false() -> bool:
    return False
