"""``paxos config schema``: what values below a prefix must look like."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import BinaryIO

import click

from paxos.cli.config.common import store_options
from paxos.cli.connect import open_client, run
from paxos.cli.document_file import read_document
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import Target
from paxos.cli.output import print_json, print_line, print_value, warn
from paxos.fleet.schemas import Schemas
from paxos.fleet.validating_store import SchemaViolation
from paxos.input.json_document import parse_json

WHOLE_NUMBER = """echo '{"type": "integer", "minimum": 1}' | paxos config schema set"""


@click.group(
    cls=GroupWithExamples,
    examples=[
        ("every camera's fps is a whole number", f"{WHOLE_NUMBER} '*/*/fps' -"),
        ("which prefixes have a schema", "paxos config schema show"),
    ],
)
def schema() -> None:
    """Say what values must look like: with a JSON Schema for all keys at or below a prefix.

    Values are checked before a change is sent: by `paxos config put`, txn and import, by rollouts,
    and in Python by `client.checked_config`.
    """


@asynccontextmanager
async def _schemas(target: Target, machine: str) -> AsyncIterator[Schemas]:
    async with open_client(target) as client:
        yield Schemas(client, machine)


@schema.command(
    "set",
    cls=CommandWithExamples,
    examples=[
        ("from standard input", f"{WHOLE_NUMBER} '*/*/fps' -"),
        (
            "see first which values would not fit",
            f"{WHOLE_NUMBER} site-7/cam-3/fps - --dry-run",
        ),
    ],
)
@click.argument("prefix")
@click.argument("file", type=click.File("rb"))
@click.option("--dry-run", is_flag=True, help="Only show which values would not fit.")
@store_options
def set_(target: Target, *, machine: str, prefix: str, file: BinaryIO, dry_run: bool) -> None:
    """Let the JSON Schema in FILE (- is standard input) count for the keys at or below PREFIX.

    PREFIX is whole segments of keys, and * stands for any one of them. If several schemas count for
    a key, its value must fit all. Values that are there and do not fit are listed, and stay.
    """
    document = read_document(file, parse_json)

    async def act() -> tuple[int | None, Sequence[SchemaViolation]]:
        async with _schemas(target, machine) as schemas:
            if dry_run:
                return None, await schemas.try_out(prefix, document)
            done = await schemas.set(prefix, document)
            return done.revision, done.misfits

    revision, misfits = run(act)
    _tell_misfits(target, misfits)
    if target.json:
        outcome = "dry_run" if revision is None else "done"
        print_json({"outcome": outcome, "revision": revision, "misfits": len(misfits)})
    elif revision is None:
        print_line(f"values that would not fit: {len(misfits)}; nothing was changed")
    else:
        there = f"; values there that do not fit: {len(misfits)}" if misfits else ""
        print_line(f"the schema of {prefix} counts (revision {revision}){there}")


@schema.command(
    cls=CommandWithExamples,
    examples=[
        ("which prefixes have one", "paxos config schema show"),
        ("one of them", "paxos config schema show '*/*/fps'"),
        ("and the values that do not fit", "paxos config schema show '*/*/fps' --misfits"),
    ],
)
@click.argument("prefix", required=False)
@click.option("--misfits", is_flag=True, help="Show the values that do not fit it instead.")
@store_options
def show(target: Target, *, machine: str, prefix: str | None, misfits: bool) -> None:
    """Print the schema of PREFIX, or list the prefixes that have one.

    If PREFIX has none, or with --misfits if there are any, the exit status is 1.
    """
    if prefix is None:
        if misfits:
            raise click.UsageError("--misfits needs a PREFIX")
        _list(target, machine)
        return

    async def act() -> tuple[object, Sequence[SchemaViolation]]:
        async with _schemas(target, machine) as schemas:
            return await schemas.get(prefix), await schemas.misfits(prefix) if misfits else ()

    document, found = run(act)
    if document is None:
        raise CommandError(
            Exit.REFUSED,
            f"{prefix} has no schema",
            "`paxos config schema show` lists those that do.",
        )
    if misfits:
        _tell_misfits(target, found)
        if found:
            raise CommandError(
                Exit.REFUSED, f"values that do not fit the schema of {prefix}: {len(found)}"
            )
    elif target.json:
        print_json({"prefix": prefix, "schema": document})
    else:
        print_value(json.dumps(document, ensure_ascii=False, indent=2).encode())


def _list(target: Target, machine: str) -> None:
    async def act() -> Sequence[str]:
        async with _schemas(target, machine) as schemas:
            return await schemas.list()

    for each in run(act):
        if target.json:
            print_json({"prefix": each})
        else:
            print_line(each)


@schema.command(
    cls=CommandWithExamples,
    examples=[("let any value in again", "paxos config schema remove '*/*/fps'")],
)
@click.argument("prefix")
@store_options
def remove(target: Target, *, machine: str, prefix: str) -> None:
    """Let the schema of PREFIX count no more. If it has none, the exit status is 1."""

    async def act() -> bool:
        async with _schemas(target, machine) as schemas:
            return await schemas.remove(prefix)

    removed = run(act)
    if target.json:
        print_json({"outcome": "done" if removed else "absent"})
    if not removed:
        raise CommandError(Exit.REFUSED, f"{prefix} has no schema; nothing was changed")
    if not target.json:
        print_line(f"the schema of {prefix} counts no more")


def _tell_misfits(target: Target, misfits: Sequence[SchemaViolation]) -> None:
    for misfit in misfits:
        if target.json:
            faults = [{"place": fault.place, "text": fault.text} for fault in misfit.faults]
            print_json({"key": misfit.key, "prefix": misfit.prefix, "faults": faults})
        else:
            warn(str(misfit))
