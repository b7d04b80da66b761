"""The ``run`` command, which tests a cluster of real processes under injected faults.

This module validates the options before the run starts, shows progress, writes the output files
(the most valuable first) and sets the exit status. The test itself is in ``jepsen_like.live``.
"""

from __future__ import annotations

import json
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from jepsen_like.cli.exits import EXIT_CODE_BY_VERDICT
from jepsen_like.cli.finite import Duration, FiniteRange
from jepsen_like.cli.live_options import (
    no_report_option,
    out_option,
    seed_option,
    timeout_option,
    validate_output,
)
from jepsen_like.cli.typed import ParamType
from jepsen_like.workload.base import Workload
from jepsen_like.workload.catalog import WORKLOADS, UnknownWorkload, find

if TYPE_CHECKING:
    from jepsen_like.live.analysis import Analysis
    from jepsen_like.live.plan import Plan
    from jepsen_like.live.run import Run

NO_FAULTS = "none"

DEFAULT_FAULT_KINDS = "kill,pause,partition"

EXAMPLES = """\b
Examples:
  # the configuration store for one minute, with the default faults
  python -m jepsen_like run --workload config --time 60 --out run-1
  # registers, with full disks and failing fsyncs
  python -m jepsen_like run --workload register --nemesis kill,disk-full,failed-sync --out run-2
  # membership changes and killed nodes
  python -m jepsen_like run --workload config --nemesis churn,kill --time 60 --out run-4
  # disk corruption
  python -m jepsen_like run --workload append --nemesis damage --time 60 --out run-5
  # keys, transactions and watches through two etcd gateways, which are killed too
  python -m jepsen_like run --workload config --gateways 2 --out run-6
  # your own state machine instead of the built-in counter
  python -m jepsen_like run --workload counter --machine mine.machines:Counter --out run-3
  # check a saved history again
  python -m jepsen_like check --model cas-register run-2/history.jsonl

Exit status: 0 passed; 1 a violation was found; 2 no violation was found, but coverage was
insufficient or the run ended early; 3 bad input.
"""


class WorkloadParam(ParamType[Workload]):
    """The name of a built-in workload, or ``module:NAME`` for a custom one."""

    name = "WORKLOAD"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Workload:
        """Look up the workload."""
        try:
            return value if isinstance(value, Workload) else find(str(value))
        except UnknownWorkload as error:
            self.fail(str(error), param, ctx)


