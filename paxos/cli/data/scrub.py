"""``paxos scrub``: a read-only corruption check of all of a node's data on disk.

This module only formats the result of ``paxos.storage.scrub``, which applies the same checks as
crash recovery.
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from paxos.cli.data.data_directory import DataDirectory
from paxos.cli.data.inspection import (
    MISSING_SNAPSHOT_HINT,
    find_missing_snapshot,
    node_replacement_hint,
    snapshot_name_fields,
)
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import CONFIG_ENV_VAR, config_option, json_option, read_cluster_file
from paxos.cli.output import format_bytes, print_json, print_line
from paxos.cli.progress import show_progress
from paxos.storage.base import SLOT_UNBOUNDED, Damage, DataDamaged, StorageError
from paxos.storage.scrub import ScrubReport
from paxos.storage.scrub import scrub as scrub_directory

REPAIR_HINT = (
    "Start the node, or restart it if it is running: it repairs itself from its peers, and "
    "resumes voting when that is safe. If the corruption recurs, replace the disk. An edge or a "
    "cluster of one has no peers: `paxos recover` saves what precedes the corruption."
)

EXAMPLES = [
    ("check a node from the cluster file, even while it runs", "paxos scrub --node 1"),
    ("check a data directory, and print JSON", "paxos scrub ./cluster/node-1 --json"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.argument("directory", metavar="[DATA_DIR]", required=False, type=DataDirectory())
@click.option(
    "--node",
    type=click.IntRange(min=1),
    metavar="N",
    help="Check this node of the cluster file instead of DATA_DIR.",
)
@config_option(required=False)
@json_option
def scrub(
    directory: Path | None, node: int | None, config_file: Path | None, as_json: bool
) -> None:
    """Check a node's log and snapshots for corruption.

    Reads every byte, to detect bit rot in data that is rarely read. Run it on the machine that has
    the data directory. It does not contact the node, which can keep running.

    If it finds corruption, the command lists the affected files, bytes and slots, and exits with
    status 5.
    """
    directory = _resolve_directory(directory, node, config_file)
    try:
        with show_progress("reading", as_json) as progress:
            report = scrub_directory(directory, progress=progress)
    except DataDamaged as error:
        raise CommandError(
            Exit.CORRUPT,
            str(error),
            "The node must be replaced. One with a peer list does that when you restart it. For any"
            " other, see `paxos member replace --help`.",
        ) from error
    except (StorageError, OSError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    hint = _repair_hint(report)
    if report.is_intact and (missing := find_missing_snapshot(directory, report.compacted_through)):
        report, hint = replace(report, damage=missing), MISSING_SNAPSHOT_HINT
    if as_json:
        print_json(report_fields(directory, report))
    else:
        _print_text(directory, report)
    if not report.is_intact:
        raise CommandError(
            Exit.CORRUPT,
            f"{directory}: corrupt in {_format_finding_count(report)}",
            hint,
        )


def _resolve_directory(directory: Path | None, node: int | None, config_file: Path | None) -> Path:
    if (directory is None) == (node is None):
        raise click.UsageError("give either DATA_DIR or --node N")
    if directory is not None:
        return directory
    assert node is not None
    config_path = config_file or os.environ.get(CONFIG_ENV_VAR)
    if not config_path:
        raise click.UsageError(
            f"--node N needs a cluster.toml: give --config, or set {CONFIG_ENV_VAR}"
        )
    return read_cluster_file(Path(config_path)).data_directory(node)


def _format_finding_count(report: ScrubReport) -> str:
    count = len(report.findings)
    return "1 place" if count == 1 else f"{count} places"


def _repair_hint(report: ScrubReport) -> str:
    if report.damage is not None and report.damage.hides_promise:
        return node_replacement_hint(report.identity.node)
    return REPAIR_HINT


def report_fields(directory: Path, report: ScrubReport) -> dict[str, Any]:
    """Return the result as the stable ``--json`` fields."""
    damage: Damage | None = report.damage
    unknown = () if damage is None else damage.unknown
    return {
        "data_dir": str(directory),
        "node": report.identity.node,
        "sound": report.is_intact,
        "files": report.files,
        "bytes": report.bytes_read,
        "in_use_by": report.in_use_by,
        "storage": report.storage,
        "batches": report.batches,
        "snapshots": [snapshot_name_fields(name) for name in report.snapshots],
        "spoilt_snapshots": [snapshot_name_fields(name) for name in report.corrupt],
        "compacted_through": report.compacted_through,
        "unknown": [[a, None if b == SLOT_UNBOUNDED else b] for a, b in unknown],
        "hides_promise": damage is not None and damage.hides_promise,
        "findings": list(report.findings),
    }


def _print_text(directory: Path, report: ScrubReport) -> None:
    print_line(f"{directory}: read {format_bytes(report.bytes_read)} in {report.files} files")
    for line in report.findings:
        print_line(f"  damage     {line}")
    if report.damage is not None:
        for first, last in report.damage.unknown:
            end = "on" if last == SLOT_UNBOUNDED else f"to {last}"
            print_line(f"  in doubt   slots {first} {end}")
    saved = max((name.through for name in report.snapshots), default=0)
    if report.is_intact and report.compacted_through > saved:
        print_line(
            f"  no snapshot of slots 1 to {report.compacted_through}, which have been "
            "compacted: this is normal for a witness; any other node fetches one from its "
            "peers at startup"
        )
    if report.is_intact:
        print_line("sound: no corruption found")
