"""The ``simulate`` command, which runs the deterministic simulator over a range of seeds.

This module parses the options, shows progress and results, and sets the exit status. The simulator
and its invariants are in ``jepsen_like.sim``.
"""

from __future__ import annotations

import json
import os
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TimeRemainingColumn

from jepsen_like import report
from jepsen_like.cli.exits import ExitCode, format_verdict
from jepsen_like.cli.outputs import refuse_to_overwrite, refuse_to_replace_data
from jepsen_like.cli.typed import ParamType
from jepsen_like.sim.invariants import INVARIANT_NAMES
from jepsen_like.sim.nodes.setup import ReplicaFactory
from jepsen_like.sim.runs import replay
from jepsen_like.sim.runs.failure_text import format_step
from jepsen_like.sim.runs.plan import PROFILES
from jepsen_like.sim.runs.replay import Case
from jepsen_like.sim.runs.report_data import case_report, sweep_report
from jepsen_like.sim.runs.shrink import (
    DEFAULT_RUNS_MAX,
    ShrinkResult,
    generate_case,
    run_case,
    shrink,
)
from jepsen_like.sim.runs.sweep import DEFAULT_REPLICA_FACTORY, Summary, load_factory, sweep
from jepsen_like.sim.simulation import Outcome
from jepsen_like.time_limit import time_limit
from jepsen_like.verdict import Verdict

TRACE_TAIL_LINES = 40
"""The number of trailing trace lines printed for a violation that is not shrunk."""

STANDALONE_PROFILES = ("deployments", "edges", "feed", "formation", "nodes")
"""The profiles that run a separate simulator instead of the protocol simulator."""

VERDICT_BY_EXIT_CODE: dict[int, Verdict] = {
    ExitCode.PASSED: "yes",
    ExitCode.VIOLATION: "no",
    ExitCode.INCONCLUSIVE: "unknown",
}


@dataclass(frozen=True, slots=True)
class Settings:
    """The options that control a simulation and its output.

    Attributes:
        factory_name: The replica factory, as ``module:Class``.
        as_json: Whether to print one JSON object per line instead of text.
        shrink_runs: The maximum number of simulations for shrinking the first violation; 0 disables
            shrinking.
        report_path: The path of the HTML report, if any.
        save_path: The path for the shrunk case, if any.
        profile: The profile that generates a case from each seed.
    """

    factory_name: str
    as_json: bool
    shrink_runs: int
    report_path: Path | None
    save_path: Path | None
    profile: str = PROFILES[0]

    @property
    def factory(self) -> ReplicaFactory:
        """The replica factory that ``factory_name`` refers to."""
        return load_factory(self.factory_name)

    @property
    def replica(self) -> str:
        """The ``--replica`` option for a replay command, or "" for the default."""
        return (
            ""
            if self.factory_name == DEFAULT_REPLICA_FACTORY
            else f" --replica {shlex.quote(self.factory_name)}"
        )

    @property
    def rerun_options(self) -> str:
        """The ``--profile`` and ``--replica`` options for a command that reruns seeds."""
        profile = "" if self.profile == PROFILES[0] else f" --profile {self.profile}"
        return profile + self.replica


class SeedRange(ParamType[range]):
    """``A:B``: the seeds from A to B - 1."""

    name = "A:B"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> range:
        """Parse ``A:B`` into a non-empty range."""
        start, colon, stop = str(value).partition(":")
        if not (colon and start.isascii() and start.isdigit() and stop.isdigit()):
            self.fail(f"{value!r} is not a range of the form A:B", param, ctx)
        seeds = range(int(start), int(stop))
        if not seeds:
            self.fail(
                f"{value!r} is an empty range; A:B means the seeds from A to B - 1", param, ctx
            )
        return seeds


OUTPUT_PATH_TYPE = click.Path(dir_okay=False, writable=True, path_type=Path)


