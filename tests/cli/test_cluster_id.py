"""``PAXOS_CLUSTER`` keeps every command from using another cluster."""

import pytest

from paxos.cluster import load
from tests.cli.replicas import paxos, replicas

OTHER = "ab" * 16


@pytest.mark.slow
def test_commands_refuse_another_cluster_and_accept_their_own(tmp_path):
    with replicas(tmp_path, "tcp", 1, "segments") as cluster:
        cluster.start(*cluster.nodes)
        cluster.leader()
        own = load(cluster.config).cluster

        def run(command, cluster_id):
            env = {"PAXOS_PEERS": cluster.url(1), "PAXOS_CLUSTER": cluster_id}
            return paxos(*command.split(), env=env)

        for command in ("config put a 1", "config get a", "task list", "policy"):
            refused = run(command, OTHER)
            assert refused.exit_code == 4, refused.output
            assert "PAXOS_CLUSTER" in refused.output
        assert run("config get a", own).exit_code == 1, "nothing was written"
        assert run("config put a 1", own).exit_code == 0
