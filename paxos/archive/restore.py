"""The replay of an archive into the first state of a new cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from paxos.archive.errors import HistoryDiffers, HistoryUnavailable
from paxos.archive.points import RestoreRequest
from paxos.archive.replay import Replay
from paxos.archive.sequel import Sequel
from paxos.archive.timeline import Timeline
from paxos.cluster import ClusterFile
from paxos.cluster.machines import MachineInvalid, load_machine
from paxos.core.ids import Slot
from paxos.core.serving.policy import ARCHIVE, Rule
from paxos.core.serving.roster import ROSTER_NAME
from paxos.core.state_machine import StateMachine
from paxos.operations.bootstrap import Ancestry, skip_numbers
from paxos.operations.protection import CarryOver

MachineMaker = Callable[[], StateMachine]


class RestoredState(NamedTuple):
    """The result of a replay, whose state machines have skipped the numbers of the old cluster.

    Attributes:
        replay: Holds the state.
        template: The settings of that time, with the state machines that the cluster then ran.
        ancestry: What the new cluster's origin is derived from.
        carry_over: The protection of later times.
    """

    replay: Replay
    template: ClusterFile
    ancestry: Ancestry
    carry_over: CarryOver


def replay_archive(
    timeline: Timeline,
    request: RestoreRequest,
    *,
    classes: Mapping[str, str],
    makers: Mapping[str, MachineMaker] | None = None,
    like: ClusterFile | None = None,
    progress: Callable[[int, int], None] = lambda _done, _total: None,
) -> RestoredState:
    """Replay an archive up to the requested point. Blocking.

    Args:
        timeline: The history of the chosen cluster.
        request: The point.
        classes: ``module:Class`` by name. These state machines are added if they did not exist.
        makers: The only state machines to use. None loads the classes in the settings.
        like: Replaces the archived settings.
        progress: Called with the number of slots replayed so far, and the total.

    Raises:
        HistoryUnavailable: The point cannot be restored.
        MachineInvalid: A state machine that the cluster then ran cannot be loaded.
    """
    source = timeline.source
    slot = timeline.resolve(request.until)
    template = like or replace(source.settings_at(slot), tls=source.tls)
    wanted = {**(like.machines if like else {}), **classes}
    locations = {**template.machines, **classes}
    missing = None
    if makers is None:
        makers, missing = _find_makers(locations, wanted)
    try:
        replay = Replay(timeline, lambda: {name: make() for name, make in makers.items()}, slot)
        start = replay.executor.applied_through
        for entry in replay.advance(slot):
            if entry.slot % 64 == 0 or entry.slot == slot:
                progress(entry.slot - start, slot - start)
    except HistoryDiffers as error:
        raise missing or error from None
    if request.until is None and source.archived:
        _require_current(source.archived.archive.root, replay)
    versions = replay.executor.versions
    if missing and ROSTER_NAME not in versions.active:
        raise missing  # only a roster shows that the cluster did not run it yet
    skip_numbers(versions.running)
    machines = {n: locations.get(n, "") for n in makers if n in versions.running or n in wanted}
    sequel = Sequel(source.cluster.lineage, slot)
    sequel.read_catalog(source.catalog)
    if source.archived:
        root, policy = source.archived.archive.root, replay.executor.policy
        if request.cluster:  # the catalog may then lack its successors
            sequel.read_archives([root])
        if Rule(ARCHIVE, root) in policy.overridden:
            sequel.read_archives([policy.archive])
    carry_over = sequel.carry_over(reverts_acl=request.reverts_acl)
    return RestoredState(
        replay,
        replace(template, machines=machines),
        ancestry_of(timeline, slot, request),
        carry_over,
    )


def ancestry_of(timeline: Timeline, slot: Slot, request: RestoreRequest) -> Ancestry:
    """Return what the archive knows about the origin of a cluster that starts at ``slot``."""
    source = timeline.source
    lineages = [each.lineage for each in source.line]
    return Ancestry(source.cluster, slot == timeline.last, lineages, request.key)


def _require_current(location: str, replay: Replay) -> None:
    """Refuse to take the end of an archive for the latest state if the cluster has left it."""
    policy = replay.executor.policy
    if Rule(ARCHIVE, location) in policy.overridden:
        change = f"was moved to {policy.archive}" if policy.archive else "was turned off"
        raise HistoryUnavailable(
            f"the archive {change}, so {location} lacks the writes after {replay.position}."
            f" {'Restore from the new location. ' if policy.archive else ''}To accept their loss,"
            " give that slot as the point to restore"
        )


def _find_makers(
    locations: Mapping[str, str], wanted: Mapping[str, str]
) -> tuple[dict[str, MachineMaker], MachineInvalid | None]:
    """Return the classes that load, and the first error. A deploy may have been half finished."""
    makers: dict[str, MachineMaker] = {}
    missing = None
    for name, location in locations.items():
        try:
            load_machine(name, location)
        except MachineInvalid as error:
            if name in wanted:
                raise
            missing = missing or error
        else:
            makers[name] = partial(load_machine, name, location)
    return makers, missing
