"""Test support: a task log with a manual clock, driven by typed calls."""

from __future__ import annotations

from typing import Any

from paxos.core.config import FEATURE
from paxos.core.state_machine import CommandFailed, Stamp, pass_time
from statemachines.common.key_index import KeyIndex
from statemachines.task_log import requests, responses
from statemachines.task_log.format import (
    DEFAULT_LIMITS,
    MICRO,
    Node,
    NodeChange,
    NodeSpec,
    Stats,
    Task,
    TaskChange,
    TaskLogLimits,
    TaskSpec,
)
from statemachines.task_log.machine import TaskLog
from tests.statemachines.stamps import set_level

START = 1_700_000_000 * MICRO
LEASE = 10 * MICRO
"""The default lease of claims and registrations."""


class Driver:
    """One task log at ``time`` (microseconds). Rejections raise the client's typed errors.

    ``lead`` is the wall clock's offset from that time, or None for a log without a wall clock.
    """

    def __init__(
        self,
        limits: TaskLogLimits = DEFAULT_LIMITS,
        lead: int | None = None,
        feature: int = FEATURE,
    ) -> None:
        self.limits = limits
        self.log = TaskLog(limits)
        self.time = START
        self.lead = lead
        self.slot = 0
        self.feature = feature

    def stamp(self) -> Stamp:
        self.slot += 1
        at = Stamp(self.slot, 0, self.time, self.today)
        set_level(at, self.feature)
        return at

    def idle(self, microseconds: int) -> None:
        """Let time pass without a command, as an empty batch does."""
        self.time += microseconds
        pass_time(self.log, self.stamp())

    def apply(self, command: bytes) -> bytes:
        try:
            return self.log.apply(command, self.stamp())
        except CommandFailed as failure:
            raise responses.decode_failure(failure) from None

    @property
    def today(self) -> int | None:
        """The wall clock time."""
        return None if self.lead is None else self.time + self.lead

    def wait(self, microseconds: int) -> None:
        """Advance time, and tick until all due timers have fired."""
        self.time += microseconds
        while responses.decode_tick(self.apply(requests.tick_command())).more:
            pass

    def submit(self, *specs: TaskSpec) -> responses.Submitted:
        return responses.decode_submit(self.apply(requests.submit_command(specs)))

    def task(self, task_id: str, kind: str = "work", **fields: Any) -> int:
        """Submit one task; return its ``created``."""
        ((_, created),) = self.submit(requests.task_spec(task_id, kind, **fields)).created
        return created

    def node(self, name: str, **fields: Any) -> int:
        """Register a node with capacity for ten tasks, and return its registration."""
        return self.update(node_spec(name, **fields), 0)

    def update(self, spec: NodeSpec, registration: int) -> int:
        command = requests.register_command(spec, registration)
        return responses.decode_register(self.apply(command)).registration

    def report(self, name: str, registration: int, load: int = 0) -> responses.Reported:
        command = requests.report_command(name, registration, load)
        return responses.decode_report(self.apply(command))

    def leave(self, name: str, registration: int) -> int:
        command = requests.leave_command(name, registration)
        return responses.decode_changed(self.apply(command)).revision

    def drain(self, name: str, drained: bool = True) -> int:
        command = requests.drain_command(name, drained)
        return responses.decode_changed(self.apply(command)).revision

    def claim(
        self, name: str, registration: int, count: int = 1, lease: int = LEASE
    ) -> tuple[responses.Claim, ...]:
        command = requests.claim_command(name, registration, count, lease)
        return responses.decode_claim(self.apply(command)).claims

    def claimed(self, name: str, registration: int, count: int = 64) -> list[str]:
        """Claim; return the ids."""
        return [claim.task.id for claim in self.claim(name, registration, count)]

    def token(self, name: str, registration: int) -> int:
        """Claim one task; return its token."""
        (claim,) = self.claim(name, registration)
        return claim.token

    def extend(
        self, name: str, registration: int, *claims: tuple[str, int], lease: int = LEASE
    ) -> tuple[bool, ...]:
        command = requests.extend_command(name, registration, claims, lease)
        return responses.decode_extend(self.apply(command)).held

    def progress(self, task_id: str, token: int, progress: bytes) -> int:
        command = requests.progress_command(task_id, token, progress)
        return responses.decode_changed(self.apply(command)).revision

    def complete(self, task_id: str, token: int, result: bytes = b"") -> int:
        command = requests.complete_command(task_id, token, result)
        return responses.decode_changed(self.apply(command)).revision

    def fail(self, task_id: str, token: int, reason: str = "no", retry: bool = True) -> str:
        command = requests.fail_command(task_id, token, reason, retry)
        return responses.decode_fail(self.apply(command)).state

    def cancel(self, task_id: str) -> int:
        return responses.decode_changed(self.apply(requests.cancel_command(task_id))).revision

    def retry(self, task_id: str) -> int:
        return responses.decode_changed(self.apply(requests.retry_command(task_id))).revision

    def replan(self, after: int = 0, limit: int = 256) -> responses.Replanned:
        return responses.decode_replan(self.apply(requests.replan_command(after, limit)))

    def retain(self, count: int, age: int = 0) -> None:
        responses.decode_retain(self.apply(requests.retain_command(count, age)))

    def get(self, task_id: str) -> Task:
        task = self.find(task_id)
        assert task is not None
        return task

    def find(self, task_id: str) -> Task | None:
        return responses.decode_get(self.log.query(requests.get_query(task_id))).task

    def state(self, task_id: str) -> str:
        return STATE_NAMES[self.get(task_id).state]

    def page(self, **fields: Any) -> responses.TaskPage:
        return responses.decode_list(self.log.query(requests.list_query(**fields)))

    def ids(self, **fields: Any) -> list[str]:
        """List tasks, over all pages."""
        found: list[str] = []
        after: int | None = 0
        while after is not None:
            page = self.page(**fields, after=after)
            found += [task.spec.id for task in page.tasks]
            after = page.next_after
        return found

    def nodes(self) -> dict[str, Node]:
        rows = responses.decode_nodes(self.log.query(requests.nodes_query())).nodes
        return {row.spec.name: row for row in rows}

    def stats(self) -> Stats:
        return responses.decode_stats(self.log.query(requests.stats_query()))

    def explain(self, task_id: str) -> responses.TaskExplanation:
        return responses.decode_explain(self.log.query(requests.explain_query(task_id)))

    def watch(
        self, after: int = 0, scope: requests.Scope = "everything", name: str = ""
    ) -> responses.ChangeBatch | None:
        try:
            data = self.log.watch(requests.watch_query(scope, name, after))
        except CommandFailed as failure:
            raise responses.decode_failure(failure) from None
        return None if data is None else responses.decode_watch(data)

    def changes(self, after: int = 0) -> list[TaskChange | NodeChange]:
        """Return all changes after a revision, from as many batches as it takes."""
        found: list[TaskChange | NodeChange] = []
        while (batch := self.watch(after)) is not None:
            found += batch.changes
            after = batch.revision
        return found

    def has_work(self, name: str, registration: int) -> bool:
        return self.log.watch(requests.work_query(name, registration)) is not None

    def restored(self) -> Driver:
        """Return a new driver, restored from a snapshot of this one."""
        twin = Driver(self.limits, feature=self.feature)
        twin.log.restore(self.log.snapshot())
        twin.time, twin.slot, twin.lead = self.time, self.slot, self.lead
        return twin


