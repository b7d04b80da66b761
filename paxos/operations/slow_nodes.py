"""The nodes that are much slower than their peers, for ``paxos doctor``.

The cluster does not work around such a node, so an operator must. Every check compares nodes with
each other, because a load that slows all of them is no node's fault. See
``paxos.runtime.reporting.speed``.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from statistics import median_high
from typing import Any, NamedTuple

from paxos.codec.configuration_json import configuration_from_fields
from paxos.core.config import Configuration
from paxos.core.ids import Slot
from paxos.operations.diagnostics import DELAYED_FRACTION, Diagnostic, peers_in_user_code
from paxos.operations.preflight import PreflightResult
from paxos.runtime.reporting.speed import BUSY_FRACTION

APPLY_RATIO_MIN = 2.5
"""More than 2, which a healthy node reaches when it shares its core and the others do not."""

APPLY_EXCESS_MIN_S = 3.0
"""The time that a slow node must have lost to its peers, apart from its worst interval."""

ROUND_TRIP_RATIO_MIN, ROUND_TRIP_EXCESS_MIN_S = 3.0, 0.1
"""By how much a distant leader's round trip to a quorum exceeds that of another voter."""

FAST_LINK_FRACTION_MAX = 0.2
"""A link is slow only beside one whose peer is delayed at most this often."""

Document = Mapping[str, Any]


class _Totals(NamedTuple):
    age_s: float
    slot: Slot
    commands: int
    apply_s: float


def check_slow_nodes(documents: Sequence[Document]) -> Iterator[PreflightResult]:
    """Compare the speed of the nodes by their own reports, and by those of their peers."""
    measured = [each for each in documents if each.get("speed") and not each["is_edge"]]
    too_busy = peers_in_user_code(measured) - {each["node"] for each in documents}
    problems = tuple(map(_describe_too_busy, sorted(too_busy))) + tuple(
        problem
        for document in measured
        for check in (_check_apply_time, _check_round_trip, _check_links)
        if (problem := check(document, [each for each in measured if each is not document]))
    )
    if len(measured) < 2 and not problems:
        return
    summary = f"{'a' if problems else 'no'} node is much slower than its peers"
    yield PreflightResult("speed", summary, problems)


def _describe_too_busy(node: int) -> Diagnostic:
    return Diagnostic(
        f"node {node} is too slow to respond: it has told its peers that it was busy in user code"
        " for most of the last 15 s",
        f"read from another node. Unless its log names a call that hangs, give node {node} as much"
        " CPU as the others, or replace it",
    )


def _check_links(document: Document, peers: Sequence[Document]) -> Diagnostic | None:
    """Compare the leader's links, all of which carry the same values."""
    delays = document["speed"]["peer_delays"]
    has_fast_link = any(sum(each.values()) <= FAST_LINK_FRACTION_MAX for each in delays.values())
    downloading = {str(each["node"]) for each in peers if each.get("fetching")}
    slow = [
        f"node {node}"
        for node, each in delays.items()
        if each["transfer"] >= DELAYED_FRACTION and node not in downloading
    ]
    if document["role"] != "leader" or not (slow and has_fast_link):
        return None
    return Diagnostic(
        f"the leader's link to {' and '.join(slow)} is slow: data was over 1 s late for most of the"
        " last 15 s, but not on its fastest link",
        "reads there wait for the backlog, and so will writes if the quorum needs that link. Unless"
        " it is only catching up after an outage, give it more bandwidth, or write less",
    )


