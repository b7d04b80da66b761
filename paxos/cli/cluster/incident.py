"""``paxos incident``: reproduction of a real cluster's incident in the simulator.

``jepsen_like.sim.runs.incident`` reads the events and searches for a run with the same elections.
"""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import click

from paxos.cli.data.data_directory import DataDirectory
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import DurationParam, json_option
from paxos.cli.output import print_json, print_line
from paxos.cli.progress import show_progress
from paxos.logging.flight_recorder import read_events

EXAMPLES = [
    (
        "read the data directories (or copies) to analyze a leader change",
        "paxos incident ./cluster/node-1 ./cluster/node-2 ./cluster/node-3",
    ),
    (
        "replay the last hour, and save the run for the simulator",
        "paxos incident ./cluster/node-1 ./cluster/node-2 --last 1h --save incident.json",
    ),
]


def _format_utc(timestamp: float) -> str:
    return (
        datetime.fromtimestamp(timestamp, UTC)
        .isoformat(timespec="milliseconds")
        .replace("+00:00", "Z")
    )


@click.command("incident", cls=CommandWithExamples, examples=EXAMPLES)
@click.argument(
    "directories",
    metavar="DATA_DIR...",
    nargs=-1,
    required=True,
    type=DataDirectory(exists=True, file_okay=False),
)
@click.option(
    "--last",
    "last_s",
    type=DurationParam(min=0, min_open=True),
    metavar="DURATION",
    default=600.0,
    show_default="10m",
    help="How far to look back from the latest event.",
)
@click.option(
    "--save",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Save the run. Repeat it with `python -m jepsen_like simulate --replay FILE`.",
)
@json_option
def incident_command(
    directories: tuple[Path, ...], last_s: float, save: Path | None, as_json: bool
) -> None:
    """Reproduce an incident's elections in the simulator.

    Each node records its recent events in events.jsonl in its data directory. This command reads
    those files, prints the faults and leaders that they show, and searches for the smallest
    simulated run with the same sequence of leaders. Exits with status 1 if it finds none.

    It recognizes processes that exited or stalled, and network partitions between nodes. The
    machines' clocks must agree to within a fraction of a second. With more than about six
    elections, the search can run for several minutes and find nothing, so narrow the window with
    --last.
    """
    from jepsen_like.sim.runs import incident
    from jepsen_like.sim.runs import replay as cases

    try:
        timeline = incident.reconstruct([read_events(each) for each in directories], last_s)
    except (OSError, incident.InsufficientEvents) as error:
        raise CommandError(
            Exit.USAGE, str(error), "Pass the data directory of every node, or a copy of it."
        ) from error
    if not as_json:
        for fault in timeline.faults:
            print_line(f"{_format_utc(fault.start)} {fault}")
        print_line(f"leaders: node {', then '.join(map(str, timeline.leaders))}")
    with show_progress("simulating", as_json) as progress:
        reproduction = incident.reproduce(timeline, progress)
    if reproduction is not None and save is not None:
        cases.save(reproduction.case, save)
    if as_json:
        print_json(
            {
                "faults": [str(fault) for fault in timeline.faults],
                "fault_times": [_format_utc(fault.start) for fault in timeline.faults],
                "leaders": list(timeline.leaders),
                "found": reproduction is not None,
                "seed": None if reproduction is None else reproduction.case.seed,
                "needed": None if reproduction is None else reproduction.fault_count,
            }
        )
    if timeline.unexplained_changes:
        raise CommandError(
            Exit.REFUSED,
            f"the leader changed at {_format_utc(timeline.unexplained_changes[-1])}, when the logs"
            " show no crash, pause or partition",
            "A leadership transfer cannot be simulated. Use a --last that begins after it.",
        )
    if reproduction is None:
        raise CommandError(
            Exit.REFUSED,
            f"no simulated run of {incident.SEEDS_MAX} had the same elections",
            "Use a shorter --last, so that it covers fewer elections.",
        )
    if not as_json:
        count = f"{reproduction.fault_count} of {len(timeline.faults)} faults"
        print_line(f"simulated: the same elections with seed {reproduction.case.seed} and {count}")
        if save is not None:
            print_line(f"to repeat it: python -m jepsen_like simulate --replay {save}")
