"""``paxos config schema``: JSON Schema validation of the values below a prefix."""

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
from statemachines.edge_config.keys import printable_key

INTEGER_EXAMPLE = """echo '{"type": "integer", "minimum": 1}' | paxos config schema set"""


@click.group(
    cls=GroupWithExamples,
    examples=[
        ("require every camera's fps to be a positive integer", f"{INTEGER_EXAMPLE} '*/*/fps' -"),
        ("list the prefixes that have a schema", "paxos config schema show"),
    ],
)
def schema() -> None:
    """Manage JSON Schemas that validate values.

    A schema applies to all keys at or below a prefix. Validation is client-side, before a change is
    sent. It is done by `paxos config put`, `txn` and `import`, by rollouts, edges and the
    etcd gateway, and by `client.config` in Python.
    """


@asynccontextmanager
async def _open_schemas(target: Target, machine: str) -> AsyncIterator[Schemas]:
    async with open_client(target) as client:
        yield Schemas(client, machine)


@schema.command(
    "set",
    cls=CommandWithExamples,
    examples=[
        ("read the schema from standard input", f"{INTEGER_EXAMPLE} '*/*/fps' -"),
        (
            "preview which values would violate the schema",
            f"{INTEGER_EXAMPLE} site-7/cam-3/fps - --dry-run",
        ),
    ],
)
@click.argument("prefix")
@click.argument("file", type=click.File("rb"))
@click.option(
    "--dry-run",
    is_flag=True,
    help="List the values that would violate the schema, and change nothing.",
)
@store_options
def set_(target: Target, *, machine: str, prefix: str, file: BinaryIO, dry_run: bool) -> None:
    """Set the JSON Schema for the keys at or below PREFIX.

    FILE contains the schema (- for standard input). PREFIX consists of whole key segments, and *
    matches any one segment. If several schemas apply to a key, its value must satisfy all of them.
    Existing values that violate the schema are listed but not changed.
    """
    document = read_document(file, parse_json)

    async def execute() -> tuple[int | None, Sequence[SchemaViolation]]:
        async with _open_schemas(target, machine) as schemas:
            if dry_run:
                return None, await schemas.dry_run(prefix, document)
            result = await schemas.set(prefix, document)
            return result.revision, result.violations

    revision, violations = run(execute)
    _report_violations(target, violations)
    if target.json:
        outcome = "dry_run" if revision is None else "done"
        print_json({"outcome": outcome, "revision": revision, "misfits": len(violations)})
    elif revision is None:
        print_line(f"values that would violate the schema: {len(violations)}; nothing was changed")
    else:
        suffix = f"; existing values that violate it: {len(violations)}" if violations else ""
        print_line(f"set the schema of {prefix} (revision {revision}){suffix}")


@schema.command(
    cls=CommandWithExamples,
    examples=[
        ("list the prefixes that have a schema", "paxos config schema show"),
        ("print one schema", "paxos config schema show '*/*/fps'"),
        ("list the values that violate it", "paxos config schema show '*/*/fps' --misfits"),
    ],
)
@click.argument("prefix", required=False)
@click.option(
    "--misfits", is_flag=True, help="Instead of the schema, list the values that violate it."
)
@store_options
def show(target: Target, *, machine: str, prefix: str | None, misfits: bool) -> None:
    """Print a schema, or list the prefixes that have one.

    Exits with status 1 if PREFIX has no schema, or if --misfits finds a violation.
    """
    if prefix is None:
        if misfits:
            raise click.UsageError("--misfits needs a PREFIX")
        _list_schemas(target, machine)
        return

    async def execute() -> tuple[object, Sequence[SchemaViolation]]:
        async with _open_schemas(target, machine) as schemas:
            return await schemas.get(prefix), await schemas.violations(prefix) if misfits else ()

    document, violations = run(execute)
    if document is None:
        raise CommandError(
            Exit.REFUSED,
            f"{prefix} has no schema",
            "`paxos config schema show` lists the prefixes that have one.",
        )
    if misfits:
        _report_violations(target, violations)
        if violations:
            raise CommandError(
                Exit.REFUSED, f"values that violate the schema of {prefix}: {len(violations)}"
            )
    elif target.json:
        print_json({"prefix": prefix, "schema": document})
    else:
        print_value(json.dumps(document, ensure_ascii=False, indent=2).encode())


def _list_schemas(target: Target, machine: str) -> None:
    async def execute() -> Sequence[str]:
        async with _open_schemas(target, machine) as schemas:
            return await schemas.list()

    for each in run(execute):
        if target.json:
            print_json({"prefix": each})
        else:
            print_line(each)


@schema.command(
    cls=CommandWithExamples,
    examples=[("stop validating these keys", "paxos config schema remove '*/*/fps'")],
)
@click.argument("prefix")
@store_options
def remove(target: Target, *, machine: str, prefix: str) -> None:
    """Remove the schema of PREFIX.

    Exits with status 1 if PREFIX has no schema.
    """

    async def execute() -> bool:
        async with _open_schemas(target, machine) as schemas:
            return await schemas.remove(prefix)

    removed = run(execute)
    if target.json:
        print_json({"outcome": "done" if removed else "absent"})
    if not removed:
        raise CommandError(Exit.REFUSED, f"{prefix} has no schema; nothing was changed")
    if not target.json:
        print_line(f"removed the schema of {prefix}")


def _report_violations(target: Target, violations: Sequence[SchemaViolation]) -> None:
    for violation in violations:
        if target.json:
            faults = [{"place": fault.place, "text": fault.text} for fault in violation.faults]
            print_json(
                {"key": printable_key(violation.key), "prefix": violation.prefix, "faults": faults}
            )
        else:
            warn(str(violation))
