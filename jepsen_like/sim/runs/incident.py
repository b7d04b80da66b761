"""Reproduction of a real cluster's elections in the simulator, from its event logs.

Crashes, pauses and partitions are inferred from the logs and injected into a simulated cluster in
the same order and with the same durations. Election results are random, so seeds are tried until
the sequence of leaders matches. The run is then shrunk to the faults needed for that sequence.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

from jepsen_like.sim.faults.recorded import (
    RECORDED_CRASH_KIND,
    RECORDED_PARTITION_KIND,
    RECORDED_PAUSE_KIND,
)
from jepsen_like.sim.runs.plan import Plan
from jepsen_like.sim.runs.replay import Case
from jepsen_like.sim.runs.schedule import FaultInterval, Schedule
from jepsen_like.sim.runs.shrink import minimize
from jepsen_like.sim.simulation import Simulation
from jepsen_like.sim.world import World
from paxos.core.config import FEATURE
from paxos.core.limits import Limits, Timing
from paxos.core.replica import Replica

Event = Mapping[str, Any]
"""An event log entry: ``at`` (Unix time in seconds), ``event`` and event-specific fields."""

IDLE_GAP_FACTOR = 6.0
"""Maximum idle time, in election timeouts, between one fault's start or end and the next."""

SEEDS_MAX = 2000
"""Maximum number of seeds to try. Most are rejected at their first election."""


class InsufficientEvents(ValueError):
    """The event logs are insufficient. The message states what is missing."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault inferred from the logs. ``start`` and ``end`` are Unix times in seconds."""

    kind: str
    nodes: tuple[int, ...]
    start: float
    end: float

    def __str__(self) -> str:
        node_names = " and ".join(map(str, self.nodes))
        what = {
            RECORDED_CRASH_KIND: "was down",
            RECORDED_PAUSE_KIND: "was paused",
            RECORDED_PARTITION_KIND: "were partitioned",
        }[self.kind]
        return f"node {node_names} {what} for {self.end - self.start:.1f} s"


@dataclass(frozen=True, slots=True)
class Incident:
    """An incident reconstructed from event logs.

    Attributes:
        voters: The voters' node IDs.
        timing: The cluster's timing settings.
        faults: The faults, by start time.
        leaders: The sequence of leaders.
        unexplained_changes: The times at which the leader changed with no fault nearby.
    """

    voters: tuple[int, ...]
    timing: Timing
    faults: tuple[Fault, ...]
    leaders: tuple[int, ...]
    unexplained_changes: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True)
class Reproduction:
    """A simulated run that reproduces the elections.

    ``runs`` is the number of simulations run, and ``fault_count`` the number of faults left after
    shrinking.
    """

    case: Case
    runs: int
    fault_count: int


# --- log analysis ---


def reconstruct(files: Iterable[Sequence[Event]], lookback_s: float) -> Incident:
    """Reconstruct the last ``lookback_s`` seconds from event logs.

    Args:
        files: The events of each node, oldest first.
        lookback_s: How far to look back from the latest event in any log.

    Raises:
        InsufficientEvents: Required events are missing.
    """
    nodes: dict[int, list[Event]] = {}
    for events in files:
        starts = [event for event in events if event["event"] == "began"]
        if not starts:
            raise InsufficientEvents("cannot identify the node of an event log: no 'began' event")
        nodes[starts[-1]["node"]] = list(events)
    if not nodes:
        raise InsufficientEvents("there are no events")
    last = max(events[-1]["at"] for events in nodes.values())
    since = last - lookback_s
    startup_event = max(
        (e for node_events in nodes.values() for e in node_events if e["event"] == "began"),
        key=_event_time,
    )
    missing = set(startup_event["voters"]) - nodes.keys()
    if len(missing) >= len(startup_event["voters"]) / 2:
        names = ", ".join(map(str, sorted(missing)))
        raise InsufficientEvents(f"the events of most nodes are missing: {names}")
    timing = Timing(**startup_event["timing"])
    outages = [*_infer_outages(nodes, last), *_infer_pauses(nodes)]
    partitions = [
        cut
        for cut in (
            *_infer_partitions(nodes, last, timing.election_timeout_s),
            *_infer_leader_partitions(nodes, last, timing.election_timeout_s),
        )
        if not any(
            _outage_explains_partition(other, cut, timing.election_timeout_s) for other in outages
        )
    ]
    voters = set(startup_event["voters"])
    min_duration_s = timing.heartbeat_interval_s  # shorter outages go undetected
    found = [
        fault
        for fault in (*outages, *_merge_partitions(partitions))
        if fault.end > since
        and fault.end - fault.start >= min_duration_s
        and voters.issuperset(fault.nodes)
    ]
    faults = sorted(found, key=lambda fault: fault.start)
    elections = _find_elections(nodes, since)
    if not elections:
        raise InsufficientEvents("the event logs record no leader in that period")
    # Clocks differ, so a fault explains a change if any node logged the change near that fault.
    margin_s = IDLE_GAP_FACTOR * timing.election_timeout_s
    unexplained = tuple(
        min(times)
        for _, times in elections[1:]
        if not any(f.start - margin_s <= at <= f.end + margin_s for f in faults for at in times)
    )
    leaders = tuple(leader for leader, _ in elections)
    return Incident(tuple(sorted(voters)), timing, tuple(faults), leaders, unexplained)


