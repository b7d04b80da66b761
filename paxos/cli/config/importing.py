"""``paxos config import``: bulk import that validates the whole file before sending any key.

This module has the command and its output. The parsers are in ``import_formats``.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, BinaryIO

import click

from paxos.cli import screen
from paxos.cli.config.common import open_store, open_validating_store, store_options
from paxos.cli.config.import_exports import ParsedImport
from paxos.cli.config.import_formats import FORMATS, read_entries, read_large_entries
from paxos.cli.connect import run
from paxos.cli.document_file import read_document
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import report_change, report_write_errors
from paxos.cli.output import print_json, print_line, value_text, warn
from statemachines.edge_config.bulk_import import BulkImport
from statemachines.edge_config.client import (
    ImportResult,
    KeyValue,
    Put,
    RequestInvalid,
    import_commands,
)
from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.key_selection import KeySelection
from statemachines.edge_config.keys import VerbatimKey, find_prefix_error, printable_key
from statemachines.edge_config.kv.keys import key_to_text, text_to_key
from statemachines.edge_config.listing import read_listing


@click.command(
    "import",
    cls=CommandWithExamples,
    examples=[
        ("import a JSON document", "paxos config import fleet.json"),
        ("preview the changes", "paxos config import site-7.yaml --dry-run"),
        (
            "copy all keys to another cluster",
            "paxos config export | paxos config import - --endpoints tcp://other.example:7001",
        ),
        (
            "migrate from etcd, below a prefix",
            "etcdctl get --prefix '' -w json | paxos config import - --below old/",
        ),
        (
            "migrate from etcd, for programs that will use the gateway",
            "etcdctl get --prefix '' -w json | paxos config import - --keep-slash",
        ),
    ],
)
@click.argument("file", type=click.File("rb"))
@click.option(
    "--format",
    "as_format",
    type=click.Choice(list(FORMATS)),
    help='Override format detection. "document" reads plain JSON, even if it looks like an export.',
)
@click.option(
    "--below",
    default="",
    metavar="PREFIX",
    help="Prepend PREFIX to every key: with site-7/, fps becomes site-7/fps.",
)
@click.option(
    "--keep-slash",
    is_flag=True,
    help="Keep the leading slash of the keys in an etcd or Consul export.",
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
    keep_slash: bool,
    dry_run: bool,
) -> None:
    """Import keys and values from FILE (- for standard input).

    FILE can be JSON, YAML, TOML, INI, .env or CSV (with columns named key and value, or exactly two
    columns). It can also be a Kubernetes ConfigMap, or the output of `etcdctl get --prefix -w
    json`, `consul kv export`, or `paxos config` (`export`, `get --json`, `list --json`). The
    detected format is printed to standard error.

    Nested objects become paths: {"site-7": {"cam-3": {"fps": 25}}} sets the key site-7/cam-3/fps to
    the JSON value 25. To give a value explicitly, use {"$json": ...}, {"$text": "..."} or
    {"$base64": "..."}. The last two accept an optional "$content_type".

    The whole file is validated before anything is sent. A large import uses several transactions.
    If one fails, the error says which keys were written. It is safe to repeat an import.

    In YAML, only JSON's numbers, true, false and null are converted, so no, 22:22 and 007 are
    strings. Core tags such as !!str set the type, and other tags are rejected. Aliases may expand
    to 100,000 values and 16 MiB, plus 20 values and 1,000 characters for each character of the
    file. TOML dates and times become ISO 8601 strings with the same digits.

    In INI and .env files, quotes around a whole value are removed, and so is a comment as in
    `25 # text`, with a warning. A line with two readings, such as `door #3` or "C:\\new", is
    rejected with a suggested fix. In INI, [remote "origin"] becomes remote/origin, and a line that
    is indented deeper than the name above continues its value. In .env, ${HOST} and $(hostname) are
    stored as text, with a warning. Backslashes are kept, except that \\n, \\r, \\t and \\\\ are
    escapes in double quotes. Shell syntax such as `export A=1; export B=2` is rejected.

    In CSV, the delimiter is a comma, semicolon, tab or |, detected from a sep=; line, the header or
    the rows. The header may use common equivalents such as Parameter,Value. Title rows, other
    columns and # comments are skipped, so quote a key that starts with #. Spaces around a value are
    kept, with a warning. A cell or line may have 4,194,304 characters.

    Documents can be nested 500 levels deep. A file may have 256 MiB. A JSON object, such as an
    export, can be larger if none of its members is. All keys and values must fit in memory.

    At an edge, a key outside the scope fails the import before anything is written. Transactions
    there have up to 64 keys. If the edge holds too many pending writes, the import waits for their
    upload, and fails once the edge has accepted nothing for as long as --timeout.
    """  # noqa: D301 - the backslashes are escaped
    name = os.fspath(getattr(file, "name", ""))
    parsed = read_document(
        file,
        lambda text: _prefix_and_validate(
            read_entries(text, name, as_format, keep_slash=keep_slash), below
        ),
        lambda pieces: _prefix_and_validate(read_large_entries(pieces, name, as_format), below),
    )
    count = len(parsed.entries)
    warn(f"read as {parsed.description}: {count} key{'s' * (count != 1)}")
    if parsed.warning:
        warn(parsed.warning)
    if not count:
        raise CommandError(Exit.USAGE, "there is nothing to import")
    if dry_run:
        _show_changes(target, machine, parsed.entries)
        return

    bulk = BulkImport(parsed.entries, DEFAULT_LIMITS)

    async def execute() -> ImportResult:
        async with open_validating_store(target, machine) as store:
            with screen.progress_bar("importing", count, "keys") as progress:
                return await store.run_import(bulk, progress)

    try:
        result = run(execute)
    except KeyboardInterrupt, SystemExit:
        for line in bulk.describe() if bulk.may_have_written else ():
            warn(line)
        raise
    except CommandError as error:
        fields = ("state", "entries", "first", "last")
        ranges = [dict(zip(fields, each, strict=True)) for each in bulk.ranges()]
        with report_write_errors(target, ranges=ranges):
            if not bulk.may_have_written:
                raise
            # The usual message is about one request, so it may say that nothing was changed.
            raise CommandError(
                Exit(error.exit_code),
                f"the import is incomplete: {error.__cause__ or error.message}",
                *bulk.describe(),
                "Keys are in the order of the file. It is safe to repeat the import.",
            ) from error.__cause__
    report_change(
        target,
        "done",
        result.revision,
        result.slot,
        f"imported {result.entries} key{'s' * (result.entries != 1)}",
        entries=result.entries,
    )


def _prefix_and_validate(parsed: ParsedImport, prefix: str) -> ParsedImport:
    """Prepend the prefix and validate the entries now, so that an error can name the file."""
    prefix = f"{prefix.rstrip('/')}/" if prefix.strip("/") else ""
    entries = parsed.entries
    if prefix:
        if fault := find_prefix_error(prefix, DEFAULT_LIMITS):
            raise RequestInvalid(f"--below: {fault}")
        entries = [replace(entry, key=_add_prefix(prefix, entry.key)) for entry in entries]
    for _ in import_commands(entries):
        pass
    return replace(parsed, entries=entries)


def _add_prefix(prefix: str, key: str) -> str:
    if isinstance(key, VerbatimKey):
        return VerbatimKey(key_to_text(prefix.encode() + text_to_key(key).removeprefix(b"/")))
    return prefix + key.removeprefix("/")


# --- a dry run ------------------------------------------------------------------------------------


def _show_changes(target: Target, machine: str, entries: Sequence[Put]) -> None:
    async def execute() -> tuple[dict[str, KeyValue], int]:
        keys = {str(entry.key) for entry in entries}  # a bound cannot be a ``VerbatimKey``
        common_prefix, last = min(keys), max(keys)
        while not last.startswith(common_prefix):
            common_prefix = common_prefix[:-1]
        async with open_store(target, machine) as store:
            selection = KeySelection(keys, are_prefixes=False)
            listing = await read_listing(store, [common_prefix], selection=selection)
            return {item.key: item for item in listing.items}, listing.revision

    existing, revision = run(execute)
    counts = {"new": 0, "changed": 0, "unchanged": 0}
    for entry in entries:
        old = existing.get(entry.key)
        change = "new" if old is None else "changed"
        if old is not None and (old.value, old.content_type) == (entry.value, entry.content_type):
            change = "unchanged"
        counts[change] += 1
        if change != "unchanged":
            _print_change(target, change, entry, old)
    if target.json:
        print_json({"outcome": "dry_run", **counts, "revision": revision})
    else:
        print_line(
            f"{counts['new']} new, {counts['changed']} changed, {counts['unchanged']} unchanged;"
            " nothing was written"
        )


def _print_change(target: Target, change: str, entry: Put, old: KeyValue | None) -> None:
    key, new = printable_key(entry.key), value_text(entry.value)
    if target.json:
        fields: dict[str, Any] = {"key": key, "change": change}
        print_json(fields | {"old": old and value_text(old.value), "new": new})
    elif old is None:
        print_line(f"+ {key} = {new}")
    elif old.value == entry.value:
        print_line(f"~ {key} = {new} ({old.content_type} -> {entry.content_type})")
    else:
        print_line(f"~ {key} = {value_text(old.value)} -> {new}")
