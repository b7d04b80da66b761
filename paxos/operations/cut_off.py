"""The detection of voters that respond to status requests, but are cut off from the leader.

Such a voter looks alive, yet it does not count toward a quorum: restarting another one can block
all writes. The evidence is the exchange of heartbeats, so the cause does not matter.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from paxos.operations.status import NodeResponse

RECONNECT_WAIT_S = 3.0
"""How long a report waits for a voter that may only have restarted, or not met a new leader yet."""

_POLL_INTERVAL_S = 0.1


def find_leader(responses: Sequence[NodeResponse]) -> Mapping[str, Any] | None:
    """Return the leader's status. A deposed leader may not know yet, so the highest ballot wins."""
    documents = (each.document for each in responses if each.document)
    leaders = [each for each in documents if each["role"] == "leader" and not each.get("is_edge")]
    return max(leaders, key=lambda each: [*map(int, each["ballot"].split("."))], default=None)


def cut_off_voters(responses: Sequence[NodeResponse]) -> list[Mapping[str, Any]]:
    """Return the status of each voter that does not follow the leader, or that it does not hear."""
    leader = find_leader(responses)
    if leader is None:
        return []
    # The leader's membership counts, because a node that is cut off may have missed its promotion.
    members = leader["configuration"]["members"]
    voters = {each["node"] for each in members if each["part"] != "learner"} - {leader["node"]}
    return [
        document
        for each in responses
        if (document := each.document) and document["node"] in voters
        if document["leader"] != leader["node"] or str(document["node"]) not in leader["lags"]
    ]


def wait_for_reconnection(fetch: Callable[[], list[NodeResponse]]) -> list[NodeResponse]:
    """Call ``fetch`` again while a voter is cut off, for up to ``RECONNECT_WAIT_S``."""
    responses = fetch()
    deadline = time.monotonic() + RECONNECT_WAIT_S
    while cut_off_voters(responses) and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL_S)
        responses = fetch()
    return responses
