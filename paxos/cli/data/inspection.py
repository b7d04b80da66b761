"""``paxos inspect``: a read-only summary and integrity check of a data directory.

This module only formats the result of ``paxos.storage.inspection``, which applies the same checks
as crash recovery.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from paxos.cli.data.data_directory import DataDirectory
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import (
    ADMIN_TIMEOUT_S,
    RawClientOptions,
    Target,
    machines_option,
    raw_client_options,
    read_cluster_file,
    split_endpoints,
)
from paxos.cli.output import format_bytes, print_json, print_line, print_table
from paxos.cluster import FILE_NAME
from paxos.connect import is_cluster
from paxos.core.messages import SnapshotName
from paxos.operations.backups import is_backup
from paxos.storage.base import SLOT_UNBOUNDED, Damage, DataDamaged, StorageError
from paxos.storage.directory import find_logs
from paxos.storage.disk import RealDisk
from paxos.storage.inspection import Inspection
from paxos.storage.inspection import inspect as inspect_directory
from paxos.storage.read_only import snapshot_names
from paxos.storage.snapshot_choice import describe_missing_snapshot

KEEP_DIRECTORY_HINT = "Keep the directory: the other replicas hold the data."
REPAIR_HINT = (
    "Start the node: it repairs the affected slots from its peers, and resumes voting on them "
    "when that is safe. If the corruption recurs, replace the disk. An edge or a cluster of one "
    "has no peers: `paxos recover` saves what precedes the corruption."
)
MISSING_SNAPSHOT_HINT = (
    "A node with peers downloads a snapshot when it starts. An edge or a cluster of one has no"
    " other copy: put the snapshot file (snapshot-*.snap) back, or restore a backup or an archive"
    " with `paxos restore`."
)


def find_missing_snapshot(directory: Path, compacted_through: int) -> Damage | None:
    """Return the loss of the snapshot that a compacted log needs, if its node may have no peers.

    Only the first node of a cluster is checked. Any other may be a witness, which needs none.
    """
    file = directory.absolute().parent / FILE_NAME
    # List them after the log was read: a running node saves a snapshot before it compacts.
    saved = max((name.through for name in snapshot_names(RealDisk(), directory)), default=0)
    if saved >= compacted_through or not file.exists():
        return None
    cluster = read_cluster_file(file)
    if [cluster.data_directory(each.id).resolve() for each in cluster.nodes] != [
        directory.resolve()
    ]:
        return None
    return Damage((), False, (describe_missing_snapshot(compacted_through),))


def node_replacement_hint(node: int) -> str:
    """Return the hint for replacing a node that must not vote again."""
    return (
        "The node must never vote again, because it may have forgotten a promise. For an edge or a"
        " cluster of one, see `paxos recover --help`. If it has a peer list and is not a witness,"
        " restart it, and it replaces itself. Otherwise replace it:"
        f" paxos member replace {node} --url URL NEW_DIR"
    )


EXAMPLES = [
    ("check the log of node 1", "paxos inspect ./cluster/node-1"),
    (
        "check today's code against a copy of a data directory",
        "paxos inspect ./copy-of-node-1 --replay cluster.toml",
    ),
    ("print the current state of a running cluster", "paxos inspect --state config"),
    ("export it to SQLite", "paxos inspect --state config --export config.db"),
    ("print JSON", "paxos inspect ./cluster/node-1 --json"),
]


EXPORT_FORMAT = """\
The file of --export appears only when it is complete, never replaces another, and is readable only
by you. After kill -9, delete the hidden file .FILE.*.tmp.

Tables: A dictionary of records of one class has the column `key`, and a column for each field. Any
other dictionary has `key` and `value`, and so has a list, tuple, deque or set, with positions from
0 as the keys. All other fields are columns of the table `_state`. The table `_export` has the state
machine's name and the slot. The configuration store is the table `entries`. Indexes, idempotency
keys and tasks are not exported.

Names: SQL ignores case, so of `id` and `ID`, the second becomes `ID_`. If a record has a field
`key`, the dictionary's key is in `key_`. A table whose name begins with `sqlite_` gets a leading
underscore.

Values: Numbers and booleans are INTEGER or REAL, but NaN and an integer beyond 64 bits are text. A
column has no declared type if that would alter a value. Bytes, and a string with a lone surrogate,
are a BLOB. A Decimal, and a timedelta in seconds, is exact text: sort it with CAST(price AS REAL),
and add it with decimal_sum(price) in the sqlite3 shell. Dates and times are ISO 8601 text with the
UTC offset, and the time zone of `due` is in `due_zone`. An enum is its member's name. Records,
collections, Any, and unions other than `X | None` are JSON text.

