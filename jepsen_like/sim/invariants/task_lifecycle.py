"""Invariants 32 to 35: the limits, progress, reactions, deferrals and logs of tasks.

The checker follows the reference task log through its commands, its watch and its queries. It
shares no code with the rules, and keeps its own count of places and claims.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import NamedTuple

from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.sim.invariants.violation import require
from jepsen_like.workload.registers import COMMAND_ID_BYTES
from paxos.core.config import FEATURE_TASK_LIFECYCLE
from paxos.core.state_machine import Stamp
from statemachines.common.fields import Fields, unpack_fields
from statemachines.task_log import TaskLog, requests, responses
from statemachines.task_log import format as fmt
from statemachines.task_log.format import (
    BLOCKED,
    CANCELLED,
    CLAIMED,
    DONE,
    LIVE,
    READY,
    Node,
    Task,
    TaskChange,
    TaskSpec,
)


class _Limit(NamedTuple):
    per_group: int = 1
    interval: int = 0
    slack: int = 0


class LifecycleChecker:
    """An ``Observer`` of a task log whose workers can each run every task, and that reuses no ID.

    Attributes:
        tasks: The tasks after the last step, by ID.
        nodes: The live nodes after the last step, by name.
    """

    def __init__(self, log: TaskLog) -> None:
        self.tasks: dict[str, Task] = {}
        self.nodes: dict[str, Node] = {}
        self._log = log
        self._revision = 0
        self._specs: dict[str, TaskSpec] = {}  # of the submitted tasks, so not of reactions
        self._last_changes: dict[str, TaskChange] = {}
        self._limits: defaultdict[str, _Limit] = defaultdict(_Limit)
        self._places: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        self._claim_times: defaultdict[str, list[int]] = defaultdict(list)  # at the current rate
        self._charged_at: dict[str, int] = {}  # a kind's last claim or change of limits
        self._deferred_until: dict[str, int] = {}
        self._claims: set[tuple[str, int]] = set()  # as (task ID, token)
        self._ancestors: dict[str, tuple[str, ...]] = {}  # all of each task's, the nearest first

    def on_timers(self, at: Stamp) -> None:
        """Check the state after timers have fired."""
        self._check_step(at, "")

    def on_executed(self, applied: AppliedCommand) -> None:
        """Check a command, and the state after it."""
        if applied.failed:
            return
        fields = unpack_fields(applied.command[COMMAND_ID_BYTES:], fmt.FORMAT)
        kind, before, now = fields[1], self.tasks, applied.at.time
        if kind in (fmt.SUBMIT, fmt.ENQUEUE, fmt.SUBMIT_DETAILED):
            for each in fields[2]:
                self._add_task(TaskSpec(*each))
        elif kind == fmt.LIMIT:
            self._set_limit(fields[2], _Limit(*fields[3:]), now)
        elif kind == fmt.DEFER:
            self._deferred_until[fields[2]] = now + fields[4]
        self._check_step(applied.at, fields[2] if kind == fmt.CANCEL else "")
        is_report = kind in (fmt.DEFER, fmt.APPEND_LOG, fmt.FAIL)
        if is_report and fields[2] in self.tasks and applied.at.feature >= FEATURE_TASK_LIFECYCLE:
            self._check_report(fields, before[fields[2]])

    def _add_task(self, spec: TaskSpec) -> None:
        self._specs[spec.id] = spec
        if spec.parent in self.tasks and (spec.parent, spec.parent_token) in self._claims:
            ancestors = spec.parent, *self._ancestors.get(spec.parent, ())
            self._ancestors.setdefault(spec.id, ancestors)

    def _set_limit(self, kind: str, limit: _Limit, now: int) -> None:
        if limit.interval != self._limits[kind].interval:
            self._claim_times[kind].clear()
        self._limits[kind], self._charged_at[kind] = limit, now

    def _check_step(self, at: Stamp, cancelled_id: str) -> None:
        query, failed, created = self._log.query, Counter[str](), Counter[str]()
        for change in self._read_changes():
            last = self._last_changes.get(change.id)
            self._last_changes[change.id] = change
            if change.state == CLAIMED and (last is None or last.token != change.token):
                self._claims.add((change.id, change.token))
                self._check_rate(change.kind, at.time)
            if change.state in (READY, CLAIMED):
                is_early = at.time < self._deferred_until.get(change.id, 0)
                require(not is_early, 35, "{} is ready before its deferral ends", change.id)
            elif change.state > DONE:  # a retry starts at once
                self._deferred_until.pop(change.id, None)
            if (spec := self._specs.get(change.id)) is None:
                created[change.id.rpartition(".")[0]] += last is None
                continue
            self._check_place(spec, change.state)
            if change.state > DONE:
                failed[spec.id] += bool(spec.on_failure)
            if change.state == CANCELLED and spec.id != cancelled_id:
                has_cause = any(map(self._is_cancelled, self._ancestors.get(spec.id, ())))
                require(has_cause, 34, "{} is cancelled, but none of its ancestors is", spec.id)
        require(failed == created, 34, "the failures {} have the reactions {}", +failed, +created)
        tasks = responses.decode_list(query(requests.list_query(group=""))).tasks
        nodes = responses.decode_nodes(query(requests.nodes_query())).nodes
        self.tasks = {task.spec.id: task for task in tasks}
        self.nodes = {node.spec.name: node for node in nodes if node.state == LIVE}
        due = self._log.due()
        if due is None or due > at.time + 1:  # otherwise the next batch continues this step
            self._check_progress(at.time, due)

    def _read_changes(self) -> list[TaskChange]:
        data = self._log.watch(requests.watch_query("everything", "", self._revision))
        if data is None:
            return []
        batch = responses.decode_watch(data)
        self._revision = batch.revision
        return [each for each in batch.changes if isinstance(each, TaskChange)]

    def _is_cancelled(self, task_id: str) -> bool:
        return task_id in self._last_changes and self._last_changes[task_id].state == CANCELLED

    def _check_rate(self, kind: str, now: int) -> None:
        _, interval, slack = self._limits[kind]
        times = self._claim_times[kind]
        for count, earlier in enumerate(reversed(times), 1):
            text = "{} has {} claims in {} microseconds, at an interval of {}"
            is_within = count * interval <= now - earlier + slack
            require(is_within, 32, text, kind, count + 1, now - earlier, interval)
        if interval:
            times.append(now)
        self._charged_at[kind] = now

    def _check_place(self, spec: TaskSpec, state: int) -> None:
        places = self._places[spec.kind, spec.group]
        if state >= DONE:
            places.discard(spec.id)
        elif spec.group and state in (READY, CLAIMED) and spec.id not in places:
            # A lowered limit takes no place away, so only an admission can exceed it.
            has_room = len(places) < self._limits[spec.kind].per_group
            require(has_room, 32, "{} joins {} in a full group", spec.id, sorted(places))
            places.add(spec.id)

    def _check_progress(self, now: int, due: int | None) -> None:
        idle = [each for each in self.nodes.values() if not each.claimed and not each.queued]
        asleep = [
            each.spec.name
            for each in idle
            if not self._log.watch(requests.work_query(each.spec.name, each.registration))
        ]
        reserved = {t.spec.kind for t in self.tasks.values() if t.state == READY and t.node}
        for name, task in self.tasks.items():
            spec, limit = task.spec, self._limits[task.spec.kind]
            for ancestor in self._ancestors.get(name, ())[: fmt.ANCESTORS_MAX]:
                if task.state < DONE and ancestor in self.tasks:
                    text = "{} outlives its cancelled ancestor {}"
                    require(not self._is_cancelled(ancestor), 34, text, name, ancestor)
            if task.state == BLOCKED:
                is_full = len(self._places[spec.kind, spec.group]) >= limit.per_group
                require(is_full, 33, "{} is held, although its group has a free place", name)
            elif task.state == READY and spec.kind not in reserved and asleep:
                opens_at = self._charged_at.get(spec.kind, 0) + limit.interval
                has_timer = due is not None and due <= opens_at
                require(has_timer, 33, "{} is not woken for {} at {}", asleep[0], name, now)

    def _check_report(self, fields: Fields, before: Task) -> None:
        kind, name = fields[1:3]
        if kind == fmt.DEFER:
            after = self.tasks[name]  # without a delay, it may have been claimed again
            is_free = after.attempt == before.attempt - (after.token == before.token)
            require(is_free, 35, "the deferral of {} has used an attempt", name)
            return
        text = responses.decode_read_log(self._log.query(requests.read_log_query(name, 0))).text
        if kind == fmt.FAIL:
            last_line = b"".join(text.splitlines()[-1:])
            require(fields[4].encode() in last_line, 35, "the log of {} lacks its error", name)
        else:
            counts = {text.count(line) for line in fields[5].splitlines(keepends=True)}
            require(counts == {1}, 35, "the log of {} has a line {} times", name, sorted(counts))
