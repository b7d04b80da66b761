"""A rolling upgrade from a release under load, with mutual TLS, ACLs, edges and a held lock."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

import paxos
from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.core.config import FEATURE
from paxos.testing.processes import ReplicaProcesses, free_base_port, replica_processes
from statemachines.edge_config.client import put_command
from tests.golden import release
from tests.upgrade import client_program
from tests.upgrade.rolling import (
    NODES,
    WAIT_S,
    MixedCluster,
    bootstrap_with_old_release,
    compacted,
    in_release,
    running,
)

pytestmark = pytest.mark.slow

OLD_WORKER, NEW_WORKER, HOLDER = CLIENTS = (1, 2, 3)
UPGRADED_EDGE, OLD_EDGE = EDGES = (1, 2)
LOCK = "deploy"
EQUAL_WRITES = [b"open", b"shut", b"shut"] * 10

UPLOAD = Grant("site-1", "write", "config", "site-1")
"""The first edge lacks this grant until it is upgraded, so its writes stay pending."""

GRANTS = [
    *(Grant("worker", right, "config", "counter") for right in ("read", "write", "lease")),
    *(Grant("worker", right, "tasks") for right in ("submit", "claim")),
    *(Grant("holder", right, "config", "lock") for right in ("read", "write", "lease")),
    Grant("site-1", "read", "config", "site-1"),
    *(Grant("site-2", right, "config", "site-2") for right in ("read", "write")),
]


class Deployment:
    """The clients and edges around a cluster, each a process with its own certificate."""

    clients: ReplicaProcesses
    edges: ReplicaProcesses

    def __init__(self, rolling: MixedCluster) -> None:
        self.rolling = rolling
        self.new_edges: set[int] = set()
        self.acknowledged: dict[int, list[bytes]] = {edge: [] for edge in EDGES}
        self.uploaded: dict[int, list[bytes]] = {edge: [] for edge in EDGES}
        self._urls: dict[int, str] = {}
        for name in ("worker", "holder", "site-1", "site-2"):
            issue = ["cert", "issue", "client", name, str(rolling.logs / name)]
            done = release.run(rolling.old, [*issue, "--config", str(rolling.config)])
            assert done.returncode == 0, done.stderr.decode()

    def _file(self, name: str) -> str:
        return str(self.rolling.logs / name / "cluster.toml")

    def _client_command(self, client: int) -> Sequence[str]:
        command = [sys.executable, "-P", client_program.__file__]
        if client == HOLDER:
            command += ["hold", self._file("holder"), LOCK]
        else:
            command += ["work", self._file("worker"), f"worker-{client}"]
        return command if client == NEW_WORKER else in_release(self.rolling.old, command)

    def _edge_command(self, edge: int) -> Sequence[str]:
        site = f"site-{edge}"
        command = release.command(
            *("edge", "--upstream", self._file(site), "--scope", f"{site}/"),
            *("--data", str(self.rolling.logs / site / "data")),
            *("--listen", f"tcp://127.0.0.1:{free_base_port(1)}"),
        )
        return command if edge in self.new_edges else in_release(self.rolling.old, command)

    @asynccontextmanager
    async def started(self) -> AsyncIterator[None]:
        """Enable ACLs and start all processes."""
        access = Access(self.rolling.client)
        await access.grant(Grant("admin", "administer"), *GRANTS)
        client_logs, edge_logs = self.rolling.logs / "clients", self.rolling.logs / "edges"
        client_logs.mkdir()
        edge_logs.mkdir()
        async with (
            replica_processes(
                self._client_command, client_logs, accepts_requests=True
            ) as self.clients,
            replica_processes(self._edge_command, edge_logs) as self.edges,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(self._note_uploads)
            await self.clients.start_all(CLIENTS)
            for edge in EDGES:
                await self.start_edge(edge)
            yield
            nursery.cancel_scope.cancel()

    async def _note_uploads(self) -> None:
        doors = {f"site-{edge}/door": edge for edge in EDGES}
        async for change in self.rolling.client.config.watch("site-", after=0):
            assert "/conflicts/" not in change.key
            if change.key in doors:
                self.uploaded[doors[change.key]].append(change.value)

    async def start_edge(self, edge: int) -> None:
        self._urls[edge] = (await self.edges.start(edge))["listen"]

    async def write_at_edge(self, edge: int, values: Sequence[bytes]) -> None:
        """Write values to one key of an edge, in one batch."""
        async with paxos.open_client([self._urls[edge]], timeout=WAIT_S) as client:
            commands = [put_command(f"site-{edge}/door", value) for value in values]
            outcomes = await client.submit_many("config", commands)
        assert all(isinstance(outcome, paxos.Done) for outcome in outcomes), outcomes
        self.acknowledged[edge] += values

    async def ask(self, client: int, **question: object) -> dict[str, object]:
        with trio.fail_after(WAIT_S):
            answer = await self.clients.send_request(client, question)
        assert answer is not None, self.clients.log_tail(client)
        return answer

    async def step(self) -> None:
        """Check that every client makes progress, the lock is held, and no process has stopped."""
        # Distinct values: an edge of 0.3.0 drops equal writes when a failover loses a response.
        count = len(self.acknowledged[OLD_EDGE])
        await self.write_at_edge(OLD_EDGE, [b"%d" % (count + each) for each in range(5)])
        await self.rolling.step()
        for worker in (OLD_WORKER, NEW_WORKER) * 2:
            await self.ask(worker)
        assert (await self.ask(HOLDER))["held"]
        for processes in (self.rolling.processes, self.edges):
            for each in processes.running:
                assert processes.exit_status(each) is None, processes.log_tail(each)

    async def wait_uploaded(self) -> None:
        """Wait until both edges have uploaded a final write, and compare all that arrived."""
        for edge in EDGES:
            await self.write_at_edge(edge, [b"last"])
        with trio.move_on_after(WAIT_S):
            while not all(b"last" in values for values in self.uploaded.values()):
                await self.rolling.step()
        assert self.uploaded == self.acknowledged


@pytest.mark.gate
@pytest.mark.parametrize("recorded", release.UPGRADE_SOURCES, ids=lambda each: each.version)
def test_rolling_upgrade_applies_writes_exactly_once_and_keeps_a_lock_held(
    tmp_path: Path,
    unpacked: Callable[[release.Release], Path],
    recorded: release.Release,
) -> None:
    old_feature = recorded.feature
    rolling = bootstrap_with_old_release(
        tmp_path, unpacked(recorded), "segments", feature=old_feature, entries=200, secure=True
    )
    deployment = Deployment(rolling)
    contender_tokens: list[int] = []

    async def contend() -> None:
        async with rolling.client.lock(LOCK, seconds=WAIT_S) as lock:
            contender_tokens.append(lock.token)

    async def roll_nodes() -> None:
        await rolling.upgrade(3)
        await deployment.step()
        await rolling.make_leader_new()
        await deployment.step()
        await rolling.go_back(3)
        await deployment.step()
        for node in NODES:
            await rolling.upgrade(node)
            await deployment.step()

    async def upgrade_edge() -> None:
        await deployment.edges.kill(UPGRADED_EDGE)
        assert deployment.uploaded[UPGRADED_EDGE] == []
        await Access(rolling.client).grant(UPLOAD)
        deployment.new_edges.add(UPGRADED_EDGE)
        await deployment.start_edge(UPGRADED_EDGE)
        await deployment.write_at_edge(UPGRADED_EDGE, EQUAL_WRITES)
        await deployment.edges.kill(UPGRADED_EDGE)  # most likely in the middle of the upload
        await deployment.start_edge(UPGRADED_EDGE)

    async def raise_feature() -> None:
        assert (await rolling.client.latest_configuration()).configuration.feature == old_feature
        await rolling.leader()
        await trio.run_process(release.command("upgrade", "--config", str(rolling.config)))
        await rolling.wait_raised()
        assert (await rolling.client.latest_configuration()).configuration.feature == FEATURE
        # The lock outlives its lease only if the old client can renew it at the new feature level.
        expiry = trio.current_time() + client_program.LEASE_S
        leader = await rolling.leader()
        assert await rolling.processes.stop(leader) == 0
        await rolling.processes.start(leader)
        while trio.current_time() < expiry:
            await deployment.step()

    async def upgrade() -> None:
        async with running(rolling, NODES):
            await rolling.leader()
            async with deployment.started():
                token = (await deployment.ask(HOLDER))["token"]
                await deployment.write_at_edge(UPGRADED_EDGE, EQUAL_WRITES)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(contend)
                    await deployment.step()
                    await roll_nodes()
                    await upgrade_edge()
                    await raise_feature()
                    await deployment.wait_uploaded()
                    await deployment.step()
                    assert contender_tokens == []
                    last = await deployment.ask(HOLDER, release=True)
                    assert (last["held"], last["token"]) == (True, token)
                    nursery.cancel_scope.deadline = trio.current_time() + WAIT_S
                (next_token,) = contender_tokens
                assert next_token > token
            await rolling.wait_statuses(compacted, "all nodes have a snapshot and compacted")
            await rolling.end_load()

    trio.run(upgrade)
