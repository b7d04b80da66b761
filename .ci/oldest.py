"""Prints the oldest release that pyproject.toml allows of each direct dependency, as constraints.

Usage: python .ci/oldest.py >constraints.txt
       pip install --constraint constraints.txt --editable '.[test,etcd,formats]'

It needs nothing but Python, and pyproject.toml stays the only list. A dependency whose lower
bound cannot be read is refused: it would be tried at its newest release, and nobody would notice.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

PYPROJECT = Path(__file__).parent.parent / "pyproject.toml"
REQUIREMENT = re.compile(
    r"(?P<name>[A-Za-z0-9._-]+) (?:\[[^\]]*\])? [^;]*? >= (?P<oldest>[0-9.]+)", re.VERBOSE
)


def oldest(requirement: str) -> str:
    """Return "name==version" of "name[extra]>=version,<other"."""
    match = REQUIREMENT.match(requirement)
    if match is None:
        sys.exit(f"{PYPROJECT.name}: {requirement!r} has no lower bound (name>=version)")
    return f"{match['name']}=={match['oldest']}"


def main() -> None:
    """Print a line for each dependency, those of the extras among them."""
    project = tomllib.loads(PYPROJECT.read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"].values()
    for requirement in [*project["dependencies"], *(each for extra in extras for each in extra)]:
        sys.stdout.write(f"{oldest(requirement)}\n")


if __name__ == "__main__":
    main()
