"""``paxos replay``: an incident of a real cluster, run again in the simulator.

What the events mean, and the search for a run with the same elections, are
``jepsen_like.sim.incident``'s.
"""

from __future__ import annotations

from pathlib import Path

import click

from paxos.cli.data.backup import bar
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Seconds, json_option
from paxos.cli.output import print_json, print_line
from paxos.logging.flight_recorder import read_events

EXAMPLES = [
    (
        "why did the leader change? From copies of the data directories, or where they are",
        "paxos replay ./cluster/node-1 ./cluster/node-2 ./cluster/node-3",
    ),
    (
        "the last hour, and a file for the simulator",
        "paxos replay ./cluster/node-1 ./cluster/node-2 --last 1h --save incident.json",
    ),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument(
    "directories",
    metavar="DATA_DIR...",
    nargs=-1,
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
)
@click.option(
    "--last",
    "last_s",
    type=Seconds(min=0, min_open=True),
    metavar="DURATION",
    default=600.0,
    show_default="10m",
    help="How far to look back from the latest event.",
)
@click.option(
    "--save",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Write the run there: `python -m jepsen_like simulate --replay FILE` repeats it.",
)
@json_option
def replay(directories: tuple[Path, ...], last_s: float, save: Path | None, as_json: bool) -> None:
    """Run an incident again in the simulator, with the same elections.

    Each node keeps its latest events in its data directory (events.jsonl). This reads those of all
    nodes, says which faults they tell of and who led, and looks for the smallest simulated run in
    which the leaders follow one another in the same order. If there is none, the exit status is 1.
    """
    from jepsen_like.sim import incident
    from jepsen_like.sim import replay as cases

    try:
        happened = incident.understand([read_events(each) for each in directories], last_s)
    except (OSError, incident.IncidentUnclear) as error:
        raise CommandError(
            Exit.USAGE, str(error), "Name the data directory of every node, or a copy of it."
        ) from error
    if not as_json:
        for fault in happened.faults:
            print_line(str(fault))
        print_line(f"led: node {', then '.join(map(str, happened.leaders))}")
    with bar("simulating", as_json) as progress:
        found = incident.find(happened, progress)
    if found is not None and save is not None:
        cases.save(found.case, save)
    if as_json:
        print_json(
            {
                "faults": [str(fault) for fault in happened.faults],
                "leaders": list(happened.leaders),
                "found": found is not None,
                "seed": None if found is None else found.case.seed,
                "needed": None if found is None else found.spells,
            }
        )
    if found is None:
        raise CommandError(
            Exit.REFUSED,
            f"no simulated run of {incident.TRIES} had the same elections",
            "Give a shorter --last, with fewer of them.",
        )
    if not as_json:
        count = f"{found.spells} of {len(happened.faults)} faults"
        print_line(f"simulated: the same elections with seed {found.case.seed} and {count}")
        if save is not None:
            print_line(f"again: python -m jepsen_like simulate --replay {save}")
