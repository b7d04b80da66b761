"""The failure report of an application test, as text and as a page."""

from __future__ import annotations

import re
import textwrap
import traceback
from collections.abc import Sequence
from pathlib import Path

from jepsen_like import report
from jepsen_like.harness.apps import frames
from jepsen_like.harness.apps.errors import is_unavailable
from jepsen_like.harness.apps.run import AppRun, DidNotEnd
from jepsen_like.harness.apps.timeline import format_events
from jepsen_like.harness.apps.traffic import MachineCrashed
from jepsen_like.report.facts import Band, ReportData, Step
from jepsen_like.world.process import NotSimulated
from paxos.core.errors import PaxosError
from paxos.logging.escape import escape_multiline

_WRONG_BACKEND = re.compile(
    "no running event loop|Task got bad yield|unrecognized yield message|from async context"
)
_COLOR = re.compile(r"\x1b\[[0-9;]*m")


def unwrap(error: BaseException) -> BaseException:
    """Return the first error of a task group or nursery."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def identify_failure(run: AppRun) -> tuple[object, ...] | None:
    """Return what stays the same while a failure shrinks: its type, and where it was raised."""
    if run.error is None:
        return None
    error = unwrap(run.error)
    places = [(f.f_code.co_filename, line) for f, line in traceback.walk_tb(error.__traceback__)]
    return type(error).__name__, *places[-1:]


def format_failure(name: str, run: AppRun, replay: str, remarks: Sequence[str]) -> str:
    """Return the text of the report."""
    parts = [f"{name} fails: {describe_error(run)}", format_timeline(run)]
    return "\n\n".join([*parts, f"Replay it:\n  {replay}", *remarks])


def format_timeline(run: AppRun) -> str:
    """Return the run's timeline with a heading."""
    count = len(run.nemesis.injected)
    faults = {0: "no fault", 1: "1 fault"}.get(count, f"{count} faults")
    heading = f"Timeline ({faults}, seed {run.seed}, digest {run.digest}):"
    return f"{heading}\n{format_events(run.timeline.events) or '  nothing has happened'}"


def describe_error(run: AppRun) -> str:
    """Return the error's message, the user's part of its traceback, and any advice."""
    assert run.error is not None
    error = unwrap(run.error)
    if isinstance(error, NotSimulated | DidNotEnd):
        return escape_multiline(str(error))
    if isinstance(error, MachineCrashed):
        return escape_multiline(
            f"a state machine has crashed: {error}\nTo reject a request, raise paxos.CommandFailed."
        )
    text = "".join(traceback.format_exception_only(error)).rstrip()
    if isinstance(error, AssertionError):
        text = _COLOR.sub("", text)  # in a terminal, pytest colors its comparison of the values
    stack = list(traceback.walk_tb(error.__traceback__))
    is_own = run.setup.isolation.is_own_file
    place = frames.format_own(stack, is_own)
    if not place:  # it is ours, or a library's
        place = "".join(traceback.format_tb(error.__traceback__)).rstrip()
    elif not is_own(stack[-1][0].f_code.co_filename) and not isinstance(error, PaxosError):
        place += "\n  ...\n" + frames.format_own(stack[-1:], lambda _: True)
    advice = _advise(run, error, any(f.f_code.co_name == "<module>" for f, _ in stack))
    return escape_multiline("\n".join(filter(None, (text, place, advice))))


def _advise(run: AppRun, error: BaseException, is_in_import: bool) -> str:
    if isinstance(error, RuntimeError | TypeError) and _WRONG_BACKEND.search(str(error)):
        other = "trio" if run.setup.backend == "asyncio" else "asyncio"
        text = f'The test runs on {run.setup.backend}. For {other} code, pass backend="{other}".'
    elif is_in_import:
        text = (
            "Every process imports your modules again. If one can be imported only once, name it in"
            " shared_modules=."
        )
    elif is_unavailable(error) and run.nemesis.injected:
        text = (
            "Inside world.faults(), any request can fail like this. Retry it as a real caller"
            " would, or move it out of that block."
        )
    else:
        return ""
    return textwrap.fill(text, 100, initial_indent="  ", subsequent_indent="  ")


def _locate_error(run: AppRun) -> str:
    """Return the user's line that is closest to the error, in parentheses, if there is one."""
    assert run.error is not None
    stack = traceback.extract_tb(unwrap(run.error).__traceback__)
    own = [each for each in stack if run.is_own_file(each.filename)]
    return f" ({Path(own[-1].filename).name}, line {own[-1].lineno})" if own else ""


def write_page(directory: Path, title: str, run: AppRun, replay: str) -> Path:
    """Write the HTML report, and return its path."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / (re.sub(r"\W+", "-", title).strip("-") + ".html")
    data = ReportData(
        title=f"{title} in a simulated world",
        verdict="no",
        sentence=describe_error(run).partition("\n")[0] + _locate_error(run),
        replay=replay,
        story=[Step(each.time_s, each.who, str(each)) for each in run.timeline.events],
        bands=[
            Band(each.fault.kind, each.target, each.start_s, each.stop_s, each.effects)
            for each in run.nemesis.injected
        ],
        effects=dict(sorted(run.tally.effects.items())),
        counts={"seed": run.seed, "commands": run.tally.commands, "reads": run.tally.reads},
    )
    report.write(data, path)
    return path
