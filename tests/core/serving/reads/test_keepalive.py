"""The response to the keepalive probe of a client with idle watches."""

from paxos.core.events import ReadsRequested
from paxos.core.messages import KEEPALIVE, Status
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines


def test_keepalive_is_refused_only_while_the_node_knows_no_leader_or_is_not_heard():
    cluster = SteppedCluster((1, 2, 3), machines=machines)

    def refusals():
        cluster.replies.clear()
        for node in (1, 2, 3):
            cluster.handle(node, ReadsRequested(((7, KEEPALIVE),)))
        return [answer.status == Status.REFUSED for _, _, answer in cluster.replies]

    assert refusals() == [True] * 3
    cluster.run(2.0)
    assert refusals() == [False] * 3
    mute = min({1, 2, 3} - set(cluster.leaders()))
    cluster.run(3.0, lambda each: each.source != mute)
    assert refusals() == [node == mute for node in (1, 2, 3)]
