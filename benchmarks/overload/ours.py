"""Three service processes with embedded replicas, and a separate client."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

import paxos
from benchmarks.embedded import NODES
from benchmarks.overload import ledger
from benchmarks.overload.cluster import POLL_S, RECOVERY_TIMEOUT_S, Incidents
from benchmarks.overload.links import Hosts
from benchmarks.overload.service import LOCK_LOST, MACHINE
from benchmarks.support.children import ClusterFailed
from paxos import typed
from paxos.cluster import bootstrap_cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.testing.processes import ReplicaProcesses, replica_processes

TRANSPORTS = {"tcp": "TCP", "tls": "TLS", "ws": "WebSocket"}
ACCOUNTS, ACCOUNTS_PER_COMMAND = 100_000, 1000
CAMPAIGN = "campaign started"
EXPLAINING_EVENTS = (CAMPAIGN, "stepped down", "stood still", LOCK_LOST)

Status = dict[str, Any]


class Services:
    """See ``Cluster``.

    Attributes:
        version: The version of the ledger with which a service starts.
    """

    processes: ReplicaProcesses
    client: typed.Client

    def __init__(self, transport: str, directory: Path) -> None:
        self.name = TRANSPORTS[transport]
        self.hosts = Hosts()
        self.version = 1
        self.config = bootstrap_cluster(
            directory / "cluster",
            replicas=len(NODES),
            machines={MACHINE: f"{ledger.__name__}:machine", "config": DEFAULT_MACHINES["config"]},
            transport="ws" if transport == "ws" else "tcp",
            secure=transport == "tls",
            hosts=list(self.hosts.addresses.values()),
        ).path
        self._logs = {node: directory / f"node-{node}.log" for node in NODES}
        self._log_offsets = dict.fromkeys(NODES, 0)
        self._accounts = 0

    def command(self, node: int) -> list[str]:
        """Return the command line of a service."""
        program = (sys.executable, "-m", "benchmarks.overload.service")
        return self.hosts.command(node, *program, str(self.config), str(node), str(self.version))

    async def _request(self, node: int, **request: object) -> Status:
        response = await self.processes.send_request(node, request)
        if response is None:
            raise ClusterFailed(f"{self.name}: node {node} exited: {self.processes.log_tail(node)}")
        return response

    async def wait_for(self, condition: Callable[[list[Status]], bool], what: str) -> list[Status]:
        """Poll the services until their statuses satisfy a condition, and return those."""
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            while True:
                statuses = [await self._request(node) for node in NODES]
                if condition(statuses):
                    return statuses
                await trio.sleep(POLL_S)
        raise ClusterFailed(f"{self.name}: no {what} after {RECOVERY_TIMEOUT_S:.0f} s")

    async def leader(self) -> int:
        """See ``Cluster``."""
        statuses = await self.wait_for(lambda seen: sum(s["leads"] for s in seen) == 1, "leader")
        return NODES[[status["leads"] for status in statuses].index(True)]

    async def small_write(self) -> None:
        """See ``Cluster``."""
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            while True:
                with suppress(paxos.RequestRefused, paxos.OutcomeUnknown):
                    return await self.client.submit(ledger.SmallWrite())
        raise ClusterFailed(f"{self.name}: no write succeeded in {RECOVERY_TIMEOUT_S:.0f} s")

    async def load(
        self,
        node: int,
        operation: str,
        arguments: Sequence[float] = (),
        in_flight: int = 1,
        **limits: float,
    ) -> Counter[str]:
        """Run a ``ClosedLoop`` with these limits in a service, and return its outcomes."""
        response = await self._request(
            node, operation=operation, arguments=arguments, in_flight=in_flight, limits=limits
        )
        return Counter(response["outcomes"])

    async def bulk_writes(self, node: int, count: int, in_flight: int, size: int) -> Counter[str]:
        """See ``Cluster``."""
        return await self.load(node, "bulk", (size,), in_flight, count=count)

    async def kill(self, node: int) -> None:
        """See ``Cluster``."""
        await self.processes.kill(node)

    async def start(self, node: int) -> None:
        """See ``Cluster``."""
        await self.processes.start(node)

    async def open_accounts(self) -> None:
        """Create the records to scan, unless they exist."""
        while self._accounts < ACCOUNTS:
            await self.client.submit(ledger.OpenAccounts(self._accounts, ACCOUNTS_PER_COMMAND))
            self._accounts += ACCOUNTS_PER_COMMAND

    async def catch_up(self) -> list[Status]:
        """Wait until every service has caught up and holds its lock, and return their statuses."""
        statuses = await self.wait_for(bool, "status")
        slot = max(status["applied"] for status in statuses)
        return await self.wait_for(
            lambda seen: all(each["applied"] >= slot and each["lock_expiry"] for each in seen),
            "catch-up",
        )

    async def settle(self) -> None:
        """See ``Cluster``."""
        before = await self.catch_up()

        def are_renewed(statuses: list[Status]) -> bool:
            return all(
                # An expiry is computed from two clock readings, so it varies a little by itself.
                (new["lock_expiry"] or 0) > old["lock_expiry"] + 1
                for old, new in zip(before, statuses, strict=True)
            )

        await self.wait_for(are_renewed, "lease renewal")

    async def take_incidents(self) -> Incidents:
        """See ``Cluster``."""
        lines = [(node, line) for node in NODES for line in self._new_log_lines(node)]
        events = [json.loads(line) | {"node": node} for node, line in lines if line[:1] == b"{"]
        events.sort(key=lambda event: event["timestamp"])
        counts = Counter(event["event"] for event in events)
        reasons = [json.dumps(event) for event in events if event["event"] in EXPLAINING_EVENTS]
        holders = [event["node"] for event in events if event["event"] == LOCK_LOST]
        return Incidents(counts[CAMPAIGN], len(holders), reasons, holders)

    def _new_log_lines(self, node: int) -> list[bytes]:
        with self._logs[node].open("rb") as log:
            log.seek(self._log_offsets[node])
            lines = [line for line in log if line.endswith(b"\n")]
        self._log_offsets[node] += sum(map(len, lines))
        return lines


@asynccontextmanager
async def open_services(transport: str, directory: Path) -> AsyncIterator[Services]:
    """Bootstrap a cluster in a new directory, and run its services."""
    services = Services(transport, directory)
    async with (
        replica_processes(services.command, directory, accepts_requests=True) as services.processes,
        paxos.open_client(services.config) as client,
    ):
        services.client = typed.Client(client, MACHINE)
        await services.processes.start_all(NODES)
        await services.catch_up()
        yield services
