"""``paxos worker``: a process that runs a Python function or a program for each task.

This module sets up the program's environment, handles signals, and maps worker failures to exit
statuses. ``program`` enforces the limits and interprets the program's exit status. ``TaskWorker``
manages claims, leases and results.
"""

from __future__ import annotations

import json
import math
import os
import shlex
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any

import click
import trio
from click.core import ParameterSource

from paxos.cli.connect import open_client, translate_request_errors
from paxos.cli.exits import EXIT_INTERRUPTED, CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line
from paxos.cli.service_streams import DroppedLinesFormatter, use_nonblocking_streams
from paxos.cli.task.options import (
    amount_callback,
    duration_callback,
    parse_labels,
    size_callback,
    task_log_options,
)
from paxos.cli.worker.environment import export_target
from paxos.cli.worker.modules import TaskModules
from paxos.cli.worker.processes import RECYCLE_AGE_S, RECYCLE_TASKS
from paxos.cli.worker.program import (
    KILL_GRACE_S,
    ProgramFailed,
    ProgramLimits,
    ProgramMissing,
    run_program,
)
from paxos.cli.worker.progress import progress_pipe
from paxos.client.client import Client
from paxos.errors import RequestRefused
from paxos.input.quantities import MICRO, QuantityInvalid, parse_amount
from paxos.security.secret import SECRET_VARIABLES
from paxos.security.tokens import SITE_CREDENTIAL_VARIABLE
from paxos.storage.base import StorageError
from paxos.support.exception_groups import unwrap_groups
from paxos.tasks.functions import TaskFunction
from paxos.tasks.handlers import PREFETCH_MAX
from paxos.tasks.relay import Relay
from paxos.tasks.worker import unique_node_name
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import DEFAULT_LIMITS, NodeSpec
from statemachines.task_log.requests import node_spec
from statemachines.worker.events import RETRY_DELAY_S, WorkerEvent
from statemachines.worker.handlers import Handler, Job, NodeUnable, TaskFailed, Work
from statemachines.worker.outbox import FileOutbox, OutboxDamaged, OutboxFailed
from statemachines.worker.worker import ANY_KIND, SLOTS, TaskWorker, WorkerBroken, WorkerReplaced

SUSPEND_LEASE_FRACTION = 0.6
"""How long programs may keep running while the worker is suspended, as a fraction of the lease.

The worker renews its claims every third of the lease duration, so at least two thirds of the lease
remain at the moment of suspension.
"""

ABORT_TIMEOUT_S = KILL_GRACE_S + 1
"""How long a forced stop may take to end the running tasks and to release them."""

EXAMPLES = [
    (
        "run the @task functions of a module in four processes",
        "paxos worker myapp.tasks --processes 4",
    ),
    (
        "convert each task's payload to upper case",
        "paxos worker --name cloud-1 --exec 'tr a-z A-Z'",
    ),
    (
        "run a shell pipeline with a time limit",
        """paxos worker --name cloud-1 --exec 'sh -c "sort | uniq -c"' --time-limit 30s""",
    ),
    (
        "an edge node with a GPU that runs four tasks at a time",
        "paxos worker --name edge-1 --kind edge --label gpu=yes --concurrency 4 --exec ./detect",
    ),
]


def _parse_energy_model(
    _ctx: click.Context, _param: click.Parameter, text: str
) -> tuple[int, int, int]:
    try:
        quadratic, slope, idle = map(parse_amount, text.split(","))
    except QuantityInvalid as error:
        raise click.BadParameter(str(error)) from error
    except ValueError:
        raise click.BadParameter(f"{text!r} is not A,B,C; write it like 0.01,0.1,0.01") from None
    return quadratic, slope, idle


