"""Three etcd members with default settings, and a lease that is kept alive at each."""

from __future__ import annotations

import json
import os
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

import trio

from benchmarks.embedded import NODES
from benchmarks.overload.cluster import POLL_S, RECOVERY_TIMEOUT_S, Incidents
from benchmarks.overload.links import Hosts
from benchmarks.overload.load import PATIENT_TIMEOUT_S, ClosedLoop, Outcome
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.servers import Servers
from benchmarks.support.children import ClusterTimedOut, children
from jepsen_like.live.json_connection import ConnectionLost, JsonConnection
from statemachines.recipes import DEFAULT_TTL_S


class _EtcdOnHosts(Etcd):
    def __init__(self, directory: Path, hosts: Hosts) -> None:
        super().__init__(directory, list(hosts.addresses.values()))
        self.hosts = hosts

    def serve(self, node: int) -> Sequence[str]:
        return self.hosts.command(node + 1, *super().serve(node))


class EtcdMembers:
    """See ``Cluster``. Its clients use the JSON API, and their links are not limited."""

    name = Etcd.name

    def __init__(self, store: _EtcdOnHosts, servers: Servers, nursery: trio.Nursery) -> None:
        self.hosts = store.hosts
        self._store = store
        self._servers = servers
        self._leader = NODES[0]
        self._renewed_at = dict.fromkeys(NODES, 0.0)
        self._lost_leases = 0
        self._term = 0
        self._nursery = nursery
        self._holders = {node: trio.CancelScope() for node in NODES}
        for node in NODES:
            nursery.start_soon(self._hold_lease, node)

    async def _post(self, node: int, path: str, **fields: object) -> tuple[Outcome, Any]:
        host, _, port = self._store.endpoints[node - 1].partition(":")
        with (
            trio.move_on_after(PATIENT_TIMEOUT_S),
            closing(await JsonConnection.open(host, int(port))) as connection,
        ):
            try:
                status = await connection.post(f"/v3/{path}", fields)
                body = await connection.read_body()
            except ConnectionLost:
                return "unknown", {}
            if status == HTTPStatus.OK:
                return "done", json.loads(body.splitlines()[0])
            if status == HTTPStatus.TOO_MANY_REQUESTS:
                return "refused", {}
        return "unknown", {}

    async def _put(self, node: int, key: bytes, size: int) -> Outcome:
        key_text, value = (b64encode(data).decode() for data in (key, os.urandom(size)))
        return (await self._post(node, "kv/put", key=key_text, value=value))[0]

    async def _hold_lease(self, node: int) -> None:
        """Keep a lease alive until its member is killed, and count each loss."""
        with self._holders[node]:
            while True:
                outcome, lease = await self._post(node, "lease/grant", TTL=int(DEFAULT_TTL_S))
                if outcome == "done":
                    await self._renew_until_lost(node, lease["ID"])
                    self._lost_leases += 1
                await trio.sleep(POLL_S)

    async def _renew_until_lost(self, node: int, lease: str) -> None:
        """Like etcd's Go client, give up if no renewal has been confirmed for a whole lease."""
        with trio.move_on_after(DEFAULT_TTL_S) as scope:
            while True:
                _, response = await self._post(node, "lease/keepalive", ID=lease)
                if "result" not in response:
                    await trio.sleep(POLL_S)
                    continue
                if not response["result"].get("TTL"):
                    return
                self._renewed_at[node] = trio.current_time()
                scope.deadline = trio.current_time() + DEFAULT_TTL_S
                await trio.sleep(DEFAULT_TTL_S / 3)

    async def leader(self) -> int:
        """See ``Cluster``."""
        self._leader = await trio.to_thread.run_sync(self._servers.leader) + 1
        return self._leader

    async def small_write(self) -> None:
        """See ``Cluster``."""
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            while True:
                if await self._put(self._leader, b"small", 8) == "done":
                    return
                await trio.sleep(POLL_S)
        raise ClusterTimedOut(f"etcd: no write succeeded in {RECOVERY_TIMEOUT_S:.0f} s")

    async def bulk_writes(self, node: int, count: int, in_flight: int, size: int) -> Counter[str]:
        """See ``Cluster``."""
        loop = ClosedLoop(partial(self._put, node, b"bulk", size), count)
        async with trio.open_nursery() as nursery:
            for _ in range(in_flight):
                nursery.start_soon(loop.run)
        return loop.outcomes

    async def kill(self, node: int) -> None:
        """See ``Cluster``."""
        self._holders[node].cancel()
        await trio.to_thread.run_sync(self._servers.kill, node - 1)

    async def start(self, node: int) -> None:
        """See ``Cluster``."""
        self._servers.start(node - 1)
        await trio.to_thread.run_sync(self._servers.applied, node - 1)
        self._holders[node] = trio.CancelScope()
        self._nursery.start_soon(self._hold_lease, node)

    async def settle(self) -> None:
        """See ``Cluster``."""
        began = trio.current_time()
        index = await trio.to_thread.run_sync(self._servers.applied, await self.leader() - 1)
        for node in NODES:
            await trio.to_thread.run_sync(
                self._servers.wait_until_applied, node - 1, index, RECOVERY_TIMEOUT_S
            )
        # If no renewal comes, ``_hold_lease`` counts a lost lease. That is a result, not a failure.
        while min(self._renewed_at.values()) < began:
            if trio.current_time() > began + RECOVERY_TIMEOUT_S:
                return
            await trio.sleep(POLL_S)

    async def take_incidents(self) -> Incidents:
        """See ``Cluster``. Each election raises the Raft term."""
        status = await trio.to_thread.run_sync(self._store.status, await self.leader() - 1)
        incidents = Incidents(int(status["raftTerm"]) - self._term, self._lost_leases)
        self._term, self._lost_leases = int(status["raftTerm"]), 0
        return incidents


@asynccontextmanager
async def open_etcd(parent: Path) -> AsyncIterator[EtcdMembers]:
    """Run three members, with their data below ``parent``."""
    with children(Etcd.name, parent) as owned:
        store = _EtcdOnHosts(owned.directory, Hosts())
        servers = await trio.to_thread.run_sync(Servers, store, owned)
        async with trio.open_nursery() as nursery:
            members = EtcdMembers(store, servers, nursery)
            await members.settle()
            yield members
            nursery.cancel_scope.cancel()
