"""The dashboard's findings about sites and tasks. Each names the command that shows the cause."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Final

from paxos.operations.diagnostics import Diagnostic

_MACHINE_COMMAND: Final = re.compile(r"`paxos (?:fleet|task)[^`]*")

_SITE_PROBLEMS: Final = {
    "bad": Diagnostic(
        "a program reports bad health at {sites}",
        "`paxos fleet` shows the programs' messages.",
        is_urgent=True,
    ),
    "held": Diagnostic(
        "the cluster does not take the commands of {sites}",
        "Run `paxos edge queue` at each site that `paxos fleet` lists as held.",
        is_urgent=True,
    ),
    "offline": Diagnostic(
        "an edge is offline at {sites}",
        "`paxos fleet` shows since when. If the edge still runs, `paxos status` at the site"
        " says why it cannot connect.",
        is_urgent=True,
    ),
    "lags": Diagnostic(
        "the settings are out of date at {sites}",
        "`paxos fleet` shows the missing revision, and `paxos status` at the site says why.",
        is_urgent=True,
    ),
    "rejected": Diagnostic(
        "the cluster has rejected commands of {sites}",
        "Run `paxos edge queue` at each site that `paxos fleet` lists as rejected.",
    ),
    "drifts": Diagnostic(
        "a program runs with other settings than configured at {sites}",
        "`paxos fleet` shows both values.",
    ),
    "unknown": Diagnostic(
        "the health of {sites} is unknown",
        "`paxos fleet` shows why, and when each was last seen.",
    ),
}


def check_sites(machine: str, counts: Mapping[str, int]) -> Iterator[Diagnostic]:
    """Yield a diagnostic for each unhealthy state, given the number of sites by state."""
    for state, problem in _SITE_PROBLEMS.items():
        if count := counts.get(state):
            yield problem._replace(
                text=problem.text.format(sites=f"{count} site{'s' * (count != 1)}"),
                remedy=_name_machine(problem.remedy, machine, "config"),
            )


def check_tasks(machine: str, counts: Mapping[str, int]) -> Iterator[Diagnostic]:
    """Yield a diagnostic if tasks have failed for good, given the number of tasks by state."""
    if count := counts["dead"]:
        remedy = (
            "`paxos task list --state dead` shows the IDs, and `paxos task show ID` the reason."
        )
        text = f"{count} task{' is' if count == 1 else 's are'} dead"
        yield Diagnostic(text, _name_machine(remedy, machine, "tasks"))


def _name_machine(remedy: str, machine: str, default: str) -> str:
    """Add ``--machine`` to the commands that would otherwise read another state machine."""
    option = "" if machine == default else f" --machine {shlex.quote(machine)}"
    return _MACHINE_COMMAND.sub(lambda command: command[0] + option, remedy)
