"""The checks that a command's output files do not replace a history or other evidence."""

from __future__ import annotations

from pathlib import Path

import click

_HEAD_BYTES = 1024


def refuse_to_overwrite(option: str, output: Path | None, source: Path) -> None:
    """Refuse an output file that is the input, under any name or link."""
    if output is not None and output.exists() and source.exists() and output.samefile(source):
        raise click.UsageError(
            f"{output} would overwrite the input {source}; name another file with {option}"
        )


def refuse_to_replace_data(option: str, page: Path | None) -> None:
    """Let a page replace only a page. Otherwise ``report --out *.jsonl`` destroys a history."""
    if page is None or not page.is_file():
        return
    with page.open("rb") as file:
        head = file.read(_HEAD_BYTES).lstrip().lower()
    if head and not head.startswith((b"<!doctype html", b"<html")):
        raise click.UsageError(
            f"the report would overwrite {page}, which is not an HTML page; name another file with"
            f" {option}, or delete that one"
        )
