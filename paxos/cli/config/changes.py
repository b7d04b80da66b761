"""The ``paxos config`` write commands: put, delete, txn and compact.

The state machine validates each change, and ``paxos.cli.outcomes`` reports the result.
"""

from __future__ import annotations

import json
from typing import Any, BinaryIO

import click

from paxos.cli.config.common import item_fields, open_store, open_validating_store, store_options
from paxos.cli.config.key_arguments import parse_key_argument, similar_key_hint
from paxos.cli.config.transaction_document import parse_transaction
from paxos.cli.config.value_comparison import describe_mismatch, encoding_hints, matches_input
from paxos.cli.connect import run
from paxos.cli.document_file import read_document, read_value
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target
from paxos.cli.outcomes import Outcome, report_change, report_write_errors
from paxos.cli.output import print_json, print_line, warn
from paxos.core.errors import PaxosError
from statemachines.edge_config.client import (
    CompareAndSetResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RetentionResult,
    TransactionResult,
)
from statemachines.edge_config.format import BYTES, DEFAULT_LIMITS, TEXT
from statemachines.edge_config.keys import printable_key

PUT_IF_ABSENT_EXAMPLE = (
    """echo '{"if": [{"key": "owner", "absent": true}],"""
    """ "then": [{"put": "owner", "value": "me"}], "else": [{"get": "owner"}]}'"""
    " | paxos config txn -"
)


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("write a text value", "paxos config put site-7/cam-3/fps 25"),
        (
            "write a JSON value, validated before it is sent",
            "paxos config put site-7/cam-3/roi '[0,0,640,480]' --content-type application/json",
        ),
        ("write binary data from a file", "paxos config put site-7/logo --file logo.png"),
        (
            "write only if the key was last modified at revision 4",
            "paxos config put site-7/cam-3/fps 30 --if-revision 4",
        ),
        ("write only if the key does not exist", "paxos config put site-7/owner alice --if-absent"),
    ],
    free_text_args=2,
)
@click.argument("key", callback=parse_key_argument)
@click.argument("value", required=False)
@click.option(
    "--file",
    "file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the value from a file (- for standard input).",
)
@click.option(
    "--content-type",
    metavar="TYPE",
    help=f"Type of the value. Default: {TEXT}, or {BYTES} if it is not UTF-8.",
)
@click.option(
    "--if-revision",
    type=click.IntRange(min=0),
    metavar="REVISION",
    help="Write only if the key was last modified at this revision (0: the key is absent).",
)
@click.option(
    "--if-value",
    metavar="TEXT",
    help="Write only if the key has this value. A JSON string may be given without its quotes.",
)
@click.option("--if-absent", is_flag=True, help="Write only if the key does not exist.")
@store_options
def put(
    target: Target,
    *,
    machine: str,
    key: str,
    value: str | None,
    file: BinaryIO | None,
    content_type: str | None,
    if_revision: int | None,
    if_value: str | None,
    if_absent: bool,
) -> None:
    """Write VALUE to KEY.

    With an --if option, the write is a compare-and-set: if the condition is false, nothing changes
    and the exit status is 1.

    A key with a trailing or double slash or a control character is rejected as a likely typo. To
    write it anyway, percent-encode it, as in bytes://site-7/ or bytes://a%00b.
    """
    if (value is None) == (file is None):
        raise click.UsageError("give either a VALUE or --file")
    conditions = [if_revision is not None, if_value is not None, if_absent]
    if sum(conditions) > 1:
        raise click.UsageError("give at most one of --if-revision, --if-value and --if-absent")
    data = b"" if value is None else _argument_bytes(value)
    if file is not None:
        data = read_value(file, DEFAULT_LIMITS.value_bytes_max, "value")
    kind = content_type or _default_content_type(data)
    expected_value = None if if_value is None else _argument_bytes(if_value)
    expected = if_revision if expected_value is None else expected_value

    async def execute() -> PutResult | CompareAndSetResult:
        async with open_validating_store(target, machine) as store:
            if not any(conditions):
                return await store.put(key, data, kind)
            result = await store.compare_and_set(key, expected, data, kind)
            current = result.current
            if (
                expected_value is None
                or result.succeeded
                or current is None
                or not matches_input(current, expected_value)
            ):
                return result
            # The stored JSON is equivalent but encoded differently: retry with its exact bytes.
            return await store.compare_and_set(key, current.value, data, kind)

    with report_write_errors(target):
        result = run(execute)
    if isinstance(result, CompareAndSetResult) and not result.succeeded:
        current = describe_mismatch(printable_key(key), result.current, expected_value)
        text = f"the condition is false: {current}; nothing was changed"
        report_change(target, "condition_false", result.revision, result.slot, text)
    report_change(target, "done", result.revision, result.slot, f"put {printable_key(key)}")