@click.command("simulate")
@click.option(
    "--seeds",
    type=SeedRange(),
    default="0:300",
    show_default=True,
    help="Run the seeds from A to B - 1.",
)
@click.option(
    "--profile",
    type=click.Choice((*PROFILES, *STANDALONE_PROFILES)),
    default=PROFILES[0],
    show_default=True,
    help="The focus of the runs: swarm (a random mix), churn (continuous membership changes), tasks"
    " (the task log), outbox (enqueued tasks and idempotency keys), locks (a leased lock), rights"
    " (ACLs), versions (state machine upgrades), load (slow code and links, without faults), gray"
    " (one node or link stays degraded), edges (edges and their uploads), feed (consumers of"
    " a change feed), formation (starting"
    " from a peer list), deployments (edited code without a version) or nodes (whole nodes with"
    " their runtime, disks and clients).",
)
@click.option(
    "--jobs", type=click.IntRange(min=1), help="Number of processes. Defaults to the CPU count."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@click.option(
    "--trace", type=OUTPUT_PATH_TYPE, help="Write the complete trace of one run to this file."
)
@click.option("--report", "page", type=OUTPUT_PATH_TYPE, help="Write an HTML report to this file.")
@click.option(
    "--shrink",
    "shrink_runs",
    type=click.IntRange(min=1),
    default=DEFAULT_RUNS_MAX,
    show_default=True,
    help="Maximum number of simulations for shrinking the first violation.",
)
@click.option("--no-shrink", is_flag=True, help="Report the first violation without shrinking it.")
@click.option(
    "--save", type=OUTPUT_PATH_TYPE, help="Save the shrunk violation to this file, for --replay."
)
@click.option(
    "--replay",
    "case_file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Replay a file written by --save instead of running seeds.",
)
@click.option(
    "--replica",
    "factory_name",
    metavar="MODULE:CLASS",
    default=DEFAULT_REPLICA_FACTORY,
    show_default=True,
    help="The replica class to simulate: the production replica or your own variant.",
)
def simulate_command(
    *,
    seeds: range,
    profile: str,
    jobs: int | None,
    as_json: bool,
    trace: Path | None,
    page: Path | None,
    shrink_runs: int,
    no_shrink: bool,
    save: Path | None,
    case_file: Path | None,
    factory_name: str,
) -> int:
    """Check protocol invariants in the deterministic simulator.

    Each seed generates one run of a cluster on virtual time, with injected faults. The same seed
    gives the same run, byte for byte.

    Exit status: 0 no violation; 1 an invariant was violated; 2 no violation, but insufficient
    coverage; 3 the harness itself failed, or a seed took more than two minutes of CPU time.

    Sufficient coverage means, on average per seed, at least 3,000 message deliveries, 200 completed
    commands, one leader change and three fault types that had an effect. With 2,000 seeds or more,
    every fault type must also have an effect, and every coverage point (mark) must be reached.
    A single seed has no coverage target.
    """
    settings = Settings(factory_name, as_json, 0 if no_shrink else shrink_runs, page, save, profile)
    if profile in STANDALONE_PROFILES and (
        page or save or case_file or factory_name != DEFAULT_REPLICA_FACTORY
    ):
        raise click.UsageError(
            f"--profile {profile} supports no --report, --save, --replay or --replica"
        )
    if page is not None and (problem := report.available()):
        raise click.UsageError(problem)
    if case_file is not None:
        refuse_to_overwrite("--report", page, case_file)
        refuse_to_overwrite("--trace", trace, case_file)
    refuse_to_replace_data("--report", page)
    if case_file is not None:
        return _replay(replay.load(case_file), case_file, settings, trace)
    if trace is not None and len(seeds) != 1:
        raise click.UsageError("--trace takes one seed: --seeds N:N+1")
    if profile in STANDALONE_PROFILES:
        return _run_standalone_profile(profile, seeds, jobs or os.cpu_count() or 1, as_json, trace)
    if trace is not None:
        with _open_trace_sink(trace) as sink, time_limit(profile, seeds[0]):
            run_case(generate_case(seeds[0], profile), settings.factory, sink)
    started_at = time.perf_counter()
    with _progress_bar(len(seeds), as_json) as advance:
        summary = sweep(seeds, jobs or os.cpu_count() or 1, factory_name, advance, profile)
    return _report_results(seeds, summary, time.perf_counter() - started_at, settings)


def _run_standalone_profile(
    profile: str, seeds: range, jobs: int, as_json: bool, trace: Path | None
) -> int:
    # Imported lazily, because the other profiles need neither trio nor the runtime.
    from jepsen_like.cli.simulate_models import SIMULATORS, run_standalone_profile

    if trace is not None:
        with _open_trace_sink(trace) as sink, time_limit(profile, seeds[0]):
            SIMULATORS[profile].simulate(seeds[0], sink)
    with _progress_bar(len(seeds), as_json) as advance:
        return run_standalone_profile(profile, seeds, jobs, as_json, advance)


def _report_results(seeds: range, summary: Summary, seconds: float, settings: Settings) -> int:
    """Print the results for a range of seeds, and return the exit status."""
    gaps = summary.coverage_gaps()
    status = (
        ExitCode.VIOLATION
        if summary.violations
        else ExitCode.INCONCLUSIVE
        if gaps
        else ExitCode.PASSED
    )
    if summary.violations:
        _print_violations(summary.violations, settings)
    elif settings.report_path is not None:
        line = (
            "python -m jepsen_like simulate --seeds"
            f" {seeds.start}:{seeds.stop}{settings.rerun_options}"
        )
        _write_passing_report(seeds, summary, VERDICT_BY_EXIT_CODE[status], line, settings)
    if not settings.as_json:
        if not summary.violations:
            for text in gaps:
                click.echo(f"insufficient coverage: {text}")
        click.echo(_format_speed(summary, seconds))
        click.echo(_format_coverage(summary))
    click.echo(_format_summary(summary, gaps, seconds, status, settings.as_json))
    return status


def _replay(case: Case, path: Path, settings: Settings, trace: Path | None) -> int:
    """Replay a saved case."""
    with _open_trace_sink(trace) as sink:
        outcome = run_case(case, settings.factory, sink)
    line = f"python -m jepsen_like simulate --replay {shlex.quote(str(path))}{settings.replica}"
    if settings.report_path is not None:
        report.write(case_report(case, settings.factory, line), settings.report_path)
    if outcome.number is None:
        click.echo(_format_success(outcome, settings.as_json))
        return ExitCode.PASSED
    if settings.as_json:
        click.echo(json.dumps(_violation_fields(outcome, line)))
    else:
        _print_trace_tail(case, outcome, line, settings)
    return ExitCode.VIOLATION


@contextmanager
def _open_trace_sink(path: Path | None) -> Iterator[Callable[[str], None] | None]:
    """Yield a function that writes trace lines to ``path``, or None if there is no path."""
    if path is None:
        yield None
        return
    with path.open("w", encoding="utf-8") as file:
        yield lambda line: print(line, file=file)


@contextmanager
def _progress_bar(total: int, as_json: bool) -> Iterator[Callable[[object], None]]:
    """Show a progress bar if stderr is a terminal."""
    console = Console(stderr=True)
    hide_progress = as_json or not console.is_terminal
    columns = ("seeds", BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=console, transient=True, disable=hide_progress) as progress:
        task = progress.add_task("seeds", total=total)
        yield lambda _: progress.advance(task)


# --- violations ----------------------------------------------------------------------------------


def _print_violations(violations: list[Outcome], settings: Settings) -> None:
    """Print the first violation in detail, and one line for each of the others."""
    first, *others = violations
    line = _replay_command(first.seed, settings)
    case = generate_case(first.seed, settings.profile)
    shrink_result = (
        shrink(case, settings.factory, settings.shrink_runs) if settings.shrink_runs else None
    )
    if shrink_result is not None:
        case = shrink_result.case
        if settings.save_path is not None:
            replay.save(case, settings.save_path)
    if settings.as_json:
        click.echo(json.dumps(_violation_fields(first, line, shrink_result)))
    elif shrink_result is not None:
        _print_shrink_result(first, shrink_result, line, settings)
    else:
        _print_trace_tail(case, first, line, settings)
    if settings.report_path is not None:
        steps = () if shrink_result is None else shrink_result.explanation
        report.write(case_report(case, settings.factory, line, steps), settings.report_path)
    for outcome in others:
        if settings.as_json:
            click.echo(
                json.dumps(_violation_fields(outcome, _replay_command(outcome.seed, settings)))
            )
        else:
            click.echo(f"seed {outcome.seed}: I{outcome.number} {outcome.text}")


def _print_shrink_result(
    first: Outcome, shrink_result: ShrinkResult, line: str, settings: Settings
) -> None:
    click.echo(f"seed {first.seed} violates I{first.number}: {_invariant_name(first)}")
    click.echo(f"  {first.text}")
    case = shrink_result.case
    click.echo(
        f"shrunk to {shrink_result.steps} steps in {shrink_result.runs} runs:"
        f" {case.plan.nodes} nodes,"
        f" {len(case.schedule.spells)} faults, {shrink_result.outcome.operations} operations."
        " Steps:"
    )
    for step in shrink_result.explanation:
        click.echo(f"  {format_step(step)}")
    if settings.save_path is not None:
        click.echo(
            "shrunk: python -m jepsen_like simulate --replay"
            f" {shlex.quote(str(settings.save_path))}{settings.replica}"
        )
    click.echo(f"replay it: {line} --trace FILE")


def _print_trace_tail(case: Case, outcome: Outcome, line: str, settings: Settings) -> None:
    """Print a violation that was not shrunk, with the end of its trace."""
    trace: list[str] = []
    rerun_outcome = run_case(case, settings.factory, trace.append)
    if (rerun_outcome.number, rerun_outcome.text) != (outcome.number, outcome.text):
        raise RuntimeError(f"seed {outcome.seed} ran differently the second time: {rerun_outcome}")
    click.echo(f"seed {outcome.seed} violates I{outcome.number}: {_invariant_name(outcome)}")
    click.echo(f"  {outcome.text}")
    click.echo("end of the trace (time, node or client, then | for input or . for output):")
    for trace_line in trace[-TRACE_TAIL_LINES:]:
        click.echo(f"  {trace_line}")
    click.echo(f"replay it: {line} --trace FILE")


def _replay_command(seed: int, settings: Settings) -> str:
    return f"python -m jepsen_like simulate --seeds {seed}:{seed + 1}{settings.rerun_options}"


def _invariant_name(outcome: Outcome) -> str:
    return "" if outcome.number is None else INVARIANT_NAMES[outcome.number]


def _violation_fields(
    outcome: Outcome, line: str, shrink_result: ShrinkResult | None = None
) -> dict[str, object]:
    fields: dict[str, object] = {
        "event": "violation",
        "seed": outcome.seed,
        "invariant": outcome.number,
        "name": _invariant_name(outcome),
        "text": outcome.text,
        "seconds": outcome.seconds,
        "replay": f"{line} --trace FILE",
    }
    if shrink_result is not None:
        fields["shrunk"] = {
            "steps": shrink_result.steps,
            "runs": shrink_result.runs,
            "text": shrink_result.outcome.text,
            "story": [format_step(step).strip() for step in shrink_result.explanation],
            "case": replay.to_fields(shrink_result.case),
        }
    return fields


def _write_passing_report(
    seeds: range, summary: Summary, verdict: Verdict, line: str, settings: Settings
) -> None:
    """Write the report if there is no violation: details for one seed, totals for several."""
    assert settings.report_path is not None  # checked by the caller
    if len(seeds) == 1:
        data = case_report(generate_case(seeds[0], settings.profile), settings.factory, line)
    else:
        headline = f"{summary.seeds} seeds violate no invariant."
        if verdict == "unknown":
            headline += " Coverage was insufficient, so the result is inconclusive."
        data = sweep_report(summary, verdict, headline, line)
    report.write(data, settings.report_path)


# --- totals --------------------------------------------------------------------------------------


def _format_success(outcome: Outcome, as_json: bool) -> str:
    if as_json:
        return json.dumps(
            {"event": "summary", "status": int(ExitCode.PASSED), "seed": outcome.seed}
        )
    return f"no violation: {outcome.deliveries} deliveries, {outcome.commands} commands"


def _format_speed(summary: Summary, seconds: float) -> str:
    return (
        f"{summary.simulated_s:.0f} simulated seconds in {seconds:.1f} s:"
        f" {summary.simulated_s / seconds:.1f} simulated seconds per second,"
        f" {summary.deliveries / seconds:.0f} deliveries per second"
    )


def _format_coverage(summary: Summary) -> str:
    hit_counts = [f"{name}={count}" for name, count in summary.coverage.items() if count]
    return f"marks: {'; '.join(hit_counts) or 'none'}"


def _format_summary(
    summary: Summary, gaps: list[str], seconds: float, status: int, as_json: bool
) -> str:
    effects = summary.effects_by_fault()
    if as_json:
        fields = {
            "event": "summary",
            "status": status,
            "seeds": summary.seeds,
            "deliveries": summary.deliveries,
            "commands": summary.commands,
            "elections": summary.elections,
            "leader_changes": summary.leader_changes,
            "crashes": summary.crashes,
            "simulated_s": round(summary.simulated_s, 3),
            "seconds": round(seconds, 3),
            "effects": effects,
            "marks": summary.coverage,
            "violations": len(summary.violations),
            "shortfalls": gaps,
        }
        return json.dumps(fields)
    verdict = format_verdict(len(summary.violations), "an invariant", gaps)
    counts = " ".join(f"{name.replace(' ', '-')}={count}" for name, count in effects.items())
    return (
        f"{verdict}: {summary.seeds} seeds, {summary.deliveries} deliveries,"
        f" {summary.commands} commands, {summary.elections} elections,"
        f" {summary.crashes} crashes; effects: {counts}"
    )
