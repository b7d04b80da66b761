"""``paxos recover``: disaster recovery from surviving data directories after quorum loss.

The command prints what may be lost, and requires the old cluster's ID as confirmation before it
writes anything. The analysis is in ``paxos.operations.disaster_recovery``.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from paxos.cli.admin_common import translate_admin_errors
from paxos.cli.data.bootstrap_options import ClusterSpec, new_cluster_options, print_new_cluster
from paxos.cli.data.newer_archive import find_newer, read_sequel
from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import CONFIG_ENV_VAR, config_option, json_option, read_cluster_file
from paxos.cli.output import print_json, print_line, warn
from paxos.cli.progress import show_progress
from paxos.cli.standard_streams import stdout_ok
from paxos.cluster import FILE_NAME, ClusterFile
from paxos.cluster.machines import load_machines
from paxos.cluster.secret_use import SECRET_RECORD_FILE
from paxos.codec.newer_format import NewerFormat
from paxos.codec.snapshot import SnapshotInvalid
from paxos.edge.data_directory import copy_site_files, is_edge
from paxos.net.status import format_nodes
from paxos.net.urls import address
from paxos.operations.bootstrap import Ancestry
from paxos.operations.disaster_recovery import (
    RecoveredState,
    build_snapshot,
    merge_sources,
    read_sources,
)
from paxos.security.settings import TlsSettings
from paxos.storage.base import DataDamaged, StorageError
from paxos.storage.directory import IDENTITY_FILE_NAME, OLD_LOG_SUFFIX
from paxos.storage.read_only import read_directory
from paxos.storage.snapshots import SnapshotCorrupt

EXAMPLES = [
    (
        "recover from the only survivor of a peer list; then start its peers on new directories",
        "paxos recover ./data --from ./survivor --url tcp://127.0.0.1:7001"
        " --machine shop=shop:make_machine",
    ),
    (
        "recover from node 1 after nodes 2 and 3 are permanently lost",
        "paxos recover ./recovered --from ./cluster/node-1 --replicas 3 --base-port 7004",
    ),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@new_cluster_options
@click.option(
    "--from",
    "directories",
    multiple=True,
    required=True,
    type=click.Path(path_type=Path),
    metavar="DATA_DIR",
    help="A surviving data directory: a node's --data, or its node-N. Repeat for all of them: each "
    "may contain writes that the others lack.",
)
@config_option(required=False)
@click.option(
    "--yes-lose-data",
    "confirmed",
    metavar="CLUSTER_ID",
    help="Skip the prompt. Passing the old cluster's ID confirms that you accept the data loss.",
)
@click.option(
    "--discard-archived",
    is_flag=True,
    help="Replace the old cluster even though its archive has later writes, and lose them.",
)
@json_option
def recover(
    spec: ClusterSpec,
    *,
    directories: tuple[Path, ...],
    config_file: Path | None,
    confirmed: str | None,
    discard_archived: bool,
    as_json: bool,
) -> None:
    """Bootstrap a new cluster after permanent loss of quorum.

    Creates the cluster in DIR from the surviving data directories. --config is the old cluster's
    cluster.toml, unless a --from directory has one. If a quorum still exists, use `paxos member
    replace` instead. Embedded nodes need --machine for each of your state machines. For the whole
    procedure, see docs/operate/recovery.md.

    Acknowledged writes may be lost. The command first prints what the directories contain and what
    may be missing, then asks for the old cluster's ID as confirmation. It does not modify the old
    directories. The new cluster has a new ID, so an old node that comes back cannot join it.

    If the cluster's archive has writes that the directories lack, use `paxos restore` instead. This
    command reports that, and refuses to replace the old cluster without --discard-archived.

    To make a separate cluster, such as for staging, give a copy of one node's directory.
    """
    file = spec.with_machines(read_cluster_file(config_file or _find_cluster_file(directories)))
    with translate_admin_errors(), _translate_corruption_errors():
        load_machines(file.machines)  # fail before the prompt
        logs = [log for directory in directories for log in _find_logs(directory)]
        recovered = merge_sources(file, read_sources(file, logs))
    sequel = read_sequel(file, recovered)
    newer = find_newer(file, recovered, sequel)
    if as_json:
        may_lose = recovered.may_lose_writes or bool(newer)
        archives = {"newer_archives": newer, "archive_errors": sequel.problems}
        print_json(recovered_state_fields(file, recovered) | {"may_lose": may_lose} | archives)
    else:
        print_recovered_state(file, recovered)
        print_line(f"  {_data_loss_summary(recovered, is_archive_newer=bool(newer))}")
        for location, end in newer.items():
            print_line(f"  NEWER     the archive {location} has later writes, up to {end}")
        for problem in sequel.problems:
            print_line(f"  UNCHECKED there may be later writes: {problem}")
    if recovered.has_quorum:
        raise _quorum_survives(recovered)
    if newer and not discard_archived and _replaces_cluster(spec, file, recovered):
        raise CommandError(
            Exit.REFUSED,
            "refused: the archive has writes that these directories lack; nothing was done",
            "To keep them, start all nodes on empty directories with PAXOS_RESTORE=latest, or run"
            f" `paxos restore {shlex.quote([*newer][-1])} DIR --url URL`. To lose them, add"
            " --discard-archived.",
        )
    with translate_admin_errors():
        recorded = (_recorded_tls(log, file) for log in logs)
        template = spec.with_protection(file, *recorded, *sequel.tls)
    _confirm(file, confirmed)
    with (
        translate_admin_errors(),
        _translate_corruption_errors(),
        show_progress("recovering", as_json) as progress,
    ):
        state = build_snapshot(file, recovered)
        new_cluster = spec.create(
            state, template, progress, ancestry=Ancestry(file), carry_over=sequel.carry_over()
        )
    if is_edge(file):
        try:
            copy_site_files(file.path.parent, spec.directory)
        except OSError as error:
            warn(f"{error}: start the edge with its --site, and with a current --upstream")
    print_new_cluster(new_cluster, recovered.through, as_json)


def _recorded_tls(log: Path, file: ClusterFile) -> TlsSettings | None:
    """Return the TLS settings with which a survivor last ran. ``--config`` may be older."""
    if (log / SECRET_RECORD_FILE).exists():
        return TlsSettings(secret=True)
    beside = log.absolute().parent / FILE_NAME
    own = read_cluster_file(beside) if beside.exists() else file
    return own.tls if own.cluster == file.cluster else None


def _quorum_survives(recovered: RecoveredState) -> CommandError:
    """Return the refusal. A node with an old copy sends its operator here, so do not send back."""
    if is_edge(recovered.file):
        return CommandError(
            Exit.REFUSED,
            "refused: this edge's log is intact, so it can continue without data loss",
            "Start `paxos edge` on this directory.",
        )
    if recovered.decisive_copies and len(recovered.sources) > 1:
        return CommandError(
            Exit.REFUSED,
            "refused: a quorum of the cluster survives, but only if these file copies are current",
            "If no node has run since it was copied, start these nodes; one that waits says what to"
            " do. A backup must never vote: to recover from backups, or to make a separate cluster,"
            " give only the directory with the latest slots as --from.",
        )
    return CommandError(
        Exit.REFUSED,
        "refused: a quorum of the cluster survives, so it can continue without data loss",
        "Start these nodes; one that waits, such as at a new URL, says what to do. Then start the"
        " lost ones with their peer list, or run `paxos member replace`. To make a separate cluster"
        " from copies, give only one --from.",
    )


def _replaces_cluster(spec: ClusterSpec, file: ClusterFile, recovered: RecoveredState) -> bool:
    """Whether the new cluster gets an old URL. A staging copy is expected to be behind."""
    members = recovered.active_configurations[-1].members
    old_addresses = {address(each.url) for each in members if each.url}
    return not old_addresses.isdisjoint(map(address, spec.bootstrap_plan(file).urls))


def _find_cluster_file(directories: Sequence[Path]) -> Path:
    if config_path := os.environ.get(CONFIG_ENV_VAR):
        return Path(config_path)
    for directory in directories:
        if (directory / FILE_NAME).exists():
            return directory / FILE_NAME
    raise click.UsageError(
        f"no --from directory has a {FILE_NAME}: give --config FILE, or set PAXOS_CONFIG to the"
        f" {FILE_NAME}"
    )


def _find_logs(directory: Path) -> list[Path]:
    """Return the logs in a directory that has a cluster file, or else the directory itself."""
    if not (directory / FILE_NAME).exists():
        return [directory]
    file = read_cluster_file(directory / FILE_NAME)
    current = [file.data_directory(entry.id) for entry in file.entries]
    logs = [log for log in current if (log / IDENTITY_FILE_NAME).exists()]
    # A log that was set aside may hold the only copy of a write.
    for log in sorted(directory.glob(f"node-*{OLD_LOG_SUFFIX}")):
        try:
            read_directory(log, keep=False)
        except StorageError as error:
            warn(f"skipping {log}, which cannot be read: {error}")
        else:
            logs.append(log)
    return logs or [directory]


def _confirm(file: ClusterFile, confirmation: str | None) -> None:
    if confirmation is None:
        # Prompt only if the user could see the data loss report.
        if not (sys.stdin.isatty() and stdout_ok()):
            raise CommandError(
                Exit.REFUSED,
                "refused: cannot confirm the possible data loss without a terminal; nothing "
                "was done",
                f"Read the report above, then pass --yes-lose-data {file.cluster}",
            )
        confirmation = click.prompt("Type the old cluster's id to continue", err=True)
    if confirmation != file.cluster:
        raise CommandError(
            Exit.REFUSED,
            f"refused: {confirmation!r} is not the id of the old cluster; nothing was done",
            f"It is {file.cluster}.",
        )


def print_recovered_state(file: ClusterFile, recovered: RecoveredState) -> None:
    """Print what the surviving directories contain."""
    print_line(f"cluster {file.cluster}: surviving data")
    for source in recovered.sources:
        slots = f"slots up to {max(source.entries)}" if source.entries else "no slots above that"
        base = "no snapshot" if source.snapshot is None else f"snapshot {source.snapshot.through}"
        print_line(f"  node {source.identity.node}    {source.directory}: {base}, {slots}")
        if source.is_rolled_back:
            print_line("            rolled back: its log once reached further")
        if source.damage is not None:
            for line in source.damage.findings:
                print_line(f"            damage: {line}")
    if recovered.missing_nodes:
        print_line(f"  missing   {format_nodes(recovered.missing_nodes)}")
    print_line(
        f"  recovered slots 1 to {recovered.through}; known decided: 1 to"
        f" {recovered.decided_through}"
    )
    if recovered.undecided_slots:
        print_line(
            f"            only accepted: slot {_format_ranges(recovered.undecided_slots)}:"
            " perhaps never"
            " acknowledged, and kept"
        )
    if recovered.dropped_slots:
        print_line(
            f"  LOST      slots {_format_ranges(recovered.dropped_slots)} are present but"
            " will be dropped, "
            f"because the earlier slot {recovered.through + 1} is missing"
        )


def _data_loss_summary(recovered: RecoveredState, *, is_archive_newer: bool) -> str:
    if recovered.decisive_copies and not is_archive_newer:
        return (
            f"MAY LOSE  only what {format_nodes(recovered.decisive_copies)} acknowledged after"
            " these file copies were made: nothing, if no node has run since"
        )
    if not recovered.may_lose_writes and not is_archive_newer:
        return (
            "SAFE      no acknowledged write is lost: the survivors intersect every phase-2 quorum"
        )
    cause = (
        f"{format_nodes(recovered.missing_nodes)} decided without the nodes above"
        if recovered.missing_nodes
        else "these directories no longer contain"
    )
    return (
        f"MAY LOSE  anything that {cause}: any number of acknowledged writes after slot"
        f" {recovered.decided_through}"
    )


def recovered_state_fields(file: ClusterFile, recovered: RecoveredState) -> dict[str, Any]:
    """Return the recovered state as the stable ``--json`` fields."""
    return {
        "event": "remains",
        "cluster_id": file.cluster,
        "survivors": [
            {
                "node": source.identity.node,
                "data_dir": str(source.directory),
                "snapshot_through": 0 if source.snapshot is None else source.snapshot.through,
                "sound": source.is_complete,
            }
            for source in recovered.sources
        ],
        "missing": list(recovered.missing_nodes),
        "through": recovered.through,
        "decided_through": recovered.decided_through,
        "accepted_only": list(recovered.undecided_slots),
        "dropped": list(recovered.dropped_slots),
        "has_quorum": recovered.has_quorum,
    }


def _format_ranges(slots: Sequence[int]) -> str:
    """Format slots as ranges, such as ``3-7, 9``."""
    ranges: list[list[int]] = []
    for slot in slots:
        if ranges and slot == ranges[-1][1] + 1:
            ranges[-1][1] = slot
        else:
            ranges.append([slot, slot])
    return ", ".join(str(a) if a == b else f"{a}-{b}" for a, b in ranges)


@contextmanager
def _translate_corruption_errors() -> Iterator[None]:
    try:
        yield
    except (DataDamaged, SnapshotInvalid, SnapshotCorrupt) as error:
        hints = [] if isinstance(error, NewerFormat) else ["Retry without that directory."]
        raise CommandError(Exit.CORRUPT, str(error), *hints) from error
