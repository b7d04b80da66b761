"""The ``life`` command, which takes a cluster and its sites through the manual's procedures.

This module validates the options and writes the results. The run is in ``jepsen_like.life``.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import zipfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import click

from jepsen_like import report
from jepsen_like.cli.exits import EXIT_CODE_BY_VERDICT
from jepsen_like.cli.finite import Duration
from jepsen_like.cli.live_options import (
    no_report_option,
    out_option,
    seed_option,
    timeout_option,
    validate_output,
)
from jepsen_like.life.schedule import UPGRADE, find_problem, select_pairs

if TYPE_CHECKING:
    from jepsen_like.life.results import Results

EXAMPLES = """\b
Examples:
  # these events, in this order
  python -m jepsen_like life revoke-access restore --out life-1
  # the second quarter of all ordered pairs, including those with an upgrade
  python -m jepsen_like life --part 2/4 --release multipaxos-1.1.0-py3-none-any.whl --out life-2
  # one cluster that lives for an hour
  python -m jepsen_like life --time 1h --out life-3
"""


def _parse_part(_context: object, _option: object, text: str | None) -> tuple[int, int] | None:
    if text is None:
        return None
    match = re.fullmatch("([0-9]{1,4})/([0-9]{1,4})", text)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise click.BadParameter(f"{text!r} is not a part; write 2/4 for the second of four")
    return int(match[1]), int(match[2])


def _list_events(context: click.Context, _option: object, is_given: bool) -> None:
    if is_given:
        from jepsen_like.life.events import EVENTS

        for name, event in EVENTS.items():
            click.echo(f"{name:20} {event.__doc__}")
        context.exit()


@click.command("life", epilog=EXAMPLES)
@click.argument("events", nargs=-1)
@click.option(
    "--part",
    callback=_parse_part,
    metavar="K/N",
    help="Cover the Kth of N parts of the events' ordered pairs. Parts can run side by side.",
)
@click.option(
    "--time",
    "seconds",
    type=Duration(min=0, min_open=True),
    metavar="DURATION",
    help="Repeat the events in random orders on one cluster, for this long.",
)
@click.option(
    "--release",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="WHEEL",
    help="The previous release, for the event `upgrade`.",
)
@timeout_option(default=90, help="How long work may take before it counts as stuck.")
@seed_option
@out_option(help="A new directory for the results and the logs.")
@no_report_option
@click.option(
    "--list",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_list_events,
    help="Describe the events, and exit.",
)
def life_command(
    *,
    events: Sequence[str],
    part: tuple[int, int] | None,
    seconds: float | None,
    release: Path | None,
    timeout_s: float,
    seed: int,
    out: Path,
    no_report: bool,
) -> int:
    """Test a cluster and its sites through deployments and restores.

    Runs a retail chain of real processes on this machine, and applies EVENTS while it makes sales.
    After each event, the cluster must agree with an independent ledger. If work is stuck, a check
    must fail and name it. With --part or --time, the default is all events.
    """
    from jepsen_like.life.events import EVENTS, PAIRED
    from jepsen_like.life.results import Results
    from jepsen_like.life.run import Run

    if (part and seconds) or not (events or part or seconds):
        raise click.UsageError("name some events, or give either --part or --time")
    if unknown := [event for event in events if event not in EVENTS]:
        raise click.UsageError(f"there is no event {unknown[0]!r}; choose from {', '.join(EVENTS)}")
    if not (part or seconds) and (problem := find_problem(events)):
        raise click.UsageError(problem)
    _validate_environment(events, release)
    validate_output(out, no_report)
    out.mkdir(parents=True, exist_ok=True)
    defaults = [event for event in (PAIRED if part else EVENTS) if release or event != UPGRADE]
    chosen = list(dict.fromkeys(events)) or defaults
    pairs, is_interrupted = select_pairs(chosen, *part) if part else [], False
    with closing(Run(out.resolve(), seed, release, timeout_s, click.echo)) as run:
        try:
            if part:
                run.cover(pairs, part[0])
            elif seconds:
                run.repeat(chosen, seconds)
            else:
                run.play(events)
        except KeyboardInterrupt:
            is_interrupted = True
    results = Results(run.lives, {*select_pairs(list(PAIRED)), *pairs}, pairs, is_interrupted)
    (out / "result.json").write_text(json.dumps(results.to_json()) + "\n", encoding="utf-8")
    _print_summary(results, release)
    if not no_report:
        mode = [f"--part={part[0]}/{part[1]}"] if part else [f"--time={seconds}"] * bool(seconds)
        replay = _replay_command([*events, *mode], seed, release)
        report.write(results.to_report(run.recorder.entries, replay), out / "report.html")
        click.echo(f"  {out / 'report.html'}")
    return EXIT_CODE_BY_VERDICT[results.judge()[0]]


def _validate_environment(events: Sequence[str], release: Path | None) -> None:
    if UPGRADE in events and release is None:
        raise click.UsageError(f"{UPGRADE} needs the previous release; give its wheel as --release")
    if release is not None and not zipfile.is_zipfile(release):
        raise click.BadParameter(f"{release} is not a wheel", param_hint="--release")
    for name in os.environ:
        if name.startswith(
            ("PAXOS_SECRET", "PAXOS_TLS", "PAXOS_TOKEN", "PAXOS_CLUSTER", "PAXOS_CONFIG")
        ):
            raise click.UsageError(f"unset {name}, because the run's own clients would use it")


def _print_summary(results: Results, release: Path | None) -> None:
    click.echo(": ".join(results.judge()))
    click.echo("  " + ", ".join(f"{name}: {count}" for name, count in results.counts.items()))
    click.echo(f"  covered {len(results.covered_pairs)} of {len(results.all_pairs)} ordered pairs")
    for first, second in results.missing_pairs:
        click.echo(f"  not covered: {first}, then {second}")
    for life in results.lives:
        if life.findings:
            click.echo(f"  rerun {life.name}: {_replay_command(life.script, life.seed, release)}")


def _replay_command(arguments: Sequence[str], seed: int, release: Path | None) -> str:
    options = ["--seed", str(seed), *(["--release", str(release)] if release else [])]
    return f"python -m jepsen_like life {shlex.join([*arguments, *options])} --out DIR"
