"""``paxos restore`` and ``paxos inspect`` on a history: their output and exit statuses."""

from __future__ import annotations

import os
import shlex
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from paxos.archive.catalog import ArchivedCluster, ChoiceAmbiguous
from paxos.archive.coverage import restorable_ranges
from paxos.archive.errors import (
    ArchiveUnreachable,
    HistoryCorrupt,
    HistoryDiffers,
    HistoryTooNew,
    HistoryUnavailable,
)
from paxos.archive.format import FileInfo
from paxos.archive.history import History, LoggedCommand
from paxos.archive.live import download_source
from paxos.archive.points import RestoreRequest
from paxos.archive.restore import replay_archive
from paxos.archive.sources import open_archive, open_source, split_location
from paxos.archive.timeline import Timeline
from paxos.archive.verification import find_corrupt
from paxos.cli.admin_common import run_admin_operation, translate_admin_errors
from paxos.cli.data.backup_errors import translate_corruption_errors
from paxos.cli.data.bootstrap_options import BootstrapResult, ClusterSpec
from paxos.cli.data.export import export_fields, require_new_file
from paxos.cli.data.history_json import command_to_json
from paxos.cli.data.state_fields import read_fields
from paxos.cli.data.state_view import Selection, print_changes, print_state
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target, read_cluster_file
from paxos.cli.output import format_bytes, print_json, print_line, print_table, warn
from paxos.cli.progress import show_progress
from paxos.cluster.machines import load_machine
from paxos.core.ids import Slot
from paxos.development.directory import STAMP_FILE, STATE_FILE
from paxos.development.restore import create_directory, require_no_state
from paxos.input.quantities import timestamp_text
from paxos.operations.bootstrap import require_empty_directory
from paxos.security.options import read_options
from paxos.security.settings import secret_fingerprints
from statemachines.typed.interface import call_with_stack

DEVELOPMENT_BYTES_MAX = 16 * 1024 * 1024
"""Above this size, saving the whole state makes each write noticeably slow."""

_CLUSTER_VARIABLES = [
    f"PAXOS_{name}"
    for name in ("PEERS", "URL", "LISTEN", "CONFIG", "CLUSTER", "ARCHIVE", "RESTORE")
]

_EXIT_BY_ERROR: dict[type[HistoryUnavailable], Exit] = {
    HistoryCorrupt: Exit.CORRUPT,
    HistoryTooNew: Exit.CORRUPT,
    HistoryDiffers: Exit.DIVERGED,
    ArchiveUnreachable: Exit.UNREACHABLE,
}


@contextmanager
def _translate_errors(source: str | Target) -> Iterator[None]:
    name = source if isinstance(source, str) else source.endpoints[0]
    try:
        with translate_corruption_errors(Path(name)), translate_admin_errors():
            yield
    except HistoryUnavailable as error:
        raise CommandError(
            _EXIT_BY_ERROR.get(type(error), Exit.USAGE), *str(error).split("\n")
        ) from error


def _warn_of_skipped_files(timeline: Timeline) -> None:
    for line in timeline.skipped:
        warn(f"other files were used instead of {line}")


def _warn_of_other_clusters(timeline: Timeline) -> None:
    if others := timeline.source.others:
        warn(f"using {timeline.source.archived}")
        for other in others:
            warn(f"not using {other}")


def restore_archive(
    spec: ClusterSpec,
    source: str,
    until: str | None,
    like: Path | None,
    progress: Callable[[int, int], None],
    *,
    reverts_acl: bool,
) -> tuple[BootstrapResult, Slot, str]:
    """Create a cluster from an archive. Return it, and the slot and time of its state."""
    with _translate_errors(source):
        require_empty_directory(spec.directory)  # before a replay that may take minutes
        secrets = secret_fingerprints(read_options({}))
        timeline = Timeline(open_archive(source, until, spec.urls, secrets))
        _warn_of_other_clusters(timeline)
        replay, template, ancestry, carry_over = replay_archive(
            timeline,
            RestoreRequest(split_location(source)[1], until, reverts_acl),
            classes=spec.machines,
            like=read_cluster_file(like) if like else None,
            progress=progress,
        )
        _warn_of_skipped_files(timeline)
        slot = replay.executor.applied_through
        if replay.verified_through < slot:
            warn(f"the archive has no results to check after slot {replay.verified_through}")
        cluster = spec.create(
            replay.snapshot(),
            spec.with_protection(template, timeline.source.tls),
            None,
            has_skipped_numbers=True,
            ancestry=ancestry,
            carry_over=carry_over,
        )
    return cluster, slot, timestamp_text(replay.time)


