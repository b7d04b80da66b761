"""A client whose edge starts again on an empty directory."""

import pytest

import paxos
from paxos.client import reachability
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S


@pytest.mark.slow
async def test_client_follows_only_a_new_edge_of_the_same_site_and_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(reachability, "DENIAL_GRACE_S", 0.0)
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    own, other = paxos.memory_cluster(1), paxos.memory_cluster(1)

    def edge(directory, cluster=own, site="site-7"):
        return paxos.open_edge(cluster, tmp_path / directory, scope=[f"{site}/"], listen=url)

    async with (
        paxos.open_node(own, 1, machines={}, builtins=True),
        paxos.open_node(other, 1, machines={}, builtins=True),
        paxos.open_client(url, timeout=HANG_GUARD_S) as till,
    ):
        for _ in range(2):  # a restart is no replacement
            async with edge("first"):
                await till.config.put("site-7/key", 1)
        for stranger in (edge("a", site="site-8"), edge("b", cluster=other)):
            async with stranger:
                with pytest.raises(paxos.ConnectionDenied, match="restart this client"):
                    await till.config.get("site-7/key")
        async with edge("second"):
            with pytest.raises(paxos.ClusterReplaced):
                await till.config.get("site-7/key")
            await till.config.put("site-7/key", 2)
            assert (await till.config.get("site-7/key")).value == 2
