"""The JSON file format of a saved run: seed, plan and schedule.

A seed alone reproduces a run only as long as the plan and schedule generators do not change. A seed
also cannot describe a run that was minimized by ``shrink``. A saved run has neither limitation.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from jepsen_like.sim.runs.plan import LastingFault, Plan
from jepsen_like.sim.runs.schedule import FaultInterval, Schedule
from paxos.codec.newer_format import UPGRADE_ADVICE
from paxos.core.errors import PaxosError
from paxos.core.limits import Limits, Timing
from paxos.input.json_document import parse_json
from paxos.input.text import InputInvalid, read_text

FORMAT_VERSION = 2


class CaseInvalid(PaxosError):
    """The file is not a saved run, or has an unsupported format version."""


@dataclass(frozen=True, slots=True)
class Case:
    """The inputs that determine a run: seed, plan and schedule."""

    seed: int
    plan: Plan
    schedule: Schedule


def to_fields(case: Case) -> dict[str, Any]:
    """Return a run as a JSON-serializable dict."""
    schedule = asdict(case.schedule)
    schedule["skip"] = sorted(case.schedule.skip)
    return {
        "format": FORMAT_VERSION,
        "seed": case.seed,
        "plan": asdict(case.plan),
        "schedule": schedule,
    }


def to_json(case: Case) -> str:
    """Return a run as JSON."""
    return json.dumps(to_fields(case), indent=1) + "\n"


def from_json(text: str) -> Case:
    """Parse a run from JSON.

    Raises:
        CaseInvalid: The text is not a saved run, or has an unsupported format version.
    """
    try:
        fields = parse_json(text)
        if fields["format"] != FORMAT_VERSION:
            advice = f": {UPGRADE_ADVICE}" if fields["format"] > FORMAT_VERSION else ""
            raise CaseInvalid(
                f"unsupported format {fields['format']}; expected format {FORMAT_VERSION}{advice}"
            )
        return Case(
            int(fields["seed"]), _parse_plan(fields["plan"]), _parse_schedule(fields["schedule"])
        )
    except (ValueError, TypeError, KeyError) as error:
        raise CaseInvalid(f"not a saved simulation run of this version: {error}") from error


def load(path: Path) -> Case:
    """Read a run from a file.

    Raises:
        CaseInvalid: The file is not a saved run, or has an unsupported format version.
        OSError: The file cannot be read.
    """
    try:
        return from_json(read_text(path))
    except (CaseInvalid, InputInvalid) as error:
        raise CaseInvalid(f"{path}: {error}") from error


def save(case: Case, path: Path) -> None:
    """Write a run to a file."""
    path.write_text(to_json(case), encoding="utf-8")


def _parse_plan(fields: dict[str, Any]) -> Plan:
    # JSON stores tuples as lists.
    kwargs: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()
    }
    kwargs["limits"] = Limits(**fields["limits"])
    kwargs["timing"] = Timing(**fields["timing"])
    if fields.get("lasting_fault") is not None:
        kwargs["lasting_fault"] = LastingFault(**fields["lasting_fault"])
    return Plan(**kwargs)


def _parse_schedule(fields: dict[str, Any]) -> Schedule:
    intervals = tuple(
        FaultInterval(**{**interval, "nodes": tuple(interval.get("nodes", ()))})
        for interval in fields["spells"]
    )
    skip = frozenset((client, number) for client, number in fields["skip"])
    return Schedule(intervals, skip, fields["operations_max"])