JSON: A dictionary is an object if its keys are text, and otherwise an array of pairs. Bytes are
Base64, an infinity is text, and a time zone is a suffix such as [Europe/Berlin]. In a union or Any,
a value that JSON lacks names its class: {"$type":"Card","last4":"0042"} for a record, and
{"$type":"Decimal","value":"1.50"} for any other.
"""


@click.command(cls=CommandWithExamples, examples=EXAMPLES, epilog=EXPORT_FORMAT)
@click.argument("source", metavar="[SOURCE]", type=click.Path(), required=False)
@click.option("--since", metavar="TIME", help="Print the commands from this time or slot on.")
@click.option("--until", metavar="TIME", help="Print the commands up to this time or slot.")
@click.option(
    "--state", metavar="NAME", help="Instead, print this state machine's state at --until."
)
@click.option("--field", metavar="NAME", help="With --state: print only this field.")
@click.option(
    "--key",
    metavar="KEY",
    help="With --field: print only the record with this key, or exit with status 1. Examples are "
    "7, 2026-01-05, '[\"eu\",7]' for a tuple, and '\"7\"' for text where keys can also be numbers.",
)
@click.option(
    "--export",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="With --state: write the state to this new SQLite file, with a table for each dictionary. "
    "Values of SecretStr and SecretBytes are masked.",
)
@click.option(
    "--replay",
    "cluster_file",
    type=click.Path(path_type=Path),
    metavar="CLUSTER_FILE",
    help="Instead, replay the log through the state machines of this cluster file, and compare the "
    "results with those that the node recorded.",
)
@machines_option("Replay through this state machine. On its own, it implies --replay. Repeatable.")
@raw_client_options(ADMIN_TIMEOUT_S)
def inspect(
    options: RawClientOptions,
    *,
    source: str | None,
    since: str | None,
    until: str | None,
    state: str | None,
    field: str | None,
    key: str | None,
    export: Path | None,
    cluster_file: Path | None,
    machines: dict[str, str],
) -> None:
    """Show or export data and its history, or check new code.

    Without SOURCE, --state prints the current state of the running cluster, with every write that
    was acknowledged before the command started. Like a backup, it needs an administrator. A
    terminal, also that of `ssh -t`, shows a summary. A pipe, a file and --json get all of it, as
    JSON.

    With --since or --until, the command prints each command with its slot, time, caller and
    outcome. With --state, --field, --key and --since, it prints only those that changed that
    record, and a terminal shows the last 20. A change from 1 to 1.0 or true counts. A time is
    written like 2026-11-21T14:02:59+01:00.

    Otherwise, it prints the times that an archive can restore, or validates the write-ahead log
    (WAL) of a data directory. It only reads, so it is safe while the node runs, although the latest
    write may then appear incomplete. An incomplete final write (a torn write) is not corruption,
    because it was never acknowledged.

    If the log is corrupt, the command lists the affected slots and exits with status 5.

    With --replay, it names the first command whose result differs and exits with status 7. If no
    command can be checked, it exits with status 1.
    """
    as_json = options.json
    _check_state_options(state, field, key, since, export)
    selected = _select_source(
        source, options, is_current_state=bool(state and not (since or until))
    )
    if (
        isinstance(selected, Target)
        or (since, until, state) != (None, None, None)
        or _is_archive_or_backup(selected)
    ):
        from paxos.cli.data import history, state_view  # lazy: they import the executor

        if cluster_file is not None:
            raise click.UsageError("--replay needs a data directory, and no time or --state")
        if state is not None and export is not None:
            history.export_state(selected, until, state, machines, export, as_json)
        else:
            part = None if state is None else state_view.Selection(state, field, key)
            history.print_history(selected, since, until, part, machines, as_json)
        return
    directory = DataDirectory().convert(selected, None, click.get_current_context())
    if cluster_file is not None or machines:
        from paxos.cli.data.replay_check import check_replay  # lazy: it imports the executor

        check_replay(directory, cluster_file, machines, as_json)
        return
    try:
        report = inspect_directory(directory)
    except DataDamaged as error:
        raise CommandError(Exit.CORRUPT, str(error), KEEP_DIRECTORY_HINT) from error
    except (StorageError, OSError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    hint = REPAIR_HINT
    if report.is_intact and (missing := find_missing_snapshot(directory, report.compacted_through)):
        report, hint = replace(report, damage=missing), MISSING_SNAPSHOT_HINT
    if as_json:
        print_json(inspection_document(directory, report))
    else:
        _print_text(directory, report)
    if report.damage is not None:
        if report.damage.hides_promise:
            hint = node_replacement_hint(report.identity.node)
        if report.in_use_by is not None:
            hint = (
                f"Process {report.in_use_by} is using the directory. Stop that node and inspect it "
                "again."
            )
        raise CommandError(Exit.CORRUPT, f"{directory}: the log is corrupt", hint)


def _check_state_options(
    state: str | None, field: str | None, key: str | None, since: str | None, export: Path | None
) -> None:
    if state is None and (field, key, export) != (None, None, None):
        raise click.UsageError("--field, --key and --export need --state NAME, a state machine")
    if export is not None and (field, key, since) != (None, None, None):
        raise click.UsageError(
            "--export writes a whole state: leave out --field, --key and --since"
        )
    if key is not None and field is None:
        raise click.UsageError("--key needs --field NAME, the dictionary that has the key")
    if state is not None and since is not None and field is None:
        raise click.UsageError(
            "a state has one time: give --until instead of --since. For the changes of a record,"
            " add --field and --key"
        )


def _select_source(
    source: str | None, options: RawClientOptions, *, is_current_state: bool
) -> str | Target:
    """Return the stored source, or the cluster that SOURCE, the options or the variables name."""
    if source is not None:
        if options.config_file or options.endpoints:
            raise click.UsageError("give SOURCE, --config or --endpoints, not several")
        if not is_cluster(source):
            return source
    if not is_current_state:
        raise click.UsageError(
            "give a data directory, an archive or a backup file as SOURCE. A running cluster gives"
            " only its current state, with --state NAME"
        )
    if source is not None and "://" in source:
        options = replace(options, endpoints=split_endpoints(None, None, source))
    elif source is not None:
        options = replace(options, config_file=Path(source))
    return options.target()


def _is_archive_or_backup(source: str) -> bool:
    path = Path(source.partition("?")[0])
    patterns = ("log", "snapshots", "*/log", "*/snapshots")
    has_archive_files = any(each.is_dir() for pattern in patterns for each in path.glob(pattern))
    return "://" in source or is_backup(path) or (has_archive_files and not find_logs(path))


def inspection_document(directory: Path, report: Inspection) -> dict[str, Any]:
    """Return the result as the stable ``--json`` fields."""
    return {
        "data_dir": str(directory),
        "sound": report.is_intact,
        "storage": report.storage,
        "cluster_id": report.identity.cluster,
        "node": report.identity.node,
        "incarnation": report.identity.incarnation,
        "batches": report.batches,
        "records": report.records,
        "slots": None if report.slots is None else list(report.slots),
        "decided": report.decided,
        "decided_through": report.decided_through,
        "promised": str(report.promised),
        "issued": str(report.issued),
        "disk_bytes": report.disk_bytes,
        "in_use_by": report.in_use_by,
        "snapshot": None if report.snapshot is None else snapshot_name_fields(report.snapshot),
        "snapshots": [snapshot_name_fields(name) for name in report.snapshots],
        "compacted_through": report.compacted_through,
        "oldest_segment": report.oldest_segment,
        "segments": [
            {
                "name": segment.name,
                "bytes": segment.bytes,
                "batches": segment.batches,
                "first_sequence": segment.first_sequence,
                "last_sequence": segment.last_sequence,
            }
            for segment in report.segments
        ],
        "torn": list(report.torn),
        "damage": None if report.damage is None else _corruption_fields(report.damage),
    }


def snapshot_name_fields(name: SnapshotName) -> dict[str, Any]:
    """Return the fields that identify a snapshot, as in status documents."""
    return {"through": name.through, "size": name.size, "digest": name.digest.hex()}


def _corruption_fields(damage: Damage) -> dict[str, Any]:
    return {
        "unknown": [
            [first, None if last == SLOT_UNBOUNDED else last] for first, last in damage.unknown
        ],
        "hides_promise": damage.hides_promise,
        "findings": list(damage.findings),
    }


def _print_text(directory: Path, report: Inspection) -> None:
    identity = report.identity
    print_line(f"{directory}: node {identity.node} of cluster {identity.cluster}")
    slots = "none" if report.slots is None else f"{report.slots[0]} to {report.slots[1]}"
    print_line(f"  slots      {slots}; decided without a gap through {report.decided_through}")
    if report.snapshot is not None:
        size = format_bytes(report.snapshot.size)
        print_line(f"  snapshot   through slot {report.snapshot.through}, {size}")
    if report.compacted_through:
        print_line(f"  compacted  through slot {report.compacted_through}")
    print_line(f"  ballots    promised {report.promised}, issued {report.issued}")
    records = ", ".join(f"{count} {kind}" for kind, count in report.records.items()) or "none"
    print_line(f"  records    {records}, in {report.batches} batches")
    print_line(f"  on disk    {format_bytes(report.disk_bytes)} ({report.storage})")
    if report.in_use_by is not None:
        print_line(f"  in use     by process {report.in_use_by}")
    if report.segments:
        rows = [
            (
                f"  {segment.name}",
                format_bytes(segment.bytes),
                f"{segment.first_sequence}-{segment.last_sequence}",
            )
            for segment in report.segments
        ]
        print_table(("  segment", "size", "batches"), rows)
    for line in report.torn:
        print_line(f"  unfinished {line}")
    if report.damage is None:
        print_line("sound: no durable write is lost")
        return
    for first, last in report.damage.unknown:
        end = "on" if last == SLOT_UNBOUNDED else f"to {last}"
        print_line(f"  in doubt   slots {first} {end}")
    if report.damage.hides_promise:
        print_line("  in doubt   its promises: this node must never vote again")
    for line in report.damage.findings:
        print_line(f"  damage     {line}")
