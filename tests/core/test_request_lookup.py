"""Looking up the stage of a request on a node: queued, proposed, applied or expired."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.core.ids import NodeId, RequestName
from paxos.core.limits import Limits
from paxos.core.messages import Submit, TakeSnapshot
from paxos.runtime.network.request_lookup import find_request
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines


def started(limits: Limits | None = None) -> tuple[SteppedCluster, NodeId, int]:
    cluster = SteppedCluster(machines=machines, limits=limits)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    return cluster, leader, cluster.open_session(leader, 7)


def put(session: int, request: int, acked: int = 0, machine: str = "r") -> Submit:
    return Submit(session, request, acked, machine, (b"x", b"y"))


def look_up(cluster: SteppedCluster, node: NodeId, session: int, request: int) -> dict[str, Any]:
    name = RequestName(session, request)
    return find_request(cluster.replicas[node], name, cluster.now)


def stage(
    cluster: SteppedCluster, node: NodeId, session: int, request: int
) -> tuple[Any, Any, Any]:
    told = look_up(cluster, node, session, request)
    return told["stage"], told["slot"], told["failed"]


def test_every_replica_finds_an_applied_request_and_its_slot() -> None:
    cluster, leader, session = started()
    cluster.submit(leader, 7, put(session, 1))
    cluster.submit(leader, 7, put(session, 3, machine="none"))
    cluster.run(1.0)
    for node in cluster.replicas:
        assert stage(cluster, node, session, 2) == ("applied", 2, False)
        assert stage(cluster, node, session, 3) == ("applied", 3, True)
        assert stage(cluster, node, session, 5) == ("unknown", None, None)
        assert stage(cluster, node, session + 1, 1) == ("unknown", None, None)


def test_acknowledged_request_is_found_until_the_log_is_compacted() -> None:
    cluster, leader, session = started(Limits(kept_entries=0))
    cluster.submit(leader, 7, put(session, 1))
    cluster.submit(leader, 7, put(session, 3, acked=5))  # the client already canceled 3 to 5
    cluster.run(1.0)
    assert stage(cluster, leader, session, 1) == ("applied", 2, None)
    assert stage(cluster, leader, session, 3) == ("ended", None, None)
    cluster.send_admin(leader, TakeSnapshot(1))
    cluster.run(1.0)
    assert stage(cluster, leader, session, 1) == ("ended", None, None)


def test_request_that_arrives_after_cancellation_is_not_reported_as_applied() -> None:
    cluster, leader, session = started()
    cluster.submit(leader, 7, put(session, 3, acked=2))
    cluster.submit(leader, 7, put(session, 1))
    cluster.run(1.0)
    assert stage(cluster, leader, session, 1) == ("ended", None, None)
    assert stage(cluster, leader, session, 3) == ("applied", 2, False)


def test_request_of_an_evicted_session_is_reported_as_expired() -> None:
    cluster, leader, session = started(Limits(sessions_max=1))
    cluster.open_session(leader, 8)
    assert stage(cluster, leader, session, 1) == ("expired", None, None)


def test_pending_request_is_reported_as_proposed_or_queued() -> None:
    cluster, leader, session = started()
    cluster.pause_sync(leader)
    cluster.submit(leader, 7, put(session, 1))
    cluster.submit(leader, 7, put(session, 3))
    follower = next(node for node in cluster.replicas if node != leader)
    cluster.deliver(lambda transit: transit.target == follower)
    told = look_up(cluster, leader, session, 1)
    assert (told["stage"], told["slot"], told["waiting"]["slot"]) == ("proposed", 2, 2)
    assert told["waiting"]["voted"] == ()
    cluster.settle()
    told = look_up(cluster, leader, session, 4)
    assert (told["stage"], told["slot"]) == ("queued", None)
    assert stage(cluster, leader, session, 5) == ("unknown", None, None)
    cluster.sync(leader)
    cluster.settle()
    assert stage(cluster, leader, session, 4) == ("applied", 3, False)


def test_follower_reports_an_accepted_undecided_request_as_proposed() -> None:
    cluster, leader, session = started()
    cluster.submit(leader, 7, put(session, 1))
    follower = next(node for node in cluster.replicas if node != leader)
    cluster.deliver(lambda transit: transit.target == follower)
    told = look_up(cluster, follower, session, 1)
    assert (told["stage"], told["slot"], told["waiting"]) == ("proposed", 2, None)


def test_request_id_round_trips_and_rejects_invalid_text() -> None:
    name = RequestName(17, 42)
    assert RequestName.read(str(name)) == name
    for text in ("", "17", "17.", ".42", "17.x", "-1.2", "1.2.3", f"{2**63}.1", "9" * 50 + ".1"):
        with pytest.raises(ValueError, match="is not a request name"):
            RequestName.read(text)
