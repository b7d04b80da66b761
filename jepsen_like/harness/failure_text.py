"""Plain-text failure reports: the violated property, the steps, and the replay command.

The functions here format a ``Run`` and do not depend on a test framework.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence

from jepsen_like.harness.run import Line, Run, Tally

LINE_WIDTH = 100


def format_failure(title: str, run: Run, replay: str) -> str:
    """Return the failure report of a test.

    Args:
        title: The name of the state machine.
        run: The shortest run that violates a property.
        replay: The command that replays the run, or "".
    """
    parts = [
        f"{title} violates a property: {run.promise}",
        _wrap(run.text, "  ", "  "),
        *(["", textwrap.indent(run.traceback, "  ")] if run.traceback else []),
        "",
        _wrap(f"Steps ({_format_setup(run)}):", "", ""),
        format_steps(run),
    ]
    if replay:
        parts += ["", "Replay it:", f"  {replay}"]
    return "\n".join(parts)


def format_success(title: str, run: Run) -> str:
    """Return the report for a replay that passed."""
    setup = _format_setup(run)
    return f"{title} satisfies all properties in this scenario ({setup}):\n{format_steps(run)}"


def format_steps(run: Run) -> str:
    """Format the numbered steps of a run, with their results."""
    lines = [_format_step(line) for line in run.lines if line.number]
    lines += [_format_step(line) for line in run.lines if not line.number and line.wrong]
    return "\n".join(lines)


def _format_step(line: Line) -> str:
    number = f"{line.number:4}. " if line.number else "   -  "
    text = f"{line.text}: {'; '.join(line.results)}" if line.results else line.text
    marker = "   <-- violated here" if line.wrong else ""
    return _wrap(text, number, " " * 6) + marker


def _format_setup(run: Run) -> str:
    start = run.lines[0] if run.lines else None
    if start is None or start.who != "cluster":
        return "without a cluster"
    scenario = run.scenario
    parts = [_pluralize(scenario.nodes, "node"), _pluralize(scenario.clients, "client")]
    parts += [f"{each} of messages" for each in scenario.weather]
    return ", ".join([*parts, *start.results])


def _pluralize(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def _wrap(text: str, first: str, others: str) -> str:
    return textwrap.fill(
        text,
        LINE_WIDTH,
        initial_indent=first,
        subsequent_indent=others,
        break_long_words=False,
        break_on_hyphens=False,
    )


# --- coverage -------------------------------------------------------------------------------------


def coverage_gaps(
    tally: Tally, *, has_queries: bool, faults: bool, upgrade: bool = False
) -> list[str]:
    """Return the reasons why the runs are inconclusive, or an empty list if coverage suffices.

    Args:
        tally: The statistics of the runs.
        has_queries: Whether the test has queries.
        faults: Whether the test injects faults.
        upgrade: Whether the test upgrades the state machine.
    """
    reasons = []
    if tally.commands == 0:
        reasons.append("no command completed")
    elif tally.refusals == tally.commands:
        reasons.append(f"the state machine rejected all {tally.commands} commands")
    if has_queries and tally.reads_of_writes == 0:
        reasons.append("no read completed after a command")
    if upgrade and not tally.before_upgrade:
        reasons.append("no command succeeded on the old code")
    if upgrade and not tally.after_upgrade:
        reasons.append("no command succeeded after the upgrade")
    if faults and not tally.effects:
        reasons.append("no fault had an effect")
    elif faults and not tally.in_flight:
        reasons.append("no fault occurred while a request was in flight")
    return reasons


def format_inconclusive(title: str, gaps: Sequence[str], tally: Tally) -> str:
    """Return the report for a test that fails because of insufficient coverage."""
    reasons = "\n".join(f"  {reason}" for reason in gaps)
    summary = _wrap(f"({summarize(tally)})", "  ", "  ")
    return f"unknown: the test of {title} has insufficient coverage\n{reasons}\n{summary}"


def summarize(tally: Tally) -> str:
    """Return a one-line summary of the statistics."""
    effects = " ".join(f"{name.replace(' ', '-')}={n}" for name, n in sorted(tally.effects.items()))
    timers = f" {_pluralize(tally.timers, 'timer')}," if tally.timers else ""
    return (
        f"{_pluralize(tally.runs, 'run')}, {tally.commands} commands, {tally.reads} reads,{timers}"
        f" {tally.deliveries} messages; faults with effect: {effects or 'none'}"
    )
