"""Helpers for running tasks: submit-and-wait calls, multi-step pipelines and data references.

The task ID is the idempotency key: repeating a call with the same ID refers to the same task and
returns the same result. Steps exchange large data through a ``DataReference``, which holds the
data's location and digest. Handlers fetch the data themselves, so it never enters the task log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final, TypedDict, Unpack

from msgpack import UnpackException, packb, unpackb

from paxos.core.errors import PaxosError
from statemachines.common.requests import as_name_tuple
from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import Task, TaskChange, TaskSpec
from statemachines.task_log.requests import NodeKind, Policy, RequestInvalid, task_spec
from statemachines.task_log.responses import ChangesCompacted, TaskUnknown

REFERENCE_FORMAT: Final = 1

OnProgress = Callable[[str, bytes], None]
"""A callback for (task ID, progress). It must not block.

An exception from the callback propagates out of the call that is waiting for the task.
"""


class TaskOptions(TypedDict, total=False):
    """The options of ``task_spec`` other than the ID, kind, payload and dependencies."""

    priority: int
    not_before: int
    deadline: int
    attempts: int
    backoff: int
    node_kind: NodeKind
    labels: Mapping[str, str]
    demand: int
    size: int
    data_node: str
    data_bytes: int
    policy: Policy


class TaskNotDone(PaxosError):
    """The task ended without a result: it is dead or was cancelled.

    Attributes:
        task: The task's final state. Its ``reason`` gives the cause.
    """

    def __init__(self, task: Task) -> None:
        state = fmt.STATE_NAMES[task.state]
        super().__init__(f"task {task.spec.id} is {state}: {task.reason or 'no reason was given'}")
        self.task = task


# --- calls ----------------------------------------------------------------------------------------


def _ignore_progress(_task_id: str, _data: bytes) -> None:
    pass


async def execute(
    log: TaskLogClient,
    kind: str,
    payload: bytes = b"",
    *,
    task_id: str,
    depends_on: Sequence[str] = (),
    on_progress: OnProgress = _ignore_progress,
    **options: Unpack[TaskOptions],
) -> bytes:
    """Submit a task, wait indefinitely, and return its result.

    The call is idempotent. If it is repeated with the same arguments after a crash or an unknown
    outcome, it waits for the existing task instead of submitting another.

    Args:
        log: The task log.
        kind: The name of the handler that runs the task.
        payload: The handler's input.
        task_id: The task ID, which serves as the idempotency key.
        depends_on: The tasks that must be done first. The handler receives their results.
        on_progress: Called with each progress update. A repeated call replays earlier updates
            first.
        **options: Further arguments for ``task_spec``.

    Raises:
        TaskNotDone: The task is dead or was cancelled.
        RequestInvalid, CommandFailed: As for ``TaskLogClient.submit``.
    """
    spec = task_spec(task_id, kind, payload, depends_on=depends_on, limits=log.limits, **options)
    submission = await log.submit([spec])
    return await wait_result(log, task_id, on_progress, after=submission.created[0][1])


async def wait_result(
    log: TaskLogClient,
    task_id: str,
    on_progress: OnProgress = _ignore_progress,
    *,
    after: int | None = None,
) -> bytes:
    """Wait until a task is done, and return its result.

    Args:
        log: The task log.
        task_id: The task ID.
        on_progress: Called with each progress update, once and in order. Updates that are compacted
            before they are read are skipped.
        after: Report progress after this revision. None means from now on.

    Raises:
        TaskNotDone: The task is dead or was cancelled.
        TaskUnknown: The task was never submitted, or is no longer retained.
    """
    while True:
        if after is None:
            task = (await log.get(task_id)).task
            if task is None:
                raise TaskUnknown(task_id)
            if task.state == fmt.DONE and task.result is not None:
                return task.result
            if task.state >= fmt.DONE:
                raise TaskNotDone(task)
            after = task.revision
        try:
            await _wait_until_finished(log, task_id, after, on_progress)
        except ChangesCompacted:
            pass  # only progress updates were missed; read the task again
        after = None


async def _wait_until_finished(
    log: TaskLogClient, task_id: str, after: int, on_progress: OnProgress
) -> None:
    async for change in log.watch("task", task_id, after=after):
        if not isinstance(change, TaskChange):
            continue
        if change.state >= fmt.DONE:
            return
        if change.state == fmt.CLAIMED and change.progress:
            on_progress(change.id, change.progress)


# --- pipelines ------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Step:
    """One task of a pipeline.

    Attributes:
        name: The step's name within the pipeline.
        kind: The name of the handler that runs it.
        payload: The handler's input, in addition to the results of the steps it depends on.
        after: The names of the steps that must be done first. None means the previous step.
        options: Further arguments for ``task_spec``.
    """

    name: str
    kind: str
    payload: bytes = b""
    after: Sequence[str] | None = None
    options: TaskOptions = field(default_factory=TaskOptions)


def pipeline(log: TaskLogClient, name: str, steps: Sequence[Step]) -> list[TaskSpec]:
    """Return one task per step, with the ID ``name/step`` and the step's dependencies.

    Raises:
        RequestInvalid: A step is invalid, or depends on a step that is not listed before it.
    """
    specs: list[TaskSpec] = []
    ids: dict[str, str] = {}
    previous: Sequence[str] = ()
    for step in steps:
        after = previous if step.after is None else as_name_tuple(step.after)
        for other in after:
            if other not in ids:
                raise RequestInvalid(
                    f"step {step.name} depends on {other}, which is not an earlier step"
                )
        depends_on = [ids[other] for other in after]
        ids[step.name] = f"{name}/{step.name}"
        specs.append(
            task_spec(
                ids[step.name],
                step.kind,
                step.payload,
                depends_on=depends_on,
                limits=log.limits,
                **step.options,
            )
        )
        previous = (step.name,)
    return specs


async def execute_pipeline(
    log: TaskLogClient, name: str, steps: Sequence[Step], on_progress: OnProgress = _ignore_progress
) -> bytes:
    """Submit all steps atomically, wait for the last one, and return its result.

    The task log starts each step when its dependencies are done, so the pipeline continues if the
    caller exits. Like ``execute``, the call is idempotent.

    Args:
        log: The task log.
        name: The pipeline's name, which prefixes its task IDs.
        steps: The steps. The last one's result is the pipeline's result.
        on_progress: Called with each progress update of the last step.

    Raises:
        TaskNotDone: The last step, or a step that it depends on, is dead or was cancelled.
        RequestInvalid, CommandFailed: As for ``TaskLogClient.submit``.
    """
    specs = pipeline(log, name, steps)
    last, create_revision = (await log.submit(specs)).created[-1]
    return await wait_result(log, last, on_progress, after=create_revision)


def edge_to_cloud(
    process: Step, transfer: Step, compute: Step, *, source: str, raw_bytes: int, sent_bytes: int
) -> list[Step]:
    """Return a three-step pipeline that reduces data at the edge and processes it in the cloud.

    Each step passes a ``DataReference`` to the next. The first step runs on an edge node,
    preferably the one that holds the data. The other two run in the cloud.

    Args:
        process: The step that reads and reduces the data at ``source``.
        transfer: The step that fetches the reduced data into the cloud.
        compute: The step that computes the result from the reduced data.
        source: The node that holds the data.
        raw_bytes: The size of the raw data.
        sent_bytes: The estimated size of the reduced data.
    """
    return [
        _with_placement(process, "edge", source, raw_bytes),
        _with_placement(transfer, "cloud", source, sent_bytes),
        _with_placement(compute, "cloud", "", 0),
    ]


def _with_placement(step: Step, node_kind: NodeKind, data_node: str, data_bytes: int) -> Step:
    options: TaskOptions = {
        "node_kind": node_kind,
        "data_node": data_node,
        "data_bytes": data_bytes,
        **step.options,
    }
    return Step(step.name, step.kind, step.payload, step.after, options)


# --- references -----------------------------------------------------------------------------------


class ReferenceInvalid(ValueError):
    """A data reference is malformed, or the fetched data does not match it."""


@dataclass(frozen=True, slots=True)
class DataReference:
    """The location and digest of data, which a step returns instead of the data itself.

    Attributes:
        node: The node that holds the data.
        name: Its name on that node, such as a path, key or URL. The handlers define the meaning.
        size: Its length in bytes.
        digest: Its SHA-256 digest.
    """

    node: str
    name: str
    size: int
    digest: bytes

    @classmethod
    def of(cls, node: str, name: str, data: bytes) -> DataReference:
        """Return the reference to ``data``, which ``node`` holds under ``name``."""
        return cls(node, name, len(data), sha256(data).digest())

    def encode(self) -> bytes:
        """Encode the reference for use as a task's result."""
        data: bytes = packb((REFERENCE_FORMAT, self.node, self.name, self.size, self.digest))
        return data

    @classmethod
    def decode(cls, data: bytes) -> DataReference:
        """Decode the output of ``encode``.

        Raises:
            ReferenceInvalid: ``data`` is not a reference, or has a different format version.
        """
        try:
            fields = unpackb(data, use_list=False, max_map_len=0, max_ext_len=0)
        except UnpackException, ValueError, TypeError, OverflowError, RecursionError:
            fields = None
        match fields:
            case (1, str(node), str(name), int(size), bytes(digest)):
                return cls(node, name, size, digest)
        raise ReferenceInvalid(f"not a data reference of format {REFERENCE_FORMAT}")

    def check(self, data: bytes) -> None:
        """Verify fetched data against the reference, to detect truncation or modification.

        Raises:
            ReferenceInvalid: The length or digest differs.
        """
        if len(data) != self.size or sha256(data).digest() != self.digest:
            raise ReferenceInvalid(
                f"{self.name} of node {self.node} does not match its reference: the size or SHA-256"
                f" digest differs (got {len(data)} bytes, expected {self.size})"
            )
