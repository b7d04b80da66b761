"""Invariants 23, 24 and 25: priority order, one task per occurrence, and idle workers.

The checker reads the reference task log through its public queries after every step. It shares no
code with the scheduler, and compares every task with every node.
"""

from __future__ import annotations

import re
from calendar import timegm
from typing import NamedTuple

from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.sim.invariants.violation import require
from jepsen_like.workload.registers import COMMAND_ID_BYTES, SCHEDULER_LIMITS
from paxos.core.config import FEATURE_SCHEDULER
from paxos.core.state_machine import Stamp
from statemachines.common.fields import Fields, unpack_fields
from statemachines.task_log import TaskLog, requests, responses
from statemachines.task_log import format as fmt
from statemachines.task_log.format import CLAIMED, DONE, LIVE, MICRO, READY, Node, Task

IDLE_MAX_US = MICRO
"""How long one node may hold a task without good reason while another is idle."""


class _Schedule(NamedTuple):
    interval: int
    missed_policy: str
    overlap_policy: str
    last_occurrence: int  # the last one with a task, or the one before the schedule was created


class SchedulerChecker:
    """An ``Observer`` of a task log.

    Attributes:
        tasks: The tasks after the last step, by ID.
        nodes: The live nodes after the last step, by name.
        schedules: The schedules, by name.
    """

    def __init__(self, log: TaskLog) -> None:
        self.tasks: dict[str, Task] = {}
        self.nodes: dict[str, Node] = {}
        self._log = log
        self._task_kinds: dict[int, tuple[str, ...]] = {}  # by registration
        self._claim_times: dict[int, int] = {}  # by token
        self._waiting_since: dict[tuple[str, str], int] = {}
        self.schedules: dict[str, _Schedule] = {}

    def on_timers(self, at: Stamp) -> None:
        """Check the state after timers have fired."""
        before = self._refresh_state()
        self._check_idle(at)
        self._check_occurrences(before, at)

    def on_executed(self, applied: AppliedCommand) -> None:
        """Check a command, and the state after it."""
        if applied.failed:
            return
        fields = unpack_fields(applied.command[COMMAND_ID_BYTES:], fmt.FORMAT)
        nodes, before = self.nodes, self._refresh_state()
        self._track_command(fields, applied)
        if applied.at.feature < FEATURE_SCHEDULER:
            return
        if fields[1] == fmt.CLAIM:
            self._check_claim(nodes[fields[2]], nodes, before, applied)
        self._check_idle(applied.at)
        self._check_occurrences(before, applied.at)

    def _refresh_state(self) -> dict[str, Task]:
        """Read the current state, and return the previous tasks."""
        before, query = self.tasks, self._log.query
        tasks = responses.decode_list(query(requests.list_query())).tasks
        nodes = responses.decode_nodes(query(requests.nodes_query())).nodes
        self.tasks = {task.spec.id: task for task in tasks}
        self.nodes = {node.spec.name: node for node in nodes if node.state == LIVE}
        return before

    def _track_command(self, fields: Fields, applied: AppliedCommand) -> None:
        if fields[1] == fmt.DECLARE_WORKER:
            self._task_kinds[responses.decode_register(applied.result).registration] = fields[4]
        elif fields[1] == fmt.CLAIM:
            for claim in responses.decode_claim(applied.result).claims:
                self._claim_times[claim.token] = applied.at.time
        elif fields[1] == fmt.SCHEDULE:
            task, interval, missed_policy, overlap = fields[2]
            last = applied.at.calendar - applied.at.calendar % interval
            self.schedules.setdefault(task[0], _Schedule(interval, missed_policy, overlap, last))
        elif fields[1] == fmt.UNSCHEDULE:
            self.schedules.pop(fields[2], None)

    def _may_run(self, node: Node, task: Task) -> bool:
        spec = task.spec
        return (
            not node.drained
            and spec.kind in self._task_kinds.get(node.registration, (spec.kind,))
            and spec.demand <= node.spec.capacity
            and all(label in node.spec.labels for label in spec.labels)
        )

    def _check_idle(self, at: Stamp) -> None:
        waiting: dict[tuple[str, str], int] = {}
        for name, node in self.nodes.items():
            if node.claimed or self._log.watch(requests.work_query(name, node.registration)):
                continue
            for task in self.tasks.values():
                if task.state != READY or not self._may_run(node, task):
                    continue
                key = task.spec.id, task.node
                text = "{} is idle and is not woken for {}"
                require(task.node not in ("", name), 25, text, name, task.spec.id)
                if not self._waits_for_faster_node(task, node, at):
                    waiting[key] = since = self._waiting_since.get(key, at.time)
                    text = "{} has waited for {} for {} microseconds while {} is idle"
                    require(at.time - since <= IDLE_MAX_US, 25, text, *key, at.time - since, name)
        self._waiting_since = waiting

    def _waits_for_faster_node(self, task: Task, idle: Node, at: Stamp) -> bool:
        """Return whether a task waits for a faster node whose tasks are within their estimates."""
        speed = self.nodes[task.node].spec.speed
        running = [t for t in self.tasks.values() if t.state == CLAIMED and t.node == task.node]
        within_estimate = (
            at.time - self._claim_times[t.token] < t.spec.size * MICRO / speed for t in running
        )
        return speed > idle.spec.speed and bool(running) and all(within_estimate)

    def _check_claim(
        self, node: Node, nodes: dict[str, Node], before: dict[str, Task], applied: AppliedCommand
    ) -> None:
        name, claims = node.spec.name, responses.decode_claim(applied.result).claims
        claimed_tasks = [before[claim.task.id] for claim in claims]
        remaining = [
            task
            for task in before.values()
            if task.state == READY and task.node in ("", name) and self._may_run(node, task)
            if self.tasks[task.spec.id].revision == task.revision
        ]
        require(
            claimed_tasks or node.claimed or not remaining,
            25,
            "{} is idle, but claimed nothing",
            name,
        )
        free = _free_capacity(node)
        for number, task in enumerate(claimed_tasks, 1):
            can_run_task = self._may_run(node, task) and task.spec.demand <= free
            require(can_run_task, 23, "{} claimed {}, which it cannot run", name, task.spec.id)
            for other in (*remaining, *claimed_tasks[number:]):
                if (-other.spec.priority, other.created) < (-task.spec.priority, task.created):
                    others = [n for n in nodes.values() if n != node and self._may_run(n, other)]
                    may_skip = other.spec.demand > free and any(
                        _free_capacity(n) >= free for n in others
                    )
                    text = "{} claimed {} before {}"
                    require(may_skip, 23, text, name, task.spec.id, other.spec.id)
            free -= task.spec.demand

    def _check_occurrences(self, before: dict[str, Task], at: Stamp) -> None:
        for task_id, task in self.tasks.items():
            name, _, date = task_id.partition("@")
            if not date or (task_id in before and before[task_id].created == task.created):
                continue
            require(name in self.schedules, 24, "{} has no schedule", task_id)
            interval, missed_policy, _, last = schedule = self.schedules[name]
            parts = tuple(map(int, re.findall(r"\d+", date)))
            time = timegm(parts[:6]) * MICRO + sum(parts[6:])
            is_new_occurrence = last < time <= at.calendar and time % interval == 0
            require(is_new_occurrence, 24, "{} is early, repeated or not an occurrence", task_id)
            if missed_policy != "all":
                require(at.calendar - time < interval, 24, "{} is not the latest", task_id)
            elif schedule.overlap_policy != "skip":
                require(time == last + interval, 24, "the task before {} is missing", task_id)
            self.schedules[name] = schedule._replace(last_occurrence=time)
        for name, (interval, _, overlap, last) in self.schedules.items():
            if overlap != "allow":
                schedule_tasks = (
                    t for t in self.tasks.values() if t.spec.id.startswith(f"{name}@")
                )
                require(
                    sum(t.state < DONE for t in schedule_tasks) <= 1,
                    24,
                    "tasks of {} overlap",
                    name,
                )
            elif last + interval <= at.calendar and len(self.tasks) < SCHEDULER_LIMITS.tasks_max:
                require(self._log.due() is not None, 24, "{} is overdue without a timer", name)


def _free_capacity(node: Node) -> int:
    return node.spec.capacity - node.committed
