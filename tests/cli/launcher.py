"""A ``paxos`` executable that runs this source tree."""

from __future__ import annotations

import sys
from pathlib import Path

EXAMPLE = Path(__file__).parents[2] / "examples" / "service.sh"


def directory_with_paxos(directory: Path) -> Path:
    """Return a directory with a ``paxos`` that runs this tree, whether it is installed or not."""
    script = directory / "paxos"
    script.write_text(
        f'#!/bin/sh\nPYTHONPATH="{EXAMPLE.parents[1]}" exec "{sys.executable}" -m paxos.cli "$@"\n'
    )
    script.chmod(0o755)
    return directory
