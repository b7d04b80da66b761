"""Two membership changes that are decided within one window take effect in order.

One slot belongs to voters that the next change removes again, which needs an unlikely schedule. All
voters are replaced, and the new ones become unreachable. The reverse change is requested before the
leader notices, because its timers are late. Its disk is slow, so no-ops have not filled the window.
The cluster checks at every step which quorum chose each slot.
"""

from __future__ import annotations

import pytest

from paxos.core.config import Change
from paxos.core.consensus.value import Value
from paxos.core.events import Received
from paxos.core.ids import Instant, NodeId, Slot
from paxos.core.limits import Timing
from paxos.core.messages import (
    Decided,
    Heartbeat,
    HeartbeatAnswer,
    OpenSession,
    Promise,
    Settle,
    Status,
    TakeSnapshot,
)
from paxos.testing.stepped import InFlightMessage
from tests.core.consensus.churn_cluster import ChurnCluster
from tests.core.consensus.membership_helpers import (
    complete_change,
    member_roles,
    next_configuration,
    request_change,
    started,
)

ALPHA = 16
OLD, NEW = (1, 2, 3), (4, 5, 6)
LATE_S = 0.003
"""The leader's timer delay: long enough to receive a request before it steps down."""


def among_old(transit: InFlightMessage) -> bool:
    """The new voters are silent."""
    return transit.source in OLD and transit.target in OLD


def changed_twice() -> tuple[ChurnCluster, NodeId]:
    """Replace all voters, then request the reverse change while the new ones are unreachable."""
    cluster = ChurnCluster(0, ALPHA, entries=1000)
    cluster.run(2.0)
    (leader,) = cluster.leaders()
    replica = cluster.replicas[leader]
    for node in NEW:
        cluster.join(node)
    complete_change(cluster, member_roles(OLD, NEW))
    cluster.run(0.5)
    asked_s = cluster.now.monotonic
    request_change(cluster, member_roles(NEW, OLD))
    cluster.settle(lambda t: not isinstance(t.message, Promise))
    cluster.pause_sync(leader)
    for client in (7, 8):  # the second waits for the disk, and no-ops wait behind it
        cluster.submit(leader, client, OpenSession(client))
    cluster.settle(lambda t: isinstance(t.message, Promise | Heartbeat | HeartbeatAnswer))
    cluster.settle(among_old)
    cluster.messages.clear()
    unheard_s = asked_s + Timing().election_timeout_s
    while replica.next_deadline() + LATE_S < unheard_s:
        cluster.advance(replica.next_deadline() - cluster.now.monotonic)
        cluster.settle(among_old)
        cluster.messages.clear()
    cluster.now = Instant(replica.next_deadline() + LATE_S, cluster.now.wall)
    request_change(cluster, member_roles(OLD, NEW), number=2)
    cluster.settle(among_old)
    cluster.messages.clear()
    return cluster, leader


def versions(cluster: ChurnCluster, node: NodeId) -> list[tuple[Slot, int]]:
    """Return the first slot and version of each active configuration on a node."""
    governing = cluster.replicas[node].status(cluster.now).governing
    return [(first, configuration.version) for first, configuration in governing]


def decided_watermarks(cluster: ChurnCluster) -> set[Slot]:
    """Return the decided watermarks of the nodes."""
    return {replica.learner.decided_through for replica in cluster.replicas.values()}


def test_two_changes_within_one_window_take_effect_in_order() -> None:
    cluster, leader = changed_twice()
    assert versions(cluster, leader) == [(17, 2), (34, 3), (35, 4)]
    cluster.sync(leader)
    cluster.settle(among_old)
    cluster.run(5.0, among_old)
    # The old voters' slots are decided. Only the new voters can decide slot 34.
    assert {max(decided_watermarks(cluster))} == {33}
    assert cluster.leaders() == []
    cluster.heal(3.0)
    assert cluster.is_whole()
    assert min(decided_watermarks(cluster)) > 34
    assert cluster.configuration(leader).version == 4


@pytest.mark.parametrize("snapshot", [False, True])
def test_two_changes_within_one_window_survive_a_restart(snapshot: bool) -> None:
    cluster, leader = changed_twice()
    if snapshot:
        cluster.send_admin(leader, TakeSnapshot(3))
        assert cluster.snapshots[leader][0].through == 19
        assert cluster.compacted_through[leader] == 16  # where the silent voters are
    else:  # what a node knows decided is durable with its next write at the latest
        cluster.handle(leader, Received(cluster.identity[OLD[0]], Settle(19)))
    cluster.sync(leader)
    cluster.messages.clear()
    for node in OLD:
        cluster.crash(node)
    cluster.revive()
    assert versions(cluster, leader) == [(17, 2), (34, 3), (35, 4)]
    cluster.heal(5.0)
    assert cluster.is_whole()
    assert {cluster.configuration(node).version for node in cluster.replicas} == {4}


def test_pending_change_is_rejected_when_the_leader_learns_of_two_others() -> None:
    """After a success response, an administrator would wipe a node that is still a member."""
    cluster, leader = started()
    first = next_configuration(cluster.configuration(leader), member_roles(OLD, (4,)))
    second = next_configuration(first, member_roles(OLD, (4, 5)))
    request_change(cluster, member_roles((*OLD, 9)), number=6)
    after = cluster.replicas[leader].learner.decided_through + 1
    values = tuple(Value(None, b"", Change(each)) for each in (first, second))
    for node in OLD:
        peer = cluster.identity[1 + node % 3]
        cluster.handle(node, Received(peer, Decided(after, values, after + 1)))
    cluster.run(1.0)
    assert cluster.configuration(leader) == second
    assert cluster.replicas[leader].status(cluster.now).settled
    (answer,) = cluster.admin_responses()
    assert (answer.number, answer.status) == (6, Status.REFUSED)
    assert "configuration 2 first" in answer.text
