"""``paxos fleet`` notices an edge that cannot report its own end, without any write."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from benchmarks.support.processes import kill, spawn
from paxos import blocking, open_client
from paxos.net.edge_secret import encode_edge_secret
from paxos.testing.processes import free_base_port
from tests.cli.replicas import json_lines, replicas
from tests.edge.loopback import ANY_PORT
from tests.waiting import wait_until


@pytest.mark.slow
def test_killed_and_revoked_edges_are_offline_and_their_relay_is_fine(tmp_path: Path) -> None:
    relay_url = f"tcp://127.0.0.1:{free_base_port(1)}"
    with (
        replicas(tmp_path / "cluster", "tcp", 3, "segments", "--secure") as cluster,
        ExitStack() as stack,
    ):
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)

        def start_edge(site: str, *options: str) -> subprocess.Popen[bytes]:
            assert cluster("cert", "issue", "client", site, str(tmp_path / site)).exit_code == 0
            command = [sys.executable, "-m", "paxos.cli", "edge", "--listen", ANY_PORT, *options]
            command += ["--upstream", str(tmp_path / site / "cluster.toml"), "--site", site]
            command += ["--scope", f"{site}/", "--data", str(tmp_path / f"{site}.data")]
            edge = spawn(command, tmp_path / f"{site}.log")
            stack.callback(kill, edge)
            return edge

        def states() -> dict[str, str]:
            return {each["site"]: each["state"] for each in json_lines(cluster("fleet", "--json"))}

        start_edge("relay", "--relay-listen", relay_url, "--scope", "behind/")
        doomed = [start_edge("direct"), start_edge("behind", "--via", relay_url)]
        start_edge("revoked")
        expected = dict.fromkeys(("relay", "direct", "behind", "revoked"), "fine")
        wait_until(lambda: states() == expected, states)

        client = stack.enter_context(blocking.open_client(cluster.config))
        revision = client.config.list().revision
        kill(*doomed)
        assert cluster("cert", "revoke", "client", "revoked").exit_code == 0
        expected = dict.fromkeys(expected, "offline") | {"relay": "fine"}
        wait_until(lambda: states() == expected, states)
        assert cluster("fleet").stdout.count("its edge is not connected") == 3
        assert {site.name: site.state for site in client.fleet.sites()} == expected
        assert client.config.list().revision == revision

        async def claim_the_dead_edge() -> None:
            (report,) = client.config.list("direct/.edge/reports/edges/")
            public = report.value["connection"]
            async with open_client(cluster.config) as other:
                other._connector.hello_settings = encode_edge_secret(public)
                await other.config.list()
                statuses = (await other.members_status()).values()
                assert sum(len(each["edge_connections"]["open"]) for each in statuses) == 2
                assert {site.name: site.state for site in await other.fleet.sites()} == expected

        trio.run(claim_the_dead_edge)
