"""The ``paxos task`` write commands: submit, cancel and retry.

The task log validates each change, and ``paxos.cli.outcomes`` reports the result.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, BinaryIO

import click

from paxos.cli.connect import run, translate_request_errors
from paxos.cli.document_file import read_document, read_value
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import report_change, report_write_errors
from paxos.cli.output import print_json, print_line, print_value, warn
from paxos.cli.task.common import open_task_log, wait_until_finished
from paxos.cli.task.document import convert_relative_times, parse_tasks
from paxos.cli.task.fields import task_fields
from paxos.cli.task.options import (
    amount_callback,
    duration_callback,
    parse_labels,
    size_callback,
    task_log_options,
    timestamp_callback,
)
from paxos.cli.task.values import is_python_task, result_text
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import (
    DEFAULT_LIMITS,
    DONE,
    NODE_KINDS,
    POLICIES,
    STATE_NAMES,
    Task,
    TaskSpec,
)
from statemachines.task_log.requests import RequestInvalid, submit_command, task_spec
from statemachines.task_log.responses import Changed, Submitted

BATCH_EXAMPLE = (
    """echo '[{"id": "t-5", "kind": "echo"}, {"id": "t-6", "kind": "echo", "after": ["t-5"]}]'"""
    " | paxos task submit --batch -"
)


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("submit a task that any node can run", "paxos task submit t-1 'hello' --kind echo"),
        (
            "require an edge node with a GPU, and completion within five minutes",
            "paxos task submit t-2 --kind detect --on edge --label gpu=yes --deadline +5m",
        ),
        (
            "run after t-1, with input data on edge-1 and twice the default work",
            "paxos task submit t-3 --kind report --after t-1 --data-on edge-1 --size 2",
        ),
        (
            "read a binary payload from a file",
            "paxos task submit t-4 --kind detect --file logo.png",
        ),
        ("submit several tasks atomically", BATCH_EXAMPLE),
    ],
    free_text_args=2,
)
@click.argument("task_id", metavar="[ID]", required=False)
@click.argument("payload", required=False)
@click.option("--kind", metavar="KIND", help="Task kind, which selects the handler.")
@click.option(
    "--file",
    "file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the payload from a file (- for standard input).",
)
@click.option(
    "--batch",
    type=click.File("rb"),
    metavar="FILE",
    help="Instead of one task, submit all tasks in a JSON file (- for standard input).",
)
@click.option(
    "--priority",
    type=click.IntRange(-100, 100),
    default=0,
    show_default=True,
    metavar="N",
    help="Tasks with a higher priority run first.",
)
@click.option(
    "--not-before",
    callback=timestamp_callback,
    metavar="TIME",
    help="Earliest start time, such as +5m or 2026-11-21T18:00:00Z.",
)
@click.option(
    "--deadline",
    callback=timestamp_callback,
    metavar="TIME",
    help="Mark the task dead if it is not done by this time.",
)
@click.option(
    "--attempts",
    type=click.IntRange(1, 100),
    default=3,
    show_default=True,
    metavar="N",
    help="Maximum number of attempts.",
)
@click.option(
    "--backoff",
    callback=duration_callback,
    default="1s",
    show_default=True,
    metavar="DURATION",
    help="Delay after the first failure. Doubles after each failure, up to 1h.",
)
@click.option(
    "--after", multiple=True, metavar="ID", help="Run only after this task is done. Repeatable."
)
@click.option(
    "--on",
    "node_kind",
    type=click.Choice(list(NODE_KINDS.values())),
    default="any",
    show_default=True,
    help="The kind of node that may run the task.",
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    callback=parse_labels,
    metavar="NAME=VALUE",
    help="A label that the node must have. Repeatable.",
)
@click.option(
    "--demand",
    callback=amount_callback,
    default="1",
    show_default=True,
    metavar="AMOUNT",
    help="Node capacity that the task uses while it runs.",
)
@click.option(
    "--size",
    callback=amount_callback,
    default="1",
    show_default=True,
    metavar="AMOUNT",
    help="Estimated work, in seconds on a node of speed 1.",
)
@click.option(
    "--data-on",
    "data_node",
    default="",
    metavar="NODE",
    help="The node that has the task's input data.",
)
@click.option(
    "--data-size",
    "data_bytes",
    callback=size_callback,
    default="0",
    metavar="SIZE",
    help="Size of the input to transfer if another node runs the task, such as 10MB or 64KiB.",
)
@click.option(
    "--policy",
    type=click.Choice(list(POLICIES.values())),
    default="balanced",
    show_default=True,
    help="Placement policy: what to optimize when choosing a node.",
)
@click.option(
    "--group",
    default="",
    metavar="KEY",
    help="The group, such as a tenant, that limits its concurrency; see `paxos task limit`.",
)
@click.option(
    "--on-failure",
    default="",
    metavar="KIND",
    help="If the task dies or is cancelled, create a task of this kind with the same payload.",
)
@click.option(
    "--wait-for-node",
    is_flag=True,
    help="Queue the task even if no known node has its labels, node kind or capacity.",
)
@click.option("--wait", is_flag=True, help="Wait for the task to finish, and print its result.")
@task_log_options
def submit(
    target: Target,
    *,
    machine: str,
    task_id: str | None,
    payload: str | None,
    kind: str | None,
    file: BinaryIO | None,
    batch: BinaryIO | None,
    wait: bool,
    wait_for_node: bool,
    **fields: Any,
) -> None:
    """Submit a task, with PAYLOAD as its input.

    ID is an idempotency key: submitting the same task again has no effect, so it is safe to retry
    after an unknown outcome. Reusing an ID with different content is refused. A relative time such
    as +5m starts when the task is first submitted; a retry does not restart it. It does not depend
    on this machine's clock.

    --batch reads a JSON list of objects, or one object per line. "id" and "kind" are required. The
    optional fields are "payload" (text or any JSON) or "payload_base64", "priority", "not_before",
    "deadline", "attempts", "backoff", "after" (a list), "on", "labels" (an object), "demand",
    "size", "data_on", "data_size", "policy", "group" and "on_failure". List each task after its
    dependencies. Tasks are submitted in order, 64 at a time, and each 64 atomically.

    With --wait, the exit status is 0 if every task succeeds, and 1 otherwise.
    """
    if batch is not None:
        if task_id is not None or kind is not None or file is not None:
            raise click.UsageError("--batch cannot be combined with ID, --kind or --file")
        if fields["group"] or fields["on_failure"]:
            raise click.UsageError('with --batch, put "group" and "on_failure" into each task')
        specs = read_document(batch, parse_tasks)
    else:
        specs = [_build_spec(task_id, payload, kind, file, fields)]
    with translate_request_errors():
        chunks = _split_and_validate(specs)

    async def execute() -> Submitted:
        async with open_task_log(target, machine) as log:
            for chunk in chunks:
                keyed = [spec._replace(keeps_id=True) for spec in chunk]
                submitted = await log.submit(keyed, wait_for_node=wait_for_node)
        return submitted

    with report_write_errors(target):
        result = run(execute)
    _report_submitted(target, result, specs)
    if wait:
        run(_wait, target, machine, [spec.id for spec in specs])


def _build_spec(
    task_id: str | None,
    payload: str | None,
    kind: str | None,
    file: BinaryIO | None,
    fields: dict[str, Any],
) -> TaskSpec:
    if task_id is None or kind is None:
        raise click.UsageError("a task needs an ID and --kind; or give --batch")
    if payload is not None and file is not None:
        raise click.UsageError("give a PAYLOAD or --file, not both")
    # Python decodes non-UTF-8 argument bytes as lone surrogates; restore the original bytes.
    data = (payload or "").encode("utf-8", "surrogateescape")
    if file is not None:
        data = read_value(file, DEFAULT_LIMITS.payload_bytes_max, "the payload is")
    options = {name: value for name, value in fields.items() if value is not None}
    options["labels"] = dict(options["labels"])
    with translate_request_errors():
        return task_spec(
            task_id, kind, data, depends_on=options.pop("after"), **convert_relative_times(options)
        )


def _split_and_validate(specs: Sequence[TaskSpec]) -> list[Sequence[TaskSpec]]:
    """Split tasks into submissions, and validate all of them before any is sent.

    Raises:
        RequestInvalid: A task ID is a duplicate, or a task depends on one in a later submission.
    """
    chunk_size = DEFAULT_LIMITS.submit_tasks_max
    chunks = [specs[start : start + chunk_size] for start in range(0, len(specs), chunk_size)]
    positions: dict[str, int] = {}
    for position, spec in enumerate(specs):
        if positions.setdefault(spec.id, position) != position:
            raise RequestInvalid(f"task {spec.id} is listed twice")
    for position, spec in enumerate(specs):
        for name in spec.depends_on:
            if positions.get(name, -1) // chunk_size > position // chunk_size:
                raise RequestInvalid(f"task {spec.id} must be listed after its dependency {name}")
    for chunk in chunks:
        submit_command(chunk)
    return chunks


def _report_submitted(target: Target, result: Submitted, specs: Sequence[TaskSpec]) -> None:
    text = f"submitted {specs[0].id}" if len(specs) == 1 else f"submitted {len(specs)} tasks"
    extra: dict[str, Any] = {"tasks": len(specs)}
    if len(specs) == 1:
        extra = {"id": specs[0].id, "created": dict(result.created)[specs[0].id]}
    report_change(target, "done", result.revision, result.slot, text, **extra)


async def _wait(target: Target, machine: str, names: Sequence[str]) -> None:
    """Wait for each task in order and print its result. Exit with 1 unless all succeed."""
    all_succeeded = True
    async with open_task_log(target, machine) as log:
        for name in names:
            task = await wait_until_finished(log, name)
            all_succeeded = all_succeeded and task.state == DONE
            _report_finished(target, task, is_only_task=len(names) == 1)
    if not all_succeeded:
        sys.exit(Exit.REFUSED)


def _report_finished(target: Target, task: Task, is_only_task: bool) -> None:
    name = task.spec.id
    if target.json:
        print_json(task_fields(task))
    elif task.state != DONE:
        warn(f"{name} is {STATE_NAMES[task.state]}{': ' if task.reason else ''}{task.reason}")
    elif task.result is not None and is_only_task:
        print_value(result_text(task).encode() if is_python_task(task) else task.result)
    elif task.result is not None:
        # Strip the result's trailing newline, because print_line adds one.
        print_line(f"{name}: {result_text(task).removesuffix(chr(10))}")


# --- cancel and retry ----------------------------------------------------------------------------


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("cancel a task", "paxos task cancel t-1"),
        ("cancel several tasks", "paxos task cancel t-1 t-2 t-3"),
    ],
)
@click.argument("task_ids", metavar="ID...", nargs=-1, required=True)
@task_log_options
def cancel(target: Target, *, machine: str, task_ids: tuple[str, ...]) -> None:
    """Cancel unfinished tasks.

    A worker that is running the task loses its claim, its subtasks are cancelled, and dependent
    tasks become dead. If a task has already finished, it is left unchanged and the exit status is
    1. Pass - to read IDs from standard input, one per line.
    """

    async def change(log: TaskLogClient, name: str) -> Changed:
        return await log.cancel(name)

    _update_tasks(target, machine, task_ids, change, "cancelled")


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("retry a task after fixing the cause of its failure", "paxos task retry t-1"),
        ("retry all dead tasks", "paxos task list --state dead --ids | paxos task retry -"),
    ],
)
@click.argument("task_ids", metavar="ID...", nargs=-1, required=True)
@task_log_options
def retry(target: Target, *, machine: str, task_ids: tuple[str, ...]) -> None:
    """Retry dead or cancelled tasks.

    The attempt count is reset. If a task is neither dead nor cancelled, it is left unchanged and
    the exit status is 1. Pass - to read IDs from standard input, one per line.
    """

    async def change(log: TaskLogClient, name: str) -> Changed:
        return await log.retry(name)

    _update_tasks(target, machine, task_ids, change, "retrying")


def _update_tasks(
    target: Target,
    machine: str,
    task_ids: Sequence[str],
    change: Callable[[TaskLogClient, str], Awaitable[Changed]],
    verb: str,
) -> None:
    """Apply a change to each task in turn, continuing after a refusal."""
    if "-" in task_ids:
        stdin_ids = read_document(sys.stdin.buffer, lambda text: text.split())
        task_ids = [name for each in task_ids for name in (stdin_ids if each == "-" else (each,))]

    async def execute() -> bool:
        refused = False
        async with open_task_log(target, machine) as log:
            for name in task_ids:
                try:
                    with report_write_errors(target, id=name), translate_request_errors():
                        result = await change(log, name)
                except CommandError as error:
                    if error.exit_code != Exit.REFUSED:
                        raise
                    refused = True
                    error.show()
                else:
                    report_change(
                        target, "done", result.revision, result.slot, f"{verb} {name}", id=name
                    )
        return refused

    if run(execute):
        sys.exit(Exit.REFUSED)