def _parse_command(_ctx: click.Context, _param: click.Parameter, text: str | None) -> list[str]:
    if text is None:
        return []
    try:
        command = shlex.split(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} cannot be read: {error}") from error
    if not command:
        raise click.BadParameter("it names no program")
    # Check now, because a missing program would fail every task and use up its attempts.
    if shutil.which(command[0]) is None:
        raise click.BadParameter(f"program {command[0]!r} not found")
    return command


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("modules", metavar="[MODULE]...", nargs=-1)
@click.option(
    "--name",
    "--node",
    "node",
    metavar="NAME",
    help="Unique name of this worker. Optional with MODULE.",
)
@click.option(
    "--processes",
    type=click.IntRange(1, 1024),
    metavar="N",
    help="Run a MODULE's tasks in N child processes, so that a crash ends only one task.",
)
@click.option(
    "--max-tasks-per-child",
    "tasks_per_child",
    type=click.IntRange(min=1),
    metavar="N",
    help="Replace a child process after N tasks, which frees what they have leaked. Default:"
    f" {RECYCLE_TASKS}, but no sooner than {RECYCLE_AGE_S:g}s after its start.",
)
@click.option(
    "--exec",
    "command",
    callback=_parse_command,
    metavar="COMMAND",
    help="The program and its arguments, with shell-style quoting. It is not run in a shell.",
)
@click.option(
    "--handles",
    multiple=True,
    metavar="KIND",
    help="A task kind that the program handles. Repeatable. Default: every kind.",
)
@click.option(
    "--time-limit",
    callback=duration_callback,
    default="1h",
    show_default=True,
    metavar="DURATION",
    help="Terminate a program that runs longer, and fail the attempt.",
)
@click.option(
    "--output-limit",
    callback=size_callback,
    default="64KiB",
    show_default=True,
    metavar="SIZE",
    help="Terminate a program that writes more, and mark the task dead.",
)
@click.option(
    "--outbox",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Directory that stores results until the cluster has them. Default: keep them in memory.",
)
@click.option(
    "--kind",
    type=click.Choice(["cloud", "edge"]),
    default="cloud",
    show_default=True,
    help="The kind of node.",
)
@click.option(
    "--concurrency",
    "--capacity",
    "capacity",
    callback=amount_callback,
    default="1",
    show_default="1, or --processes",
    metavar="AMOUNT",
    help=f"How many tasks run at once (with --exec, at most {SLOTS}). A task that was submitted"
    " with --demand N counts as N tasks.",
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    callback=parse_labels,
    metavar="NAME=VALUE",
    help="A label that tasks can require. Repeatable.",
)
@click.option(
    "--speed",
    callback=amount_callback,
    default="1",
    show_default=True,
    metavar="AMOUNT",
    help="Relative speed: a task of size N takes N/speed seconds.",
)
@click.option(
    "--price",
    callback=amount_callback,
    default="0",
    show_default=True,
    metavar="AMOUNT",
    help="Price per second of compute.",
)
@click.option(
    "--energy",
    callback=_parse_energy_model,
    default="0,0,0",
    show_default=True,
    metavar="A,B,C",
    help="Energy model: at load l, the node uses A*l^2 + B*l + C.",
)
@click.option(
    "--delay",
    callback=duration_callback,
    default="0",
    show_default=True,
    metavar="DURATION",
    help="One-way network latency to this node.",
)
@click.option(
    "--bandwidth",
    callback=size_callback,
    default="125MB",
    show_default=True,
    metavar="SIZE",
    help="Network bandwidth, in bytes per second.",
)
@click.option(
    "--lease",
    callback=duration_callback,
    default="15s",
    show_default=True,
    metavar="DURATION",
    help="Lease duration: if this worker crashes, its tasks are reassigned after this time.",
)
@task_log_options
def worker(
    target: Target,
    *,
    machine: str,
    modules: tuple[str, ...],
    node: str | None,
    processes: int | None,
    tasks_per_child: int | None,
    command: list[str],
    handles: tuple[str, ...],
    time_limit: int,
    output_limit: int,
    outbox: Path | None,
    **fields: Any,
) -> None:
    """Run a worker for Python functions or for a program.

    `paxos worker myapp.tasks` imports that module, and runs its @task functions: in child processes
    with --processes, and otherwise in threads and asyncio. With --exec, the worker runs a program
    for each task.

    The worker runs the tasks that MODULE and its submodules define. It skips those that MODULE
    imports from elsewhere, unless they are in its __all__, or it defines none of its own.

    When a task in a child process is cancelled or times out, it gets SystemExit, and has 2 s for
    its finally blocks and atexit hooks. Then the child and its descendants are killed. The worker
    cancels any alarm or interval timer that a task leaves behind.

    The program receives the task's payload on standard input. If it exits with status 0, its
    standard output is the result. Status 65 marks the task dead, without a retry. Any other status,
    or a timeout, fails the attempt; the last line of standard error is recorded as the reason.
    `paxos task logs` shows both streams to every client that may view the task, so the program must
    not print secrets.

    \b
    The program's environment contains:
      PAXOS_TASK_ID, PAXOS_TASK_KIND, PAXOS_TASK_ATTEMPT, PAXOS_TASK_NODE
      PAXOS_TASK_TOKEN     the fencing token
      PAXOS_TASK_INPUTS    a directory of dependency results, named 1, 2, ...
      PAXOS_TASK_PROGRESS  a file for progress lines, which watchers see

    The fencing token increases with each claim of a task. Pass it to external systems, and have
    them reject a lower token. A program is terminated if its claim is lost, or if its worker is
    killed or suspended for half of its lease. But a worker that cannot reach the cluster keeps its
    programs running, so another attempt may run at the same time. If the program cannot be started,
    its task moves to another worker without using an attempt.

    Keep --lease above a few election timeouts. Renewal costs three writes per lease period.

    On SIGTERM or SIGINT, the worker waits for running tasks and exits with status 0. A second
    signal makes it release them to other workers and exit with status 130. While no replica is
    reachable, the worker keeps running and reports results later.
    """  # noqa: D301 - click needs a literal backspace to keep the list unwrapped
    _check_modules_or_exec(modules, command)
    if node is None and (command or outbox is not None):
        raise click.UsageError("a worker with --exec or --outbox needs a unique --name")
    if fields["capacity"] == 0:
        raise click.UsageError("--concurrency must be greater than 0")
    if time_limit == 0:
        raise click.UsageError("--time-limit must be greater than 0")
    limits = ProgramLimits(time_limit / MICRO, output_limit)
    if output_limit > DEFAULT_LIMITS.payload_bytes_max:
        raise click.UsageError(
            f"--output-limit is above {DEFAULT_LIMITS.payload_bytes_max} bytes, the largest result"
        )
    fields["labels"] = dict(fields["labels"])
    context = click.get_current_context()
    if tasks_per_child and not processes:
        raise click.UsageError("--max-tasks-per-child needs --processes")
    if processes:
        if command:
            raise click.UsageError(
                "--processes applies only to a MODULE; with --exec, use --concurrency"
            )
        if context.get_parameter_source("capacity") is ParameterSource.DEFAULT:
            fields["capacity"] = processes * MICRO
    with translate_request_errors():
        spec = node_spec(unique_node_name() if node is None else node, **fields)
    suspend_limit_s = SUSPEND_LEASE_FRACTION * spec.lease / MICRO
    # Before the modules are imported, because they may open a client then.
    is_explicit = any(context.params[name] for name in ("endpoints", "config_file"))
    context.with_resource(export_target(target, is_explicit=is_explicit))
    handlers: AbstractAsyncContextManager[Mapping[str, Handler]]
    functions: Sequence[TaskFunction[..., Any]] = ()
    if modules:
        loaded = TaskModules(modules)
        functions = loaded.functions
        handlers = loaded.open_handlers(processes, suspend_limit_s, tasks_per_child)
        options = {"slots": processes or math.ceil(spec.capacity / MICRO), "prefetch": PREFETCH_MAX}
    else:
        handler = program_handler(command, limits, suspend_limit_s)
        handlers = nullcontext(dict.fromkeys(handles or (ANY_KIND,), handler))
        options = {"slots": SLOTS}
    use_nonblocking_streams(_make_notice_formatter(target.json), _make_notice_formatter(False))
    with _translate_worker_errors():
        trio.run(_work_until_stopped, target, machine, spec, handlers, functions, options, outbox)


