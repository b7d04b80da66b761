"""The response to the keepalive probe of a client with idle watches."""

from paxos.core.events import ReadsRequested
from paxos.core.messages import KEEPALIVE, Status
from paxos.testing.stepped import SteppedCluster
from tests.core.replica_helpers import machines


def test_keepalive_is_refused_only_while_no_leader_is_known():
    cluster = SteppedCluster((1, 2, 3), machines=machines)

    def refusals():
        cluster.replies.clear()
        for node in (1, 2, 3):
            cluster.handle(node, ReadsRequested(((7, KEEPALIVE),)))
        return [answer.status == Status.REFUSED for _, _, answer in cluster.replies]

    assert refusals() == [True] * 3
    cluster.run(2.0)
    assert refusals() == [False] * 3
