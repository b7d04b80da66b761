"""An asyncio service that embeds a replica and holds a lock: ``CONFIG NODE VERSION``.

It answers JSON lines on standard input, and logs JSON lines to standard error. The load shares its
client with the lock, so lease renewals compete with it as they would in an application.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from functools import partial
from typing import Any

import structlog

import paxos
from benchmarks.overload import ledger
from benchmarks.overload.load import PATIENT_TIMEOUT_S, ClosedLoop, Outcome
from paxos import typed
from paxos.cluster.machines import MachineFactory
from paxos.logging.setup import configure

MACHINE = "ledger"
LOCK_LOST = "lock lost"
WRITES_PER_WATCH = 50


class Service:
    """The lock and the load of one process."""

    def __init__(self, node: paxos.Node) -> None:
        self._node = node
        self._ledger = typed.Client(node.client, MACHINE)
        self._lock: Any = None

    async def hold_lock(self) -> None:
        """Hold a lock forever, and log each loss."""
        while True:
            try:
                # The lock of a killed predecessor has not expired yet, so each has its own name.
                async with self._node.client.lock(f"service-{os.getpid()}") as self._lock:
                    await asyncio.Future()
            except paxos.LeaseLost:
                structlog.get_logger().error(LOCK_LOST)
            except (paxos.RequestRefused, paxos.OutcomeUnknown) as error:
                structlog.get_logger().error("lock not acquired", error=str(error))

    async def respond(self, request: dict[str, Any]) -> dict[str, Any]:
        """Run the request's load, if any, and return its outcomes and the service's status."""
        response: dict[str, Any] = {"number": request["number"]}
        if "operation" in request:
            operation = partial(self._attempt, request["operation"], request["arguments"])
            loop = ClosedLoop(operation, **request["limits"])
            await asyncio.gather(*(loop.run() for _ in range(request["in_flight"])))
            response["outcomes"] = loop.outcomes
        status = self._node.status()
        is_held = self._lock is not None and self._lock.held
        return response | {
            "leads": status["role"] == "leader",
            "applied": status["applied_through"],
            "version": status["machines"][MACHINE]["version"],
            "lock_expiry": time.monotonic() + self._lock.seconds_left if is_held else None,
        }

    async def _attempt(self, operation: str, arguments: list[Any]) -> Outcome:
        try:
            await self._send(operation, arguments)
        except paxos.RequestRefused:
            return "refused"
        except paxos.OutcomeUnknown:
            return "unknown"
        return "done"

    async def _send(self, operation: str, arguments: list[Any]) -> None:
        client, timeout = self._ledger, PATIENT_TIMEOUT_S
        match operation:
            case "sleep":
                await client.submit(ledger.Sleep(*arguments))
            case "bulk":
                await client.submit(ledger.Attach(os.urandom(*arguments)), timeout=timeout)
            case "scan":
                await client.read(ledger.Total(), timeout=timeout)
            case "render":
                await client.read(ledger.Statement(), timeout=timeout)
            case "watch":
                writes = await client.read(ledger.WriteCount()) + WRITES_PER_WATCH
                await client.watch(ledger.TotalAfter(writes), timeout=timeout)
            case _:
                raise ValueError(f"unknown operation {operation!r}")


async def main(config: str, node_id: int, version: int) -> None:
    """Serve until standard input closes."""
    configure("json")
    machines: dict[str, MachineFactory] = {
        MACHINE: partial(ledger.machine, version),
        "config": paxos.EdgeConfig,
    }
    async with (
        paxos.open_node(config, node_id, machines=machines) as node,
        asyncio.TaskGroup() as tasks,
    ):
        service = Service(node)
        holder = tasks.create_task(service.hold_lock())
        print(json.dumps({"event": "ready"}), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await service.respond(json.loads(line))), flush=True)
        holder.cancel()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
