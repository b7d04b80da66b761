"""The check that a command's output files do not replace its input."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import click


def refuse_to_overwrite(option: str, output: Path | None, inputs: Iterable[Path]) -> None:
    """Refuse an output file that is one of the inputs, under any name or link."""
    if output is None or not output.exists():
        return
    for each in inputs:
        if each.exists() and output.samefile(each):
            raise click.UsageError(
                f"{output} would overwrite the input {each}; name another file with {option}"
            )