def _check_modules_or_exec(modules: Sequence[str], command: Sequence[str]) -> None:
    if not modules and not command:
        raise click.UsageError("give a MODULE with @task functions, or a program with --exec")
    if modules and command:
        raise click.UsageError(
            f"got both --exec and the module {modules[0]!r}; if that is an argument of the program,"
            " put the whole command in quotes"
        )
    source = click.get_current_context().get_parameter_source
    for name in ("handles", "time_limit", "output_limit"):
        if modules and source(name) is not ParameterSource.DEFAULT:
            raise click.UsageError(f"--{name.replace('_', '-')} applies only to --exec")


def _make_notice_formatter(as_json: bool) -> DroppedLinesFormatter:
    def format_notice(lines: int, reason: str) -> str:
        if as_json:
            return json.dumps({"event": "lost", "lines": lines, "detail": reason})
        return f"{lines} line{'s' * (lines > 1)} lost: {reason}"

    return format_notice


def program_handler(
    command: Sequence[str], limits: ProgramLimits, suspend_limit_s: float = math.inf
) -> Handler:
    """Return a handler that runs a program for each task; see ``run_program``."""

    async def handle(work: Work) -> bytes:
        job = work.job
        with _scratch_directory() as directory:
            inputs, progress = directory / "inputs", directory / "progress"
            try:
                await trio.to_thread.run_sync(_write_inputs, inputs, job.inputs)
            except OSError as error:
                raise _temp_dir_error(error) from error
            # A task's submitter controls the program's input, and often sees its output.
            hidden = (*SECRET_VARIABLES, SITE_CREDENTIAL_VARIABLE)
            environment = {k: v for k, v in os.environ.items() if k not in hidden}
            environment |= job_environment(job, inputs, progress)
            async with progress_pipe(progress, work.progress):
                try:
                    return await run_program(
                        command, job.payload, limits, environment, suspend_limit_s, work.log
                    )
                except ProgramMissing as error:
                    raise NodeUnable(str(error)) from error
                except ProgramFailed as error:
                    raise TaskFailed(str(error), retry=error.retryable) from error

    return handle


