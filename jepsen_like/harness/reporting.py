"""HTML reports and saved scenarios for failed cluster tests.

This module converts a ``Run`` to ``ReportData``, which ``jepsen_like.report`` renders. It reruns
the scenario with tracing enabled to get the message diagram.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from jepsen_like import report
from jepsen_like.harness.properties import current_formatter
from jepsen_like.harness.run import Run
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.history import NEMESIS, Entry
from jepsen_like.report import trace
from jepsen_like.report.facts import ReportData, Step
from paxos.testing.display import TypedFormatter

DIAGRAM_LINES_MAX = 600
"""The number of trailing trace lines used for the message diagram."""


def write(
    directory: Path, title: str, run: Run, replay: str, subject: MachineUnderTest
) -> tuple[str, str]:
    """Write the HTML report and the scenario file.

    Args:
        directory: The output directory, which is created if necessary.
        title: The test name, also used for the file names.
        run: The shortest run that violates a property.
        replay: The command that replays the run.
        subject: The state machine under test.

    Returns:
        The paths of the report and the scenario file.
    """
    directory.mkdir(parents=True, exist_ok=True)
    name = re.sub(r"\W+", "-", title).strip("-")
    page, scenario = directory / f"{name}.html", directory / f"{name}.json"
    report.write(build_report_data(title, run, replay, subject), page)
    text = json.dumps(run.scenario.document(), indent=1)
    scenario.write_text(text + "\n", encoding="utf-8")
    return str(page), str(scenario)


def _decode_history(history: list[Entry]) -> list[Entry]:
    """Decode the requests and results in the history of a typed state machine."""
    formatter = current_formatter()
    if not isinstance(formatter, TypedFormatter):
        return history
    requests: dict[int | str, bytes] = {}  # the latest request of each process
    decoded_entries = []
    for entry in history:
        value = entry.value
        if entry.process != NEMESIS:
            data = value.encode("latin-1")
            if entry.type == "ok":
                value = formatter.result(requests[entry.process], data)
            else:
                requests[entry.process], value = data, formatter.request(data)
        decoded_entries.append(entry._replace(value=value))
    return decoded_entries


def build_report_data(title: str, run: Run, replay: str, subject: MachineUnderTest) -> ReportData:
    """Build the report data for a run."""
    lines: list[str] = []
    run_scenario(run.scenario, subject, lines.append)
    steps = [
        Step(
            line.time_s,
            line.who,
            f"{line.text}: {'; '.join(line.results)}" if line.results else line.text,
            line.wrong,
        )
        for line in run.lines
    ]
    return ReportData(
        title=f"{title} on a simulated cluster",
        verdict="no" if run.promise else "yes",
        sentence=f"{run.promise}: {run.text}" if run.promise else "All properties hold.",
        replay=replay,
        story=steps,
        arrows=trace.read(lines, last=DIAGRAM_LINES_MAX).arrows,
        history=_decode_history(run.history),
        bands=run.bands,
        slots=run.slots,
        effects=dict(sorted(run.tally.effects.items())),
        counts={
            "nodes": run.scenario.nodes,
            "clients": run.scenario.clients,
            "seed": run.scenario.seed,
        },
    )
