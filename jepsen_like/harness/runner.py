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
from jepsen_like.harness.crashes import crash_of
from jepsen_like.harness.deployment import Deployment
from jepsen_like.harness.faults import Faults
from jepsen_like.harness.instrumented_machine import MACHINE, NO_OP, numbered
from jepsen_like.harness.log_check import Witness
from jepsen_like.harness.log_entries import Command, Migration, Timers
from jepsen_like.harness.machine_calls import Answer
from jepsen_like.harness.oracle import Oracle
from jepsen_like.harness.properties import Asked, Broken, beside, display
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
from jepsen_like.harness.simulator_plan import plan_of
from jepsen_like.harness.subject import Subject
from jepsen_like.history import NEMESIS, Entry
from jepsen_like.sim.client_driver import Caller
from jepsen_like.sim.invariants import NAMES, Violation
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.world import Sink, World
from paxos.core.client_events import Done, Failed, Outcome, Refused
from paxos.core.errors import MachineIncompatible
from paxos.core.ids import Slot
from paxos.core.messages import Level

GAP_S = 0.01
"""The delay after a non-blocking step: a few network round trips."""
WAIT_S = 2.0
"""How long a blocking request may delay the next step: enough for an election and a retry."""
SOON_S = 0.2
"""The timeout of a request whose ``patience`` is "gives up"."""
PATIENCE_S = 3600.0
"""The timeout of all other requests, which is longer than any run."""
PROGRESS_S = 10.0
"""A healed cluster is considered stuck after this long without progress.

An election takes about one second.
"""
LAST_TIMERS = 3
"""How many of the timers that remain after the last step are fired."""
_LEVELS = {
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
    floor: Slot
    line: Line
    number: int = 0  # the command number
    latest: bool = False  # whether it is a linearizable read
    ended: bool = False


def run_scenario(scenario: Scenario, subject: Subject, sink: Sink | None = None) -> Run:
    """Run a scenario to its end, or until a property is violated.

    Args:
        scenario: The scenario to run.
        subject: The state machine under test.
        sink: Receives each line of the simulator trace.
    """
    runner = _Runner(scenario, subject, sink)
    try:
        runner.play()
    except Broken as broken:
        runner.break_off(broken.promise, broken.text, broken.way, broken.__cause__)
    except (Violation, MachineIncompatible) as error:
        # The simulator wraps an exception from a running node, but not from one that starts.
        if isinstance(error, Violation) and not isinstance(error.__cause__, MachineIncompatible):
            name = f"invariant {error.number}: {NAMES[error.number]}"
            runner.break_off(name, error.text, error.rule)
        else:
            cause = error.__cause__ if isinstance(error, Violation) else error
            runner.break_off(properties.CODE_IS_COMPATIBLE, f"a node stops: {cause}", "")
    return runner.sum_up()


class _Runner:
    """The state of a run in progress."""

    def __init__(self, scenario: Scenario, subject: Subject, sink: Sink | None) -> None:
        self._scenario = scenario
        self._world = World(scenario.seed, plan_of(scenario), sink)
        self._oracle = Oracle(subject, upgrade=scenario.upgrades)
        self._witness = Witness(self._oracle)
        self._deployment = Deployment(self._world, self._oracle)
        self._cluster = self._deployment.cluster
        self._faults = Faults(self._cluster)
        numbers = range(1, scenario.clients + 1)
        self._callers = [Caller(self._world, n, self._cluster.endpoints) for n in numbers]
        self._operations: list[_Operation] = []
        self._run = Run(scenario, tally=Tally(runs=1))
        self._line = Line(0, self._world.now, "cluster", "starts")
        self._run.lines.append(self._line)
        self._led = ""
        self._noted: set[object] = set()  # the log entries that were considered for the report
        self._at_end = False

    # --- the cluster ---

    def play(self) -> None:
        """Start the cluster, run all steps, then heal the faults and run the final checks.

        Raises:
            Broken: A property of the state machine was violated.
            Violation: An invariant of the protocol was violated.
        """
        self._cluster.start()
        self._until(WAIT_S, lambda: self._faults.leader() is not None)
        if self._scenario.upgrades:
            self._write_first_batch()
        self._note_leader()
        for number, step in enumerate(self._scenario.steps, 1):
            self._step(number, step)
            self._note_leader()
        self._heal()

    def _write_first_batch(self) -> None:
        """Let the old code start the log. A cluster with an empty log would skip the upgrade."""
        ended: list[Outcome] = []
        self._callers[0].submit(MACHINE, [NO_OP], PATIENCE_S, [ended.append])
        self._callers[0].leave()
        self._until(PATIENCE_S, lambda: bool(ended))

    def _note_leader(self) -> None:
        leader = self._faults.leader()
        leads = "" if leader is None else str(leader.voter)
        if leads not in ("", self._led):
            self._led = leads
            self._line.results.append(f"{leads} leads")

    def _note_log(self) -> None:
        """Add the log entries that no client submitted to the current step of the report."""
        entries = [each.entry for each in self._oracle.furthest.log]
        new = [entry for entry in entries if entry.key not in self._noted]
        self._noted.update(entry.key for entry in new)
        timers = [entry.at.slot for entry in new if isinstance(entry, Timers)]
        if timers:
            later = f" and {len(timers) - 1} later slots" if len(timers) > 1 else ""
            self._line.results.append(f"timers fire in slot {timers[0]}{later}")
        self._line.results += [
            f"version {entry.at.version} takes effect in slot {entry.at.slot}"
            for entry in new
            if isinstance(entry, Migration)
            and self._line.who != "cluster"
            and self._scenario.upgrades
        ]

    def _until(self, longest_s: float, reached: Callable[[], bool]) -> bool:
        """Advance time until ``reached()`` is true. Return False after ``longest_s`` seconds."""
        world = self._world
        stop = world.now + longest_s
        world.at(stop, _nothing)
        while not reached():
            if world.now >= stop:
                return False
            world.step()
        return True

    # --- steps ---

    def _step(self, number: int, step: Step) -> None:
        if isinstance(step, Ask):
            self._ask(number, step)
        elif isinstance(step, Read):
            self._read(number, step)
        elif isinstance(step, Watch):
            self._watch(number, step)
        elif isinstance(step, Wait):
            self._line = self._say(number, "nemesis", f"{step.milliseconds} ms pass")
            self._until(step.milliseconds / 1000, _never)
        elif isinstance(step, Snapshot):
            self._snapshot(number, step)
        elif isinstance(step, NextTimer):
            self._next_timer(number)
        elif isinstance(step, Upgrade):
            self._upgrade(number, self._faults.node(step.node))
        else:
            with self._fault(number, "nemesis"):
                self._line.text = self._faults.strike(step)

    @contextmanager
    def _fault(self, number: int, who: str) -> Iterator[None]:
        """Record the fault injected in this context, and whether an operation was in flight."""
        before = self._faults.struck.copy()
        self._line = self._say(number, who, "")
        waiting = any(not operation.ended for operation in self._operations)
        yield
        struck = self._faults.struck - before
        self._run.history.append(self._entry(NEMESIS, "info", "fault", self._line.text))
        if waiting:
            self._run.tally.in_flight.update(struck)
        self._until(GAP_S, _never)

    def _snapshot(self, number: int, step: Snapshot) -> None:
        node = self._faults.node(step.node)
        name = str(node.voter)
        with self._fault(number, name):
            if not node.up:
                self._line.text = f"{name} is down, so it is not restored from a snapshot"
                return
            self._line.text = (
                f"{name}'s state machine is replaced by a fresh one, restored from its snapshot"
            )
            hosted = self._deployment.hosted(node)
            self._line.results.append(display().state(hosted.renew()))
            self._faults.struck["snapshot"] += hosted.applied > 0

    def _next_timer(self, number: int) -> None:
        self._line = self._say(number, "nemesis", "time advances to the next timer")
        entries = len(self._oracle.furthest.log)
        delay_us = self._deployment.next_timer_us()
        if delay_us is not None:
            self._oracle.time.jump(self._cluster.invariants.ledger.chosen_through, delay_us)
            self._until(WAIT_S, lambda: len(self._oracle.furthest.log) > entries)
        else:
            self._line.results.append("there is none")

    def _upgrade(self, number: int, node: SimNode) -> None:
        with self._fault(number, "nemesis"):
            self._line.text = f"{node.voter} restarts with the new code"
            self._deployment.deploy(node)
            self._faults.restart(node)
        if not self._deployment.outdated():
            self._until(WAIT_S, self._is_upgraded)

    def _is_upgraded(self) -> bool:
        all_up = all(node.up for node in self._cluster.nodes)
        return all_up and not self._deployment.not_in_force()

    def _ask(self, number: int, step: Ask) -> None:
        caller, what = self._callers[step.client - 1], f"submits {Asked(step.command)}"
        operation = self._begin(number, step.client, APPLY, step.command, what, step.patience)
        operation.number = number
        data = numbered(number, step.command)
        caller.submit(MACHINE, [data], _patience_s(step.patience), [self._on_end(operation)])
        self._leave(caller, operation, step.patience)

    def _read(self, number: int, step: Read) -> None:
        caller, level = self._callers[step.client - 1], _LEVELS[step.level]
        how = "" if level is Level.LINEARIZABLE else f" ({step.level})"
        what = f"queries {Asked(step.query)}{how}"
        f = QUERY if level is Level.LINEARIZABLE else f"{step.level} {QUERY}"
        operation = self._begin(number, step.client, f, step.query, what, step.patience)
        operation.latest = level is Level.LINEARIZABLE
        if not operation.latest:
            operation.floor = caller.seen_through if level is Level.SESSION else 0
        patience_s = _patience_s(step.patience)
        caller.read(level, MACHINE, step.query, patience_s, self._on_end(operation))
        self._leave(caller, operation, step.patience)

    def _watch(self, number: int, step: Watch) -> None:
        caller, what = self._callers[step.client - 1], f"watches {Asked(step.query)}"
        operation = self._begin(number, step.client, WATCH, step.query, what, "waits")
        caller.watch(MACHINE, step.query, PATIENCE_S, self._on_end(operation))
        self._leave(caller, operation, "goes on")

    def _begin(
        self, number: int, client: int, f: str, text: bytes, what: str, patience: Patience
    ) -> _Operation:
        name = f"c{client}"
        ways = {"waits": "", "goes on": " without waiting", "gives up": " with a 0.2 s timeout"}
        self._line = self._say(number, name, f"{name} {what}{ways[patience]}")
        process = self._free_process(client)
        operation = _Operation(name, process, f, text, self._witness.begins(), self._line)
        self._operations.append(operation)
        value = text.decode("latin-1")
        self._run.history.append(self._entry(process, "invoke", f, value))
        return operation

    def _free_process(self, client: int) -> int:
        """Return an idle process ID. A client needs one for each of its concurrent requests."""
        busy = {operation.process for operation in self._operations if not operation.ended}
        process, clients = client - 1, self._scenario.clients
        while process in busy:
            process += clients
        return process

    def _leave(self, caller: Caller, operation: _Operation, patience: Patience) -> None:
        caller.leave()
        if patience == "waits":
            self._until(WAIT_S, lambda: operation.ended)
        else:
            self._until(GAP_S, _never)

    # --- responses ---

    def _on_end(self, operation: _Operation) -> Callable[[Outcome], None]:
        return lambda outcome: self._ends(operation, outcome)

    def _ends(self, operation: _Operation, outcome: Outcome) -> None:
        operation.ended = True
        if isinstance(outcome, Done | Failed):
            answer = _answer(operation.text, outcome)
            text = f"{answer}, in slot {outcome.slot}"
            operation.line.results.append(self._when(operation, text))
            self._record(operation, "fail" if answer.failed else "ok", answer.data)
            self._judge(operation, outcome.slot, answer)
            return
        known = isinstance(outcome, Refused)
        text = f"{'refused' if known else 'outcome unknown'}: {outcome.reason}"
        operation.line.results.append(self._when(operation, text))
        asks = operation.f == APPLY
        if asks and known:
            self._witness.refused(operation.number, operation.text)
        self._run.tally.unknown += asks and not known
        self._record(operation, "fail" if known else "info", None, outcome.reason)

    def _when(self, operation: _Operation, text: str) -> str:
        if self._line is operation.line:
            return text
        when = "at the end" if self._at_end else f"during step {self._line.number}"
        return f"{text} ({when})"

    def _record(
        self, operation: _Operation, type_: str, data: bytes | None, error: str | None = None
    ) -> None:
        value = operation.text if type_ != "ok" or data is None else data
        if type_ == "fail" and error is None and data is not None:
            error = data.decode("latin-1")
        text = value.decode("latin-1")
        self._run.history.append(self._entry(operation.process, type_, operation.f, text, error))

    def _judge(self, operation: _Operation, slot: Slot, answer: Answer) -> None:
        tally, witness = self._run.tally, self._witness
        client, text, floor = operation.client, operation.text, operation.floor
        if operation.f == APPLY:
            tally.commands += 1
            tally.refusals += answer.failed
            witness.done(client, operation.number, text, floor, slot, answer)
        elif operation.f != WATCH:
            tally.reads += 1
            tally.reads_of_writes += self._last_command_slot() > 0
            witness.read(client, text, floor, slot, answer, latest=operation.latest)
        else:
            tally.told += 1
            witness.told(client, text, slot, answer)

    # --- final checks ---

    def _heal(self) -> None:
        self._at_end = True
        self._line = self._say(0, "nemesis", "all faults end, and pending requests complete")
        self._faults.heal()
        self._converge()
        for node in self._deployment.outdated():
            self._upgrade(0, node)
            self._converge()
        if self._scenario.upgrades:
            if not self._until(PROGRESS_S, self._is_upgraded):
                text = f"after {PROGRESS_S:.0f} s without faults, {self._deployment.not_in_force()}"
                raise Broken(properties.UPGRADE_COMPLETES, text)
            self._converge()
        for _ in range(LAST_TIMERS):
            if self._deployment.next_timer_us() is not None:
                self._next_timer(0)
                self._converge()
        self._oracle.finished()
        self._cluster.judge(self._cluster.nodes)
        self._judge_states()
        self._witness.finished()

    def _converge(self) -> None:
        progress = -1
        while self._lacking():
            before, progress = progress, self._progress()
            if progress == before:
                self._judge_watches()
                text = f"no progress for {PROGRESS_S:.0f} s: {self._lacking()}"
                raise Broken(properties.HEALED_CLUSTER_WORKS, text)
            self._until(PROGRESS_S, lambda: not self._lacking())

    def _lacking(self) -> str:
        """Describe the outstanding work, or return "" if there is none.

        A pending watch is outstanding only if there is an event for it to receive.
        """
        for operation in self._operations:
            if not operation.ended and not (operation.f == WATCH and self._quiet(operation)):
                return f"{operation.client} waits for {Asked(operation.text)}"
        # Just after a power cut, all nodes are equal but have not yet reapplied the log.
        log, nodes = self._oracle.furthest.log, self._cluster.nodes
        last = log[-1].entry.at.slot if log else 0
        for node in nodes:
            if node.replica.executor.applied_through < last:
                return f"{node.voter} has not reapplied slot {last}"
        return self._cluster.lacking(nodes)

    def _quiet(self, watch: _Operation) -> bool:
        return self._oracle.last_watch(watch.text) is None

    def _judge_watches(self) -> None:
        for operation in self._operations:
            if operation.f == WATCH and not operation.ended:
                self._witness.still_watches(operation.client, operation.text)

    def _progress(self) -> int:
        # Later slots do not count, because a periodic timer fills slots forever.
        last, nodes = self._last_command_slot(), self._cluster.nodes
        applied = sum(min(node.replica.executor.applied_through, last) for node in nodes)
        return applied + sum(operation.ended for operation in self._operations)

    def _last_command_slot(self) -> Slot:
        entries = (logged.entry for logged in reversed(self._oracle.furthest.log))
        return next((entry.at.slot for entry in entries if isinstance(entry, Command)), 0)

    def _judge_states(self) -> None:
        right = self._oracle.new.state()
        for node in self._cluster.nodes:
            state = b"".join(self._deployment.hosted(node).snapshot())
            text = "{} ends with the snapshot {}; a standalone machine with the same log has {}"
            facts = (node.voter, *beside(state, right))
            properties.keep(state == right, properties.SAME_RUN_SAME_STATE, text, *facts)

    # --- recording ---

    def _say(self, number: int, who: str, text: str) -> Line:
        self._note_log()
        line = Line(number, self._world.now, who, text)
        self._run.lines.append(line)
        return line

    def _entry(
        self, process: int | str, type_: str, f: str, value: str, error: str | None = None
    ) -> Entry:
        time = int(self._world.now * 1e9)
        return Entry(process, type_, f, None, value, time, error)  # type: ignore[arg-type]

    def break_off(
        self, promise: str, text: str, way: str, cause: BaseException | None = None
    ) -> None:
        """Record the violation that ends the run."""
        self._run.promise, self._run.text, self._run.way = promise, text, way
        if cause is not None:
            self._run.traceback = crash_of(text, cause).traceback
        self._line.wrong = True
        self._run.slots = self._deployment.slots()

    def sum_up(self) -> Run:
        """Complete and return the ``Run``."""
        run, effects = self._run, self._world.effects
        self._note_log()
        run.log = self._oracle.furthest.log
        run.tally.timers = sum(isinstance(logged.entry, Timers) for logged in run.log)
        run.tally.crashes = self._oracle.crashes
        run.tally.before_upgrade, run.tally.after_upgrade = self._oracle.upgrade_coverage()
        run.bands = sorted(self._faults.bands, key=lambda band: band.start_s)
        run.tally.deliveries = self._world.deliveries
        struck = self._faults.struck
        struck.update({name: effects[name] for name in self._scenario.weather})
        run.tally.effects = +struck  # drop zero counts
        return run


def _patience_s(patience: Patience) -> float:
    return SOON_S if patience == "gives up" else PATIENCE_S


def _answer(request: bytes, outcome: Done | Failed) -> Answer:
    if isinstance(outcome, Done):
        return Answer(outcome.data, False, request)
    return Answer(outcome.reason.encode(errors="surrogateescape"), True)


def _nothing() -> None:
    """Do nothing. Scheduling this event makes the simulation stop at a given time."""


def _never() -> bool:
    return False