STATE_NAMES = dict(
    enumerate(("blocked", "waiting", "ready", "claimed", "done", "dead", "cancelled"), 1)
)


def node_spec(name: str, **fields: Any) -> NodeSpec:
    """Return an edge node with capacity for ten tasks, unless ``fields`` override that."""
    return requests.node_spec(
        name,
        **{"kind": "edge", "lease": 1000 * MICRO, "capacity": 10 * MICRO, **fields},
    )


def indexes(value: Any, seen: frozenset[int] = frozenset()) -> Any:
    """Return the private fields of a task log object as plain data.

    Objects that behave identically give equal data, however they reached their state.
    """
    if isinstance(value, KeyIndex):
        return list(value.scan()), len(value)
    if isinstance(value, list):
        return [indexes(each, seen) for each in value]
    if isinstance(value, dict):
        return {key: indexes(each, seen) for key, each in value.items()}
    if callable(value):
        return value.__qualname__
    fields = [*getattr(value, "__slots__", ()), *getattr(value, "__dict__", ())]
    if isinstance(value, tuple) or id(value) in seen or not fields:
        return value
    seen |= {id(value)}
    # ``new_queues`` belongs to ``_queries``: it depends on when this replica last polled a watch.
    skipped = ("_jobs", "_snapshot_captures", "_queries", "_commands", "_pack", "_deferred_steps",
               "_limits", "_steps_left", "_evaluations_left", "new_queues")  # fmt: skip
    return {name: indexes(getattr(value, name), seen) for name in fields if name not in skipped}
