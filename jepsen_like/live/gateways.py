"""The ``paxos gateway`` processes of a live run.

Gateways do not use a client site's links, so a partition does not keep them from reaching a node.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from paxos.testing.processes import ReplicaProcesses, free_base_port, replica_processes

HOST = "127.0.0.1"
GATEWAY_COMMAND = (sys.executable, "-m", "paxos.cli", "gateway")


class GatewayPool:
    """The gateways of a run, numbered from 0. Created by ``open_gateways``."""

    def __init__(self, processes: ReplicaProcesses, ports: Sequence[int]) -> None:
        self.processes = processes
        self.addresses = [(HOST, port) for port in ports]
        self._exit_reports: list[str] = []

    async def kill(self, gateway: int) -> bool:
        """Send SIGKILL to a gateway. Return False, and record the exit, if it had already ended."""
        (status,) = await self.processes.kill(gateway)
        if status != -signal.SIGKILL:
            self._exit_reports.append(self._describe_exit(gateway, status))
        return status == -signal.SIGKILL

    @property
    def unexpected_exits(self) -> list[str]:
        """The exit status and log tail of each gateway that exited without being killed."""
        return self._exit_reports + [
            self._describe_exit(gateway, status)
            for gateway in self.processes.running
            if (status := self.processes.exit_status(gateway)) is not None
        ]

    def _describe_exit(self, gateway: int, status: int) -> str:
        log = self.processes.log_tail(gateway)
        return f"gateway {gateway} exited unexpectedly with status {status}\n{log}"


@asynccontextmanager
async def open_gateways(
    count: int, config: Path, logs: Path, on_start: Callable[[int], None]
) -> AsyncIterator[GatewayPool]:
    """Run gateways for the duration of the context.

    Args:
        count: The number of gateways.
        config: The cluster file.
        logs: The directory for the gateways' logs.
        on_start: Called with the PID of each new process.

    Raises:
        ReplicaProcessFailed: A gateway did not start.
    """
    first = free_base_port(count)
    ports = range(first, first + count)

    def build_command(gateway: int) -> list[str]:
        return [*GATEWAY_COMMAND, "--config", str(config), "--listen", f"{HOST}:{ports[gateway]}"]

    await trio.Path(logs).mkdir()
    async with replica_processes(build_command, logs, on_start=on_start) as processes:
        await processes.start_all(range(count))
        yield GatewayPool(processes, ports)
