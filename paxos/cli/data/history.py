"""``paxos restore`` and ``paxos inspect`` on a history: their output and exit statuses."""

from __future__ import annotations

import base64
import dataclasses
import math
import os
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import date, time
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any

import click

from paxos.archive.catalog import ArchivedCluster, ChoiceAmbiguous
from paxos.archive.coverage import restorable_ranges
from paxos.archive.errors import (
    ArchiveUnreachable,
    HistoryCorrupt,
    HistoryDiffers,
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
from paxos.cli.data.backup import translate_corruption_errors
from paxos.cli.data.bootstrap_options import BootstrapResult, ClusterSpec
from paxos.cli.exits import CommandError, Exit
from paxos.cli.options import Target, read_cluster_file
from paxos.cli.output import print_json, print_line, warn
from paxos.cluster.machines import load_machine
from paxos.core.ids import Slot
from paxos.core.state_machine import StateMachine
from paxos.input.quantities import timestamp_text
from paxos.operations.bootstrap import require_empty_directory
from statemachines.typed.interface import call_with_stack

_EXIT_BY_ERROR: dict[type[HistoryUnavailable], Exit] = {
    HistoryCorrupt: Exit.CORRUPT,
    HistoryDiffers: Exit.DIVERGED,
    ArchiveUnreachable: Exit.UNREACHABLE,
}


@contextmanager
def _translate_errors(source: str) -> Iterator[None]:
    try:
        with translate_corruption_errors(Path(source)), translate_admin_errors():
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
        timeline = Timeline(open_archive(source, until, spec.urls))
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
            template,
            None,
            has_skipped_numbers=True,
            ancestry=ancestry,
            carry_over=carry_over,
        )
    return cluster, slot, timestamp_text(replay.time)


def print_history(
    source: str | Target,
    since: str | None,
    until: str | None,
    state: str | None,
    classes: Mapping[str, str],
    as_json: bool,
) -> None:
    """Print a state, the commands in a range, or else the ranges that can be restored."""
    if state is not None and since is not None:
        raise click.UsageError("a state has one time: give --until instead of --since")
    with _translate_errors(source if isinstance(source, str) else source.endpoints[0]):
        peers = os.environ.get("PAXOS_PEERS", "").replace(",", " ").split()
        is_listing = (state, since, until) == (None, None, None)
        try:
            timeline = Timeline(
                open_source(source, until, peers)
                if isinstance(source, str)
                else run_admin_operation(source, partial(download_source, file=source.file))
            )
        except ChoiceAmbiguous as error:
            if classes or not is_listing:
                raise
            _print_catalog(error, as_json)
            return
        if not is_listing:
            _warn_of_other_clusters(timeline)
        history = History(timeline, {n: partial(load_machine, n, classes[n]) for n in classes})
        if classes and is_listing:
            history.state(next(iter(classes)))  # replays every machine, as a restore would
        if state is not None:
            value = history.state(state, until)
            if isinstance(value, StateMachine):
                raise click.UsageError(f"{state} has no JSON form; use paxos.open_history")
            call_with_stack(lambda: print_json(_to_json(value)))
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

    for file, reason in sorted(find_corrupt(check, timeline.files).items()):
        timeline.skip(file, HistoryCorrupt(reason))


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
    name = None if isinstance(logged.command, bytes) else type(logged.command).__name__
    print_json({**_to_json(logged), "name": name})


def _to_json(value: Any) -> Any:
    """Return a value of a typed state machine as JSON data. The conversion is one way."""
    if isinstance(value, Enum):
        return value.name
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float) and math.isfinite(value):  # JSON has no NaN or infinity
        return value
    if isinstance(value, bytes):
        return {"$base64": base64.b64encode(value).decode()}
    if dataclasses.is_dataclass(value):
        return {f.name: _to_json(getattr(value, f.name)) for f in dataclasses.fields(value)}
    if hasattr(type(value), "model_fields"):  # a pydantic model
        return _to_json(dict(value))
    if isinstance(value, Mapping):
        pairs = [(_to_json(key), _to_json(item)) for key, item in value.items()]
        return dict(pairs) if all(isinstance(key, str) for key, _ in pairs) else pairs
    if isinstance(value, set | frozenset):
        return sorted(map(_to_json, value), key=repr)
    if isinstance(value, list | tuple | deque):
        return [_to_json(item) for item in value]
    return value.isoformat() if isinstance(value, date | time) else str(value)