def _check_apply_time(document: Document, peers: Sequence[Document]) -> Diagnostic | None:
    peer_samples = [_read_samples(each) for each in peers]
    slow_periods = []
    for first, last, worst_s in _busy_periods(_read_samples(document)):
        bounds = [s for each in peer_samples if (s := _apply_s_max(each, first, last)) < math.inf]
        own_s, peer_s = last.apply_s - first.apply_s, median_high(bounds or [math.inf])
        # One pause of the process inside a command is a stall, and does not make a node slow.
        if own_s >= APPLY_RATIO_MIN * peer_s and own_s - worst_s - peer_s >= APPLY_EXCESS_MIN_S:
            slow_periods.append((own_s - peer_s, own_s, peer_s))
    if not slow_periods:
        return None
    _, own_s, peer_s = max(slow_periods)
    advice = (
        "every write waits for this leader: run `paxos transfer-leader`"
        if document["role"] == "leader"
        else "reads through it and a failover to it wait for its backlog: read from another node"
    )
    return Diagnostic(
        f"node {document['node']} applies commands slowly: in the last 5 min, it needed"
        f" {own_s:.1f} s for commands that took its peers {peer_s:.1f} s",
        f"{advice}, and give node {document['node']} as much CPU as the others, or replace it",
    )


def _read_samples(document: Document) -> list[_Totals]:
    return [_Totals(*each) for each in document["speed"]["applied"]]


def _busy_periods(samples: Sequence[_Totals]) -> Iterator[tuple[_Totals, _Totals, float]]:
    """Yield the ends of every run of busy intervals, and the apply time of its worst interval."""
    for index, first in enumerate(samples):
        worst_s = 0.0
        for before, last in pairwise(samples[index:]):
            apply_s = last.apply_s - before.apply_s
            if apply_s < BUSY_FRACTION * (before.age_s - last.age_s):
                break
            worst_s = max(worst_s, apply_s)
            yield first, last, worst_s


def _apply_s_max(samples: Sequence[_Totals], first: _Totals, last: _Totals) -> float:
    """Return an upper bound on a peer's time for the slots between ``first`` and ``last``.

    It is infinite if the peer has not run them all, as after a restart or a snapshot transfer.
    """
    start = next((each for each in reversed(samples) if each.slot <= first.slot), None)
    end = next((each for each in samples if each.slot >= last.slot), None)
    if not (start and end) or end.commands - start.commands < last.commands - first.commands:
        return math.inf
    return end.apply_s - start.apply_s


def _check_round_trip(document: Document, peers: Sequence[Document]) -> Diagnostic | None:
    if document["role"] != "leader":
        return None  # a distant follower delays no write
    configuration = configuration_from_fields(document["configuration"]).configuration
    priorities = {member.node: member.priority for member in configuration.members}
    successors = {
        voter.node
        for voter in configuration.full_voters
        # An operator who prefers a distant leader has a reason, such as its clients.
        if priorities[voter.node] >= priorities.get(document["node"], 0)
    }
    best_s, best = min(
        (
            (_quorum_round_trip_s(each, configuration), each["node"])
            for each in peers
            if each["node"] in successors
        ),
        default=(math.inf, 0),
    )
    own_s = _quorum_round_trip_s(document, configuration)
    if not max(ROUND_TRIP_RATIO_MIN * best_s, best_s + ROUND_TRIP_EXCESS_MIN_S) <= own_s < math.inf:
        return None
    return Diagnostic(
        f"node {document['node']} leads with a round trip of at least {own_s * 1000:.0f} ms to a"
        f" quorum, but node {best} needs {best_s * 1000:.0f} ms",
        f"every write waits for it: run `paxos transfer-leader --to {best}`, or restart node"
        f" {document['node']} if that is refused. Then check its network. If the distance is"
        " permanent, choose the leader with `paxos member update NODE --priority N`",
    )


def _quorum_round_trip_s(document: Document, configuration: Configuration) -> float:
    """Return a node's round trip to its nearest phase 2 quorum, or infinity if it is unknown."""
    round_trips: dict[str, float] = {**document["speed"]["round_trips_s"], str(document["node"]): 0}
    for limit_s in sorted(round_trips.values()):
        near = {
            v for v in configuration.voters if round_trips.get(str(v.node), math.inf) <= limit_s
        }
        if configuration.quorums.is_phase2(near):
            return limit_s
    return math.inf