def restore_for_development(
    spec: ClusterSpec, source: str, until: str | None, *, keeps_tasks: bool, as_json: bool
) -> None:
    """Create a development directory. The source is only read, and no node is contacted."""
    with _translate_errors(source):
        require_no_state(spec.directory)  # before a replay that may take minutes
        timeline = _open_timeline(source, until)
        _warn_of_other_clusters(timeline)
        slot = timeline.resolve(until)
        if Path(source).is_file():  # without the user's code, which may be edited already
            snapshot = timeline.source.open_snapshot(timeline.files[0])
        else:
            snapshot = (
                _history(timeline, spec.machines)._replay_through(slot, None, slot).snapshot()
            )
        _warn_of_skipped_files(timeline)
        notes = create_directory(snapshot, spec.directory, keeps_tasks=keeps_tasks)
        size = (spec.directory / STATE_FILE).stat().st_size
    if size > DEVELOPMENT_BYTES_MAX:
        warn(f"writes will be slow: in development mode, each saves all {format_bytes(size)}")
    data, origin = str(spec.directory), timeline.source.cluster.cluster
    if as_json:
        print_json({"data": data, "cluster_id": notes.cluster, "origin": origin, "through": slot})
        return
    print_line(f"{data}: a development copy of cluster {origin} at slot {slot}")
    print_line(
        "its pending tasks and schedules WILL RUN in your workers"
        if keeps_tasks
        else "its tasks and schedules will not run, but its timers can enqueue new tasks"
    )
    print_line(f"start your program with PAXOS_DEV=1 PAXOS_DATA={shlex.quote(data)}")
    if names := [name for name in _CLUSTER_VARIABLES if os.environ.get(name)]:
        warn(f"this shell may still point to production. First run `unset {' '.join(names)}`")


def _open_timeline(
    source: str | Target, until: str | None, progress: Callable[[int, int], None] | None = None
) -> Timeline:
    if isinstance(source, Target):
        download = partial(download_source, file=source.file, progress=progress)
        return Timeline(run_admin_operation(source, download))
    if (Path(source) / STAMP_FILE).is_file() and (Path(source) / STATE_FILE).is_file():
        raise HistoryUnavailable(
            f"{source} is a development directory, which has no log\nTo see its state, start its"
            " node, and run `PAXOS_DEV=1 paxos inspect --state NAME` without a source."
        )
    peers = os.environ.get("PAXOS_PEERS", "").replace(",", " ").split()
    return Timeline(open_source(source, until, peers))


def _history(timeline: Timeline, classes: Mapping[str, str]) -> History:
    return History(timeline, {name: partial(load_machine, name, classes[name]) for name in classes})


def export_state(
    source: str | Target,
    until: str | None,
    name: str,
    classes: Mapping[str, str],
    path: Path,
    as_json: bool,
) -> None:
    """Write a state to a new SQLite file."""
    with _translate_errors(source):
        require_new_file(path)  # before a download that may take minutes
        with show_progress("downloading", as_json) as progress:
            timeline = _open_timeline(source, until, progress)
        _warn_of_other_clusters(timeline)
        if sys.stderr.isatty() and not as_json:
            print_line("loading the state", err=True)
        slot = timeline.resolve(until)
        machine = _history(timeline, classes)._load(name, slot)
        _warn_of_skipped_files(timeline)
        origin: dict[str, Any] = {"machine": name, "through": slot}
        with show_progress("exporting", as_json) as progress:
            sizes = read_fields(machine, partial(export_fields, path, origin, progress))
    if as_json:
        print_json({"file": str(path), **origin, "tables": sizes})
    else:
        print_line(f"{path}: exported {name} at slot {slot}")
        print_table(("table", "rows"), [(table, f"{size:,}") for table, size in sizes.items()])


