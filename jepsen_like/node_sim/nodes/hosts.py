"""The hosts of the profile: each runs ``paxos.open_node`` with a journal, and an application."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

import trio

import paxos
from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.journal import MACHINE_NAME, Journal
from jepsen_like.outcome import Violation
from jepsen_like.world.cluster import ClientPlacement
from jepsen_like.world.process import Process
from paxos.client.client import Client
from paxos.cluster import ClusterFile
from paxos.core.ids import NodeId
from paxos.runtime.node import Node
from paxos.service import StartOptions


class _JournalHost(Host):
    def __init__(self, hosts: Hosts, cluster: ClusterFile, node: NodeId) -> None:
        self._hosts = hosts
        super().__init__(hosts.context, cluster, node)

    async def serve(self, process: Process) -> None:
        machines = {MACHINE_NAME: partial(self._hosts.make_machine, self.name)}
        async with paxos.open_node(machines=machines) as opened:
            self.on_started(process, node := cast("Node", opened))
            if not process.is_dead:
                process.start_soon(partial(self._report_release, node))
                await self._hosts.run_application(self, process, node.client)
            await trio.sleep_forever()

    def on_send(self) -> None:
        self._hosts.on_send(self)

    async def _report_release(self, node: Node) -> None:
        self._hosts.on_released(self, (await node.released()).version)


class Hosts(ClientPlacement):
    """All hosts of a run. It is the world's ``Placement``.

    Args:
        context: The run.
        run_application: Runs in the process of each node, with the node's own client.

    Attributes:
        on_send: Called whenever a node has sent frames.
        on_released: Called with a node that reports that its directory may be deleted, and with the
            version of the configuration that it names.
    """

    def __init__(
        self,
        context: PlannedRun,
        run_application: Callable[[Host, Process, Client], Awaitable[None]],
    ) -> None:
        self.context, self.run_application = context, run_application
        self.on_send: Callable[[Host], None] = lambda _: None
        self.on_released: Callable[[Host, int], None] = lambda *_: None
        self._hosts: dict[str, Host] = {}
        self._machines: list[tuple[str, Journal]] = []

    @property
    def active(self) -> list[Host]:
        """The hosts that are not retired."""
        return [host for host in self._hosts.values() if not host.is_retired]

    def add(self, cluster: ClusterFile, node: NodeId) -> None:
        """Create a node's data directory, and start the node."""
        host = _JournalHost(self, cluster, node)
        self._hosts[host.name] = host

    def make_machine(self, host: str) -> Journal:
        """Return a state machine for a host, and keep it for ``compare_machines``."""
        self._machines.append((host, machine := Journal(self.context.plan.ballast_bytes)))
        return machine

    def compare_machines(self) -> None:
        """Raise ``Violation`` if two state machines have ever differed at one log position."""
        first: dict[tuple[int, int], tuple[int, str]] = {}
        for host, machine in self._machines:
            for position, checksum in machine.checksums.items():
                expected, other = first.setdefault(position, (checksum, host))
                if checksum != expected:
                    text = f"{host} and {other} have different states after slot {position[0]}"
                    raise Violation("equal replicas", text)

    def place_node(
        self, process: Process, options: StartOptions
    ) -> tuple[ClusterFile, NodeId, StartOptions]:
        """See ``Placement``."""
        host = self._hosts[process.name]
        return host.cluster, host.id, host.make_options(process, options)