class FaultKindsParam(ParamType[tuple[str, ...]]):
    """A comma-separated list of fault types, or ``none``."""

    name = "KIND,..."

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Return the fault types in the order given, without duplicates."""
        from jepsen_like.live.fault_catalog import KINDS

        if isinstance(value, tuple):
            return value
        kinds = tuple(dict.fromkeys(part.strip() for part in str(value).split(",")))
        if kinds == (NO_FAULTS,):
            return ()
        for kind in kinds:
            if kind not in KINDS:
                known = ", ".join(KINDS)
                self.fail(
                    f"unknown fault {kind!r}; choose from {known}, or use none alone", param, ctx
                )
        return kinds


@click.command("run", epilog=EXAMPLES)
@click.option(
    "--workload",
    type=WorkloadParam(),
    required=True,
    metavar="NAME",
    help="The workload: "
    + "; ".join(f"{each.name} ({each.summary})" for each in WORKLOADS.values())
    + "; or module:NAME for a custom Workload.",
)
@click.option(
    "--nemesis",
    "kinds",
    type=FaultKindsParam(),
    default=DEFAULT_FAULT_KINDS,
    show_default=True,
    metavar="KIND,...",
    help="The faults to inject, or none: kill, kill-all, restart-storm, pause, partition, delay,"
    " loss, churn (adds, removes and replaces nodes), wipe (deletes a disk), damage (corrupts"
    " log files) and more. An"
    " unknown name prints the full list. With storage or clock faults, nodes run in a test wrapper"
    " instead of plain `paxos serve`. Churn, wipe and damage cannot be combined with network"
    " faults.",
)
@click.option(
    "--time",
    "seconds",
    type=Duration(min=3),
    default=60.0,
    show_default=True,
    metavar="DURATION",
    help="Duration of the workload. The first and last 10% run without faults. Startup, healing,"
    " final reads and checking take additional time.",
)
@out_option(
    help="Output directory for history.jsonl, result.json, report.html and logs/. The nodes' data"
    " is kept in cluster/ unless the verdict is yes. Must be empty or not exist."
)
@seed_option
@click.option(
    "--nodes",
    type=click.IntRange(1, 9),
    default=3,
    show_default=True,
    metavar="N",
    help="Number of nodes.",
)
@click.option(
    "--concurrency",
    "threads",
    type=click.IntRange(1, 200),
    default=16,
    show_default=True,
    metavar="N",
    help="Maximum number of operations in flight. Each uses a separate client.",
)
@click.option(
    "--keys",
    type=click.IntRange(1, 1000),
    default=6,
    show_default=True,
    metavar="N",
    help="Number of keys in use at a time.",
)
@click.option(
    "--key-operations",
    type=click.IntRange(10, 100_000),
    metavar="N",
    help="Operations per key before a new key replaces it, which keeps each key's history short"
    " enough to check. The default depends on the workload.",
)
@click.option(
    "--rate",
    type=FiniteRange(min=0, min_open=True),
    default=400.0,
    show_default=True,
    metavar="R",
    help="Target rate, in operations per second.",
)
@timeout_option(
    default=4.0,
    help="Timeout per operation. During faults, a third of the clients divide this timeout by"
    " 7. A shorter timeout produces more unknown outcomes.",
)
@click.option(
    "--transport",
    type=click.Choice(["tcp", "ws"]),
    default="tcp",
    show_default=True,
    help="The transport for nodes and clients: TCP or WebSocket.",
)
@click.option(
    "--network",
    type=click.Choice(["proxy", "namespaces"]),
    default="proxy",
    show_default=True,
    help="How network faults are injected: by a proxy, which needs no privileges, or with network"
    " namespaces, which need root and iptables.",
)
@click.option(
    "--gateways",
    type=click.IntRange(0, 9),
    default=0,
    metavar="N",
    help="Run N `paxos gateway` processes, and send the workload (config, register or kv) to them"
    " over etcd's JSON API. Adds kill-gateway to the default faults.",
)
@click.option(
    "--machine",
    metavar="MODULE:CLASS",
    help="Replace the workload's state machine with this one. Both must give the same responses.",
)
@no_report_option
@click.option("--json", "as_json", is_flag=True, help="Print result.json on one line.")
def run_command(
    *,
    workload: Workload,
    out: Path,
    seed: int,
    machine: str | None,
    nodes: int,
    no_report: bool,
    as_json: bool,
    **options: Any,
) -> int:
    """Test a cluster of real processes under injected faults.

    Bootstraps a cluster on this machine, with real sockets and disks. Each client runs one
    operation at a time and records it in a history, while the nemesis injects faults. At the end,
    all faults are healed and every key is read once more. The history is saved and then checked.
    The verdict is "yes" only if the history is linearizable and the run met its coverage
    requirements.
    """
    from jepsen_like.live.fault_catalog import select_network, validate_faults, validate_workload
    from jepsen_like.live.plan import Plan

    _run_preflight_checks(workload, machine, out, no_report)
    if options["gateways"]:
        workload = _adapt_for_gateways(workload)
        if click.get_current_context().get_parameter_source("kinds") is ParameterSource.DEFAULT:
            options["kinds"] += ("kill-gateway",)
    kinds = options["kinds"]
    network = select_network(kinds, options["network"])
    problem = validate_faults(kinds, network, nodes) or validate_workload(
        workload, kinds, network, options["gateways"]
    )
    if problem:
        raise click.BadParameter(problem, param_hint="--nemesis")
    plan = Plan(
        workload=workload,
        machine=machine or workload.machine,
        seed=seed,
        replicas=nodes,
        **options,
    )
    out.mkdir(parents=True, exist_ok=True)
    run = _execute(plan, out, as_json)
    return _report_results(run, out, not no_report, as_json)


def _adapt_for_gateways(workload: Workload) -> Workload:
    """Return the workload with the state machine that gateways use, or reject it."""
    from jepsen_like.live import etcd_operations

    if workload not in (WORKLOADS[name] for name in etcd_operations.WORKLOADS):
        raise click.BadParameter(
            f"the workload {workload.name!r} cannot run through gateways; choose from"
            f" {', '.join(etcd_operations.WORKLOADS)}",
            param_hint="--gateways",
        )
    return replace(workload, machine=etcd_operations.GATEWAY_MACHINE)


def _run_preflight_checks(
    workload: Workload, machine: str | None, out: Path, no_report: bool
) -> None:
    """Fail early on problems that would otherwise appear only at the end of the run."""
    from paxos import service

    validate_output(out, no_report)
    service.load_machines({workload.name: machine or workload.machine})


def _execute(plan: Plan, out: Path, as_json: bool) -> Run:
    import trio

    from jepsen_like.live.cluster import ClusterFailed
    from jepsen_like.live.run import Run
    from paxos.testing.processes import ReplicaProcessFailed

    with _progress_bar(plan.seconds, as_json) as progress:
        run = Run(plan, out, progress)
        try:
            trio.run(run.execute, strict_exception_groups=True)
        except (ClusterFailed, ReplicaProcessFailed) as failure:
            raise click.ClickException(f"the cluster did not start: {failure}") from failure
    return run


@contextmanager
def _progress_bar(total: float, as_json: bool) -> Iterator[Callable[[str, float], None]]:
    """Show a progress bar if stderr is a terminal."""
    console = Console(stderr=True)
    hide_progress = as_json or not console.is_terminal
    columns = (TextColumn("{task.description}"), BarColumn(), TimeRemainingColumn())
    with Progress(*columns, console=console, transient=True, disable=hide_progress) as progress:
        task = progress.add_task("start", total=total)
        yield lambda phase, done: progress.update(task, description=phase, completed=done)


# --- results -------------------------------------------------------------------------------------


def _report_results(run: Run, out: Path, with_report: bool, as_json: bool) -> int:
    """Check the run, then write and print the results. The histories are already on disk."""
    from jepsen_like.live.analysis import analyze, build_result_json

    try:
        analysis = analyze(run)
    except KeyboardInterrupt:
        run.abort_reason = run.abort_reason or "interrupted during the check"
        analysis = analyze(run, check_seconds=0.0)
    document = build_result_json(run, analysis)
    (out / "result.json").write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
    if with_report:
        from jepsen_like import report
        from jepsen_like.live.report_data import build_report_data

        report.write(
            build_report_data(run, analysis, _replay_command(run.plan)), out / "report.html"
        )
    if analysis.verdict == "yes":
        # The data directories are large, and useful only for debugging a failure.
        shutil.rmtree(out / "cluster")
    if as_json:
        click.echo(json.dumps(document))
    else:
        _print_summary(run, analysis, out, with_report)
    return EXIT_CODE_BY_VERDICT[analysis.verdict]


def _print_summary(run: Run, analysis: Analysis, out: Path, with_report: bool) -> None:
    plan, counts = run.plan, analysis.counts
    click.echo(f"{analysis.verdict}: {analysis.reason}")
    if len(analysis.checks) > 1:
        for check in analysis.checks:
            click.echo(f"  {check.history}, as {check.model}: {check.verdict}: {check.reason}")
    click.echo(
        f"  {counts.operations} operations: {counts.ok} ok, {counts.fail} fail, {counts.info} info;"
        f" {counts.observed_writes} saw a write; {analysis.keys[1]} of {analysis.keys[0]} keys read"
        " at the end"
    )
    for kind in plan.kinds:
        leader_fault_count = run.effects_on_leader[kind]
        click.echo(
            f"  {kind}: {run.effects[kind]} with effect,"
            f" {run.in_flight[kind]} of them with operations in flight"
            + (f", {leader_fault_count} on the leader" if leader_fault_count else "")
        )
        details = run.details.get(kind)
        if details:
            click.echo("    " + ", ".join(f"{count} {name}" for name, count in details.items()))
    if analysis.fault_free_counts is not None:
        click.echo(
            f"  calm phases: {analysis.fault_free_counts.completed} of"
            f" {analysis.fault_free_counts.operations} done"
        )
    for text in analysis.warnings:
        click.echo(f"  not covered: {text}")
    click.echo(f"  {out / ('report.html' if with_report else 'history.jsonl')}")
    click.echo(f"  rerun: {_replay_command(plan)}")


def _replay_command(plan: Plan) -> str:
    """Return the command line that repeats this run."""
    args = ["python -m jepsen_like run --workload", plan.workload.name]
    args += ["--nemesis", ",".join(plan.kinds) or NO_FAULTS, "--time", f"{plan.seconds:g}"]
    args += ["--seed", str(plan.seed)]
    options = {
        "nodes": plan.replicas,
        "threads": plan.threads,
        "keys": plan.keys,
        "key_operations": plan.key_operations,
        "rate": plan.rate,
        "timeout_s": plan.timeout_s,
        "transport": plan.transport,
        "network": plan.network,
        "gateways": plan.gateways,
    }
    for option in run_command.params:
        value = options.get(str(option.name))
        if value is not None and value != option.default:
            args += [option.opts[-1], str(value)]
    if plan.machine != plan.workload.machine:
        args += ["--machine", plan.machine]
    return shlex.join(" ".join(args).split()) + " --out DIR"