def _event_time(event: Event) -> float:
    return float(event["at"])


def _parse_ballot(event: Event) -> tuple[int, int]:
    number, _, node = event["ballot"].partition(".")
    return int(number), int(node)


def _find_elections(
    nodes: Mapping[int, Sequence[Event]], since: float
) -> list[tuple[int, list[float]]]:
    """Return each leader from time ``since`` on, in ballot order, and when the nodes logged it."""
    times: dict[tuple[int, int], list[float]] = {}
    for event in (each for events in nodes.values() for each in events):
        if event["event"] == "leader changed" and event["leader"]:
            times.setdefault(_parse_ballot(event), []).append(_event_time(event))
    ballots = sorted(times)
    first = max((n for n, each in enumerate(ballots) if min(times[each]) <= since), default=0)
    return [(ballot[1], times[ballot]) for ballot in ballots[first:]]


def _infer_pauses(nodes: Mapping[int, Sequence[Event]]) -> Iterator[Fault]:
    for node, events in nodes.items():
        for event in events:
            if event["event"] == "stood still":
                yield Fault(RECORDED_PAUSE_KIND, (node,), event["at"] - event["for_s"], event["at"])


def _infer_outages(nodes: Mapping[int, Sequence[Event]], last: float) -> Iterator[Fault]:
    """Yield the periods during which a node was down.

    A period starts when a peer first logs a disconnect, or else at the node's last event. It ends
    when the node restarts, or at the end of the logs.
    """
    for node, events in nodes.items():
        disconnects = [
            event["at"]
            for other, peer_events in nodes.items()
            for event in peer_events
            if other != node and event["event"] == "peer disconnected" and event["peer"] == node
        ]
        for before, event in pairwise(events):
            if event["event"] == "began":  # a restart: the process exited after the previous event
                since = [at for at in disconnects if before["at"] <= at <= event["at"]]
                yield Fault(
                    RECORDED_CRASH_KIND, (node,), min(since, default=before["at"]), event["at"]
                )
        final_disconnects = [at for at in disconnects if at > events[-1]["at"]]
        reconnects = [
            event["at"]
            for peer_events in nodes.values()
            for event in peer_events
            if event["event"] == "peer connected" and event["peer"] == node
        ]
        if final_disconnects and max(final_disconnects) > max(reconnects, default=0.0):
            yield Fault(RECORDED_CRASH_KIND, (node,), min(final_disconnects), last)


def _infer_partitions(
    nodes: Mapping[int, Sequence[Event]], last: float, timeout_s: float
) -> Iterator[Fault]:
    """Yield disconnections, backdated by the timeout that it takes to detect them."""
    for node, events in nodes.items():
        disconnected_at: dict[int, float] = {}
        for event in events:
            if event["event"] == "peer disconnected":
                disconnected_at.setdefault(event["peer"], event["at"])
            elif event["event"] == "peer connected" and event["peer"] in disconnected_at:
                start = disconnected_at.pop(event["peer"]) - timeout_s
                yield Fault(
                    RECORDED_PARTITION_KIND,
                    tuple(sorted((node, event["peer"]))),
                    start,
                    event["at"],
                )
        for peer, start in disconnected_at.items():
            yield Fault(
                RECORDED_PARTITION_KIND, tuple(sorted((node, peer))), start - timeout_s, last
            )


def _infer_leader_partitions(
    nodes: Mapping[int, Sequence[Event]], last: float, timeout_s: float
) -> Iterator[Fault]:
    """Yield partitions inferred from followers that lost contact with their leader.

    A partition ends when the old leader learns of a new leader. A follower may also switch directly
    to the next leader. Such a switch implies a partition only if the old leader learns of the
    change more than an election timeout later. Otherwise the switch was a leadership transfer.
    """
    for node, events in nodes.items():
        leader = 0
        for event in events:
            if event["event"] != "leader changed":
                continue
            if leader in nodes and leader not in (node, event["leader"]):
                leader_lost_at = event["at"]
                seen_at = (
                    each["at"]
                    for each in nodes[leader]
                    if each["event"] == "leader changed"
                    and each["leader"]
                    and (
                        each["at"] > leader_lost_at
                        or _parse_ballot(each) >= _parse_ballot(event) > (0, 0)
                    )
                )
                end = min(seen_at, default=last)
                if not event["leader"] or end > leader_lost_at + timeout_s:
                    yield Fault(
                        RECORDED_PARTITION_KIND,
                        tuple(sorted((node, leader))),
                        leader_lost_at - timeout_s,
                        end,
                    )
            leader = event["leader"]