@contextmanager
def _scratch_directory() -> Iterator[Path]:
    try:
        temp_dir = tempfile.TemporaryDirectory(prefix="paxos-task-")
    except OSError as error:
        raise _temp_dir_error(error) from error
    with temp_dir as directory:
        yield Path(directory)


def _temp_dir_error(error: OSError) -> NodeUnable:
    directory = tempfile.gettempdir()
    return NodeUnable(
        f"cannot create the program's temporary files in {directory}: {error.strerror}"
    )


def job_environment(job: Job, inputs_dir: Path, progress_path: Path) -> dict[str, str]:
    """Return the environment variables that describe a task to its program."""
    return {
        "PAXOS_TASK_ID": job.id,
        "PAXOS_TASK_KIND": job.kind,
        "PAXOS_TASK_ATTEMPT": str(job.attempt),
        "PAXOS_TASK_TOKEN": str(job.token),
        "PAXOS_TASK_NODE": job.node,
        "PAXOS_TASK_INPUTS": str(inputs_dir),
        "PAXOS_TASK_PROGRESS": str(progress_path),
    }


def _write_inputs(directory: Path, inputs: Mapping[str, bytes]) -> None:
    directory.mkdir()
    # Files are numbered because a task ID can be any string, including "../x".
    for number, data in enumerate(inputs.values(), 1):
        (directory / str(number)).write_bytes(data)