def print_history(
    source: str | Target,
    since: str | None,
    until: str | None,
    state: Selection | None,
    classes: Mapping[str, str],
    as_json: bool,
) -> None:
    """Print a state or its changes, the commands in a range, or the ranges that can be restored."""
    with _translate_errors(source):
        is_listing = (state, since, until) == (None, None, None)
        try:
            timeline = _open_timeline(source, until)
        except ChoiceAmbiguous as error:
            if classes or not is_listing:
                raise
            _print_catalog(error, as_json)
            return
        if not is_listing:
            _warn_of_other_clusters(timeline)
        history = _history(timeline, classes)
        if classes and is_listing:
            history.state(next(iter(classes)))  # replays every machine, as a restore would
        if state is not None and since is not None:
            print_changes(history, state, since, until, as_json)
        elif state is not None:
            print_state(history._load(state.machine, until), state, as_json)
        elif since is not None or until is not None:
            for command in history.commands(since, until):
                if as_json:
                    call_with_stack(_print_command, command)
                else:
                    print_line(call_with_stack(str, command))
        else:
            _skip_corrupt_files(timeline)
            _print_ranges(timeline, as_json)
            if all(each.last < timeline.last for each in history.ranges):
                cause = timeline.unreachable(timeline.last, "its latest state cannot be restored")
                raise HistoryCorrupt(str(cause))
        _warn_of_skipped_files(timeline)


def _skip_corrupt_files(timeline: Timeline) -> None:
    """Read back what a restore of the latest state needs."""

    def check(file: FileInfo) -> None:
        if file.is_snapshot:
            deque(timeline.source.open_snapshot(file).parts(), maxlen=0)
        else:
            timeline.source.read_log(file)

    for file, error in sorted(find_corrupt(check, timeline.files).items()):
        timeline.skip(file, error)


def _print_ranges(timeline: Timeline, as_json: bool) -> None:
    source = timeline.source
    if as_json:
        fields = {"cluster_id": source.cluster.cluster, "ranges": _range_fields(timeline.files)}
        print_json(fields | {"clusters": list(map(_cluster_fields, source.catalog))})
        return
    print_line(f"{source.location} can restore:")
    for line in list(map(str, restorable_ranges(timeline.files))) or ["nothing"]:
        print_line(f"  {line}")
    if source.others or (source.catalog and source.cluster.origin):
        print_line("clusters, oldest first:")
        for each in source.catalog:
            print_line(f"  {each}")


def _print_catalog(error: ChoiceAmbiguous, as_json: bool) -> None:
    if as_json:
        clusters = list(map(_cluster_fields, error.clusters))
        print_json({"cluster_id": None, "ranges": [], "clusters": clusters})
        return
    heading, *lines = str(error).split("\n")
    print_line(heading)
    for line in lines:
        print_line(f"  {line}")


def _range_fields(files: Sequence[FileInfo]) -> list[dict[str, Any]]:
    return [
        each._asdict() | {"since": timestamp_text(each.since), "until": timestamp_text(each.until)}
        for each in restorable_ranges(files)
    ]


def _cluster_fields(cluster: ArchivedCluster) -> dict[str, Any]:
    origin = cluster.lineage.origin
    return {
        "cluster_id": cluster.lineage.cluster,
        "urls": cluster.urls,
        "origin": origin
        and {
            "cluster_id": origin.cluster,
            "slot": origin.slot,
            "is_successor": origin.is_successor,
        },
        "ranges": _range_fields(cluster.files),
    }


def _print_command(logged: LoggedCommand) -> None:
    print_json(command_to_json(logged))