def _merge_partitions(partitions: Iterable[Fault]) -> list[Fault]:
    """Merge overlapping partitions between the same nodes.

    One partition can be inferred several times: from either node's log, and from both a disconnect
    and a lost leader.
    """
    merged: list[Fault] = []
    for cut in sorted(partitions, key=lambda cut: (cut.nodes, cut.start)):
        if merged and merged[-1].nodes == cut.nodes and cut.start <= merged[-1].end:
            merged[-1] = replace(merged[-1], end=max(merged[-1].end, cut.end))
        else:
            merged.append(cut)
    return merged


def _outage_explains_partition(outage: Fault, cut: Fault, timeout_s: float) -> bool:
    """Return whether an apparent partition was caused by a crashed or paused node."""
    overlap = min(outage.end, cut.end) - max(outage.start, cut.start)
    return outage.nodes[0] in cut.nodes and overlap > -timeout_s


# --- reproduction ---


def reproduce(incident: Incident, progress: Callable[[int, int], object]) -> Reproduction | None:
    """Return a shrunk simulated run with the same elections, or None if no seed matches.

    ``progress`` is called with the number of seeds tried and the maximum.
    """
    if incident.unexplained_changes:
        return None  # a simulated leader changes only because of a fault
    incident = _renumber_nodes(incident)
    plan, schedule = _build_plan(incident), _build_schedule(incident)
    for seed in range(SEEDS_MAX):
        progress(seed, SEEDS_MAX)
        case = Case(seed, plan, schedule)
        if reproduces_elections(case, incident.leaders):
            break
    else:
        return None
    runs = seed + 1

    def keep(intervals: Sequence[object]) -> bool:
        nonlocal case, runs
        runs += 1
        kept = tuple(each for each in case.schedule.spells if each in intervals)
        candidate = replace(case, schedule=replace(case.schedule, spells=kept))
        if not reproduces_elections(candidate, incident.leaders):
            return False
        case = candidate
        return True

    minimize(lambda: case.schedule.spells, keep)
    return Reproduction(case, runs, len(case.schedule.spells))


def _renumber_nodes(incident: Incident) -> Incident:
    """Renumber the nodes from 1, as in a simulated cluster, preserving their order."""
    ids = {voter: number for number, voter in enumerate(incident.voters, 1)}
    faults = [replace(f, nodes=tuple(ids[node] for node in f.nodes)) for f in incident.faults]
    leaders = tuple(ids[node] for node in incident.leaders if node in ids)
    return replace(incident, voters=tuple(ids.values()), faults=tuple(faults), leaders=leaders)


def reproduces_elections(case: Case, leaders: tuple[int, ...]) -> bool:
    """Return whether the run elects exactly ``leaders``, in order, before its faults end.

    Raises:
        Violation: The run violates an invariant.
    """
    world = World(case.seed, case.plan, None)
    return Simulation(world, Replica, case.schedule).reproduces_leaders(leaders)


def _build_schedule(incident: Incident) -> Schedule:
    """Return the incident's faults as a schedule, with long idle periods shortened."""
    idle_gap_max_s = IDLE_GAP_FACTOR * incident.timing.election_timeout_s
    times = sorted({at for fault in incident.faults for at in (fault.start, fault.end)})
    sim_time_by_real_time: dict[float, float] = {}
    now = 0.0
    for before, at in zip(
        [times[0] - idle_gap_max_s, *times] if times else [], times, strict=False
    ):
        now += min(at - before, idle_gap_max_s)
        sim_time_by_real_time[at] = now
    return Schedule(
        tuple(
            FaultInterval(
                n,
                sim_time_by_real_time[f.start],
                f.kind,
                sim_time_by_real_time[f.end] - sim_time_by_real_time[f.start],
                0,
                f.nodes,
            )
            for n, f in enumerate(incident.faults, 1)
        )
    )


def _build_plan(incident: Incident) -> Plan:
    """Return a plan for a cluster like the real one, with light load and no random faults."""
    timeout = incident.timing.election_timeout_s
    intervals = _build_schedule(incident).spells
    end = max((interval.at_s + interval.length_s for interval in intervals), default=0.0)
    end += IDLE_GAP_FACTOR * timeout
    majority = len(incident.voters) // 2 + 1
    return Plan(
        nodes=len(incident.voters),
        phase1=majority,
        phase2=majority,
        alpha=16,
        limits=Limits(),
        timing=incident.timing,
        codec=False,
        inline_sync=True,
        sync_s=(0.001, 0.002),
        latency_s=(0.0005, 0.0005),
        clients=2,
        outstanding=1,
        burst=1,
        spacing_s=0.0,
        think_s=timeout / 4,
        reads=0.2,
        watchers=0,
        edge_config=False,
        keys=2,
        impatient=0.0,
        faults=(),
        churn=(),
        churn_s=timeout,
        loss=0.0,
        duplication=0.0,
        spikes=0.0,
        overtaking=0.0,
        replays=0.0,
        corruption=0.0,
        drift=0.0,
        calm_s=timeout,
        spell_s=timeout,
        outbox_bytes=50_000,
        real_log=False,
        feature=FEATURE,
        beyond=False,
        permanent=False,
        recorded=False,
        faults_s=(end, end),
        deliveries=10**9,  # only elapsed time ends the fault phase
        commands=0,
        confirmation="default",
    )
