"""``paxos config import``: every key of a file, checked as a whole before the first is sent.

Owns what is said and shown of it. Which formats there are, and what they mean, stands in
``import_formats``.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, BinaryIO

import click

from paxos.cli import screen
from paxos.cli.config.common import open_checked_store, open_store, store_options
from paxos.cli.config.import_exports import Found
from paxos.cli.config.import_formats import FORMATS, read_entries
from paxos.cli.connect import run
from paxos.cli.document_file import read_document
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import changes, tell_change
from paxos.cli.output import print_json, print_line, value_text, warn
from statemachines.edge_config.client import ImportResult, KeyValue, Put, import_commands


@click.command(
    "import",
    cls=CommandWithExamples,
    examples=[
        ("a document of keys and values", "paxos config import fleet.json"),
        ("see first what would change", "paxos config import site-7.yaml --dry-run"),
        ("copy a cluster", "paxos config export | paxos config import - --config other.toml"),
        (
            "come from etcd, below a prefix",
            "etcdctl get --prefix '' -w json | paxos config import - --below old/",
        ),
    ],
)
@click.argument("file", type=click.File("rb"))
@click.option(
    "--format",
    "as_format",
    type=click.Choice(list(FORMATS)),
    help="What FILE is, whatever its name and its form say. document: JSON, and no export.",
)
@click.option(
    "--below",
    default="",
    metavar="PREFIX",
    help="Put this in front of every key: site-7/ makes fps site-7/fps.",
)
@click.option("--dry-run", is_flag=True, help="Show what would change, and write nothing.")
@store_options
def import_(
    target: Target,
    *,
    machine: str,
    file: BinaryIO,
    as_format: str | None,
    below: str,
    dry_run: bool,
) -> None:
    """Write every key that FILE holds (- is standard input).

    FILE is a JSON document, YAML, TOML, INI, .env or CSV (columns key and value, or just two); or
    what another program exports: `etcdctl get --prefix -w json`, `consul kv export`, a Kubernetes
    ConfigMap, and our own `get --json`, `list --json` and `export`. A line on standard error says
    what it was taken for.

    Nested objects are paths: {"site-7": {"cam-3": {"fps": 25}}} is the key site-7/cam-3/fps with
    the JSON value 25. What that cannot say is {"$json": ...}, {"$text": "..."} or
    {"$base64": "..."}, the last two perhaps with "$content_type".

    All of it is checked before anything is sent; many keys take several transactions. To import it
    again is safe.
    """
    name = os.fspath(getattr(file, "name", ""))
    found = read_document(file, lambda text: _checked(read_entries(text, name, as_format), below))
    count = len(found.entries)
    warn(f"read as {found.what}: {count} key{'s' * (count != 1)}")
    if found.remark:
        warn(found.remark)
    if not count:
        raise CommandError(Exit.USAGE, "there is nothing to import")
    if dry_run:
        _show_changes(target, machine, found.entries)
        return

    async def act() -> ImportResult:
        async with open_checked_store(target, machine) as store:
            with screen.progress_bar("importing", count, "keys") as progress:
                return await store.import_entries(found.entries, progress)

    with changes(target):
        result = run(act)
    tell_change(
        target,
        "done",
        result.revision,
        result.slot,
        f"imported {result.entries} key{'s' * (result.entries != 1)}",
        entries=result.entries,
    )


def _checked(found: Found, below: str) -> Found:
    """Put the prefix in front, and refuse what cannot be written while the file can be named."""
    below = f"{below.rstrip('/')}/" if below.strip("/") else ""
    entries = [replace(entry, key=below + entry.key) for entry in found.entries]
    for _ in import_commands(entries):
        pass
    return replace(found, entries=entries)


# --- a dry run ------------------------------------------------------------------------------------


def _show_changes(target: Target, machine: str, entries: Sequence[Put]) -> None:
    async def act() -> tuple[dict[str, KeyValue], int]:
        wanted = {entry.key for entry in entries}
        common = os.path.commonprefix(  # noqa: RUF071 - a prefix may end within a segment
            [min(wanted), max(wanted)]
        )
        async with open_store(target, machine) as store:
            items = store.items(common)
            present = {item.key: item async for item in items if item.key in wanted}
            return present, items.revision

    present, revision = run(act)
    told = {"new": 0, "changed": 0, "unchanged": 0}
    for entry in entries:
        old = present.get(entry.key)
        change = "new" if old is None else "changed"
        if old is not None and (old.value, old.content_type) == (entry.value, entry.content_type):
            change = "unchanged"
        told[change] += 1
        if change != "unchanged":
            _print_change(target, change, entry, old)
    if target.json:
        print_json({"outcome": "dry_run", **told, "revision": revision})
    else:
        print_line(
            f"{told['new']} new, {told['changed']} changed, {told['unchanged']} unchanged;"
            " nothing was written"
        )


def _print_change(target: Target, change: str, entry: Put, old: KeyValue | None) -> None:
    new = value_text(entry.value)
    if target.json:
        fields: dict[str, Any] = {"key": entry.key, "change": change}
        print_json(fields | {"old": old and value_text(old.value), "new": new})
    elif old is None:
        print_line(f"+ {entry.key} = {new}")
    elif old.value == entry.value:
        print_line(f"~ {entry.key} = {new} ({old.content_type} -> {entry.content_type})")
    else:
        print_line(f"~ {entry.key} = {value_text(old.value)} -> {new}")