@click.command(
    cls=CommandWithExamples,
    examples=[("delete a key", "paxos config delete site-7/cam-3/fps")],
    free_text_args=1,
)
@click.argument("key", callback=parse_key_argument)
@store_options
def delete(target: Target, *, machine: str, key: str) -> None:
    """Delete KEY.

    Exits with status 1 if the key does not exist.
    """

    async def execute() -> tuple[DeleteResult, str]:
        async with open_store(target, machine) as store:
            result = await store.delete(key)
            return result, "" if result else await similar_key_hint(store, key)

    with report_write_errors(target):
        result, hint = run(execute)
    if not result.deleted:
        text = f"there is no key {printable_key(key)}; nothing was changed"
        text = f"{text}. {hint}" if hint else text
        report_change(target, "absent", result.revision, result.slot, text)
    report_change(target, "done", result.revision, result.slot, f"deleted {printable_key(key)}")


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("claim a key if it is absent; otherwise read its value", PUT_IF_ABSENT_EXAMPLE),
        ("run a transaction from a file", "paxos config txn roll-out.json"),
    ],
)
@click.argument("file", type=click.File("rb"))
@store_options
def txn(target: Target, *, machine: str, file: BinaryIO) -> None:
    """Run an atomic if/then/else transaction.

    FILE (- for standard input) contains a JSON object. If all conditions in "if" are true, the
    operations in "then" run; otherwise those in "else" run. The operations apply atomically, at one
    revision. If a condition is false, the exit status is 1, even though "else" ran.

    A condition is {"key": K} plus one of "value", "value_base64", "json", "absent", "revision",
    "created" or "version", and an optional "comparison" (==, !=, < or >; default ==).

    An operation is {"get": K}, {"delete": K}, or {"put": K} plus one of "value", "value_base64" or
    "json". The first two accept an optional "content_type".
    """
    transaction = read_document(file, parse_transaction)

    async def execute() -> tuple[TransactionResult, list[str]]:
        async with open_validating_store(target, machine) as store:
            result = await store.transaction(*transaction)
            if result.succeeded:
                return result, []
            try:
                return result, await encoding_hints(store, transaction.conditions, result)
            except PaxosError:
                return result, []  # still report the result, without the hints

    with report_write_errors(target):
        result, warnings = run(execute)
    for warning in warnings:
        warn(warning)
    results = [_transaction_result(item) for item in result.results]
    outcome: Outcome = "done" if result.succeeded else "condition_false"
    if not target.json:
        for item in results:
            print_line(json.dumps(item, ensure_ascii=False))
    text = "the transaction is done" if result.succeeded else 'a condition is false: "else" ran'
    report_change(target, outcome, result.revision, result.slot, text, results=results)


def _transaction_result(result: KeyValue | bool | None) -> Any:
    return item_fields(result) if isinstance(result, KeyValue) else result


@click.command(
    cls=CommandWithExamples,
    examples=[
        ("discard history older than revision 900", "paxos config compact 900"),
        ("keep the last 500 revisions from now on", "paxos config compact --keep 500"),
    ],
)
@click.argument("revision", type=click.IntRange(min=0), required=False)
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Keep the last N revisions from now on, instead of compacting once.",
)
@store_options
def compact(target: Target, *, machine: str, revision: int | None, keep: int | None) -> None:
    """Discard the history before REVISION on every replica.

    Afterwards, reads and watches at an older revision are refused. The current value of every key
    is kept, regardless of its age. Keys deleted before REVISION are removed completely.
    """
    if (revision is None) == (keep is None):
        raise click.UsageError("give either a REVISION or --keep")

    async def execute() -> RetentionResult:
        async with open_store(target, machine) as store:
            if keep is not None:
                return await store.retain(keep)
            assert revision is not None
            return await store.compact(revision)

    with report_write_errors(target):
        result = run(execute)
    oldest = result.oldest_revision
    if target.json:
        print_json({"outcome": "done", "oldest_revision": oldest, "slot": result.slot})
    else:
        print_line(f"the oldest revision that can be read is {oldest}")


def _argument_bytes(text: str) -> bytes:
    # Python decodes non-UTF-8 argument bytes as lone surrogates; restore the original bytes.
    return text.encode("utf-8", "surrogateescape")


def _default_content_type(data: bytes) -> str:
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return BYTES
    return TEXT