async def _work_until_stopped(
    target: Target,
    machine: str,
    spec: NodeSpec,
    open_handlers: AbstractAsyncContextManager[Mapping[str, Handler]],
    functions: Sequence[TaskFunction[..., Any]],
    options: Mapping[str, Any],
    directory: Path | None,
) -> None:
    def on_event(event: WorkerEvent) -> None:
        _print_event(target, spec.name, event)

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals, ExitStack() as stack:
        async with (
            open_handlers as handlers,
            open_client(target) as client,
            trio.open_nursery() as nursery,
        ):
            outbox: FileOutbox | None = None
            if directory is not None:
                cluster = target.cluster or await _fetch_cluster_id(client, signals)
                if cluster is None:
                    return
                former = [f"{each}/{spec.name}" for each in client._identity.current.line[:-1]]
                outbox = FileOutbox(directory, f"{cluster}/{spec.name}", former_owners=former)
                stack.callback(outbox.close)
            log = TaskLogClient(client, machine)
            task_worker = TaskWorker(
                log, spec, handlers, outbox=outbox, observe=on_event, **options
            )
            if functions:
                nursery.start_soon(Relay(client, machine, functions).run)
            forced = trio.CancelScope()
            nursery.start_soon(_stop_on_signal, signals, task_worker, forced)
            with forced:
                await task_worker.run()
            if forced.deadline < math.inf:
                raise SystemExit(EXIT_INTERRUPTED)
            nursery.cancel_scope.cancel()


async def _fetch_cluster_id(client: Client, signals: AsyncIterator[int]) -> str | None:
    """Fetch the cluster ID from an edge or a replica; return None if a signal arrives first."""
    from paxos.edge.follower import upstream_cluster_id  # not needed with a cluster file

    cluster_id: str | None = None

    async def fetch() -> None:
        nonlocal cluster_id
        while cluster_id is None:
            try:
                cluster_id = await upstream_cluster_id(client) or client.cluster
            except RequestRefused:
                await trio.sleep(RETRY_DELAY_S)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fetch)
        await anext(signals)
        nursery.cancel_scope.cancel()
    return cluster_id


async def _stop_on_signal(
    signals: AsyncIterator[int], task_worker: TaskWorker, forced: trio.CancelScope
) -> None:
    await anext(signals)
    task_worker.stop()
    await anext(signals)
    task_worker.abort()
    # If the cluster does not respond, the tasks are reassigned when their leases expire.
    forced.deadline = trio.current_time() + ABORT_TIMEOUT_S
    async for _signal_number in signals:
        forced.cancel()


def _print_event(target: Target, node: str, event: WorkerEvent) -> None:
    if target.json:
        fields: dict[str, Any] = {"event": event.what, "node": node}
        if event.what == "registered":
            fields["registration"] = event.token
        if event.task:
            fields |= {"task": event.task, "token": event.token}
        if event.detail:
            fields["detail"] = event.detail
        print_json(fields)
        return
    summary = f"{event.task} {event.what}" if event.task else f"node {node}: {event.what}"
    token = f" (token {event.token})" if event.task else ""
    print_line(f"{summary}{token}{f': {event.detail}' if event.detail else ''}")


@contextmanager
def _translate_worker_errors() -> Iterator[None]:
    """Translate a fatal worker error into a message and an exit status."""
    try:
        with translate_request_errors(), unwrap_groups():
            yield
    except (WorkerReplaced, WorkerBroken) as error:
        raise CommandError(Exit.REFUSED, str(error)) from error
    except OutboxDamaged as error:
        raise CommandError(Exit.CORRUPT, str(error)) from error
    except OutboxFailed as error:
        raise CommandError(
            Exit.REFUSED,
            f"the worker stopped because its outbox failed: {error}",
            "Fix the disk, then restart the worker.",
        ) from error
    except StorageError as error:
        raise CommandError(Exit.USAGE, str(error)) from error
