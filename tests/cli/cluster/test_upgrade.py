"""``paxos upgrade`` with a member that misses status requests."""

import pytest

from paxos import connect
from paxos.cli.cluster.upgrade import SURVEY_ATTEMPTS_MAX
from paxos.cli.exits import Exit
from paxos.errors import NoReplicaReachable
from tests.cli.replicas import replicas


@pytest.mark.slow
@pytest.mark.parametrize("slow", [(3,), (1, 2, 3)], ids=["one", "all"])
def test_upgrade_asks_a_slow_member_again_but_refuses_if_one_is_down(tmp_path, monkeypatch, slow):
    node_status, missed = connect.node_status, []

    async def miss_first_requests(url, **options):
        if url in map(cluster.url, slow) and missed.count(url) < SURVEY_ATTEMPTS_MAX - 1:
            missed.append(url)
            raise NoReplicaReachable(f"{url}: no answer within 2 s")
        return await node_status(url, **options)

    with replicas(tmp_path / "cluster") as cluster:
        cluster.start(*cluster.nodes)
        cluster.leader()
        monkeypatch.setattr(connect, "node_status", miss_first_requests)
        done = cluster("upgrade")
        assert done.exit_code == 0, done.output
        assert missed
        cluster.kill(3)
        refused = cluster("upgrade")
        assert refused.exit_code == Exit.REFUSED
        assert "node 3 did not respond" in refused.stderr
