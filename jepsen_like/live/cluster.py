"""A cluster of real node processes for one live run, from bootstrap to teardown.

``LiveCluster`` manages the cluster files, processes, network and client connections, and tracks
nodes that join or leave. Status requests go directly to each node's listen address, so that proxy
faults do not affect them. No process outlives the run, even if the run itself is killed.
"""

from __future__ import annotations

import random
import secrets
import shutil
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import trio

import transports
from jepsen_like.live.edges import EdgeFleet, open_edges
from jepsen_like.live.gateways import GatewayPool, open_gateways
from jepsen_like.live.namespaces import open_namespaces
from jepsen_like.live.network import DirectNetwork, Endpoint, Network, node_endpoint, site_endpoint
from jepsen_like.live.proxy import open_proxy
from jepsen_like.live.reaper import Reaper
from paxos import cluster as cluster_file
from paxos import service
from paxos.client.client import Client
from paxos.cluster import ClusterFile, NodeEntry
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.ids import NodeId
from paxos.core.limits import Limits, Timing
from paxos.errors import NoReplicaReachable
from paxos.operations.join_directory import NewNode
from paxos.runtime.options import NodeOptions
from paxos.support.plaintext import PLAINTEXT_VARIABLE
from paxos.testing.processes import (
    CommandFactory,
    ReplicaProcesses,
    free_base_port,
    replica_processes,
    serve_command,
)
from paxos.transport import Channel

if TYPE_CHECKING:
    from paxos.net.poller import Poller

NodeProgram = Literal["serve", "peers", "node"]
"""The node program: ``paxos serve`` with a cluster file or a peer list, or one with fault points.

With a peer list, the harness keeps calling each process by its first node ID.
"""

NetworkKind = Literal["proxy", "namespaces", "direct"]

STATUS_TIMEOUT_S = 0.5
"""The timeout of a status request.

It is short, because a running node responds within milliseconds and a paused one never does.
"""

POLL_INTERVAL_S = 0.02

SMALL_LIMITS = Limits(
    command_bytes_max=32 * 1024,
    submission_bytes_max=128 * 1024,
    batch_bytes_max=64 * 1024,
    pending_bytes_max=8 * 1024 * 1024,
)
"""Limits for nodes with fault injection points, whose log segments are small.

The limits must be small too, because a node reports a full disk whenever the largest possible write
might not fit.
"""

TEST_NODE_OPTIONS = NodeOptions(disk_retry_s=0.2)

SNAPSHOT_INTERVAL_SLOTS = 1_000
"""Slots between snapshots in runs that exercise log compaction."""


def with_frequent_snapshots(limits: Limits) -> Limits:
    """Return limits under which a short run takes many snapshots and compacts its logs."""
    return replace(
        limits, snapshot_entries=SNAPSHOT_INTERVAL_SLOTS, kept_entries=SNAPSHOT_INTERVAL_SLOTS // 4
    )


class ClusterFailed(Exception):
    """The cluster did not reach an expected state. The message describes its actual state."""


class LiveCluster:
    """The processes, network and files of a run. Created by ``open_cluster``."""

    def __init__(
        self,
        file: ClusterFile,
        processes: ReplicaProcesses,
        network: Network,
        network_kind: NetworkKind,
        sites: int,
        files: dict[NodeId, Path],
        *,
        self_healing: bool = False,
    ) -> None:
        self._is_self_healing = self_healing  # whether the nodes replace themselves
        self.file = file
        """The cluster file at bootstrap, with the nodes' original listen addresses."""
        self.processes = processes
        self.network = network
        self.network_kind: NetworkKind = network_kind
        self.sites: tuple[Endpoint, ...] = tuple(site_endpoint(site) for site in range(sites))
        self.edges: EdgeFleet | None = None
        self.gateways: GatewayPool | None = None
        self._entries: dict[NodeId, NodeEntry] = {entry.id: entry for entry in file.nodes}
        self._files = files  # each node's cluster file
        # Directories created for nodes that joined.
        self._added_node_directories: dict[NodeId, Path] = {}
        self._exit_reports: dict[NodeId, str] = {}

    # --- nodes ------------------------------------------------------------------------------------

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The existing nodes: members, and nodes that are joining or were just removed."""
        return tuple(sorted(self._entries))

    @property
    def urls(self) -> dict[NodeId, str]:
        """The listen URL of each node."""
        return {node: self._entries[node].url for node in self.nodes}

    def cluster_file_path(self, node: NodeId) -> Path:
        """Return the path of a node's cluster file."""
        return self._files[node]

    def data_directory(self, node: NodeId) -> Path:
        """Return a node's data directory."""
        return self._files[node].parent / self._entries[node].data

    def add_node(self, new_node: NewNode) -> None:
        """Register a new node whose directory exists but whose process has not started."""
        node = new_node.entry.id
        self._entries[node] = new_node.entry
        self._files[node] = new_node.file.path
        self._added_node_directories[node] = new_node.file.path.parent

    async def wipe(self, node: NodeId) -> None:
        """Kill a node and permanently delete its data."""
        if node in self.processes.running:
            await self.processes.kill(node)
        shutil.rmtree(self._added_node_directories.get(node) or self.data_directory(node))
        del self._entries[node]

    # --- clients ----------------------------------------------------------------------------------

    @asynccontextmanager
    async def open_client(
        self,
        site: int = 0,
        *,
        timeout: float,  # noqa: ASYNC109 - of each request, not of this call
        rng: random.Random | None = None,
        read_node: NodeId | None = None,
    ) -> AsyncIterator[Client]:
        """Open a client whose connections use the network links of one site.

        Args:
            site: The site to connect from.
            timeout: The request timeout, in seconds.
            rng: Randomness for jitter and the session.
            read_node: The node to use for follower reads, or None to read from the leader.
        """
        current = replace(self.file, nodes=tuple(self._entries[node] for node in self.nodes))
        if self.network_kind == "direct":
            context = service.open_client(current, timeout=timeout, rng=rng, near=read_node)
        else:
            transport = _SiteTransport(self, self.sites[site])
            context = service.open_client(
                current, timeout=timeout, transport_for=lambda _: transport, rng=rng, near=read_node
            )
        async with context as client:
            yield client

    # --- status -----------------------------------------------------------------------------------

    async def statuses(
        self,
        timeout: float = STATUS_TIMEOUT_S,  # noqa: ASYNC109 - returns None instead of canceling
    ) -> dict[NodeId, dict[str, Any] | None]:
        """Return each node's status, or None for a node that does not respond."""
        responses: dict[NodeId, dict[str, Any] | None] = dict.fromkeys(self.nodes)

        async def fetch_status(node: NodeId) -> None:
            url = self._entries[node].url
            try:
                status = await service.node_status(url, cluster=self.file.cluster, timeout=timeout)
            except NoReplicaReachable:
                return
            # Otherwise a replacement node has reused the address.
            if status["node"] == node or self._is_self_healing:
                responses[node] = status

        async with trio.open_nursery() as nursery:
            for node in self.processes.running:
                if node in responses:
                    nursery.start_soon(fetch_status, node)
        return responses

    @property
    def unexpected_exits(self) -> dict[NodeId, str]:
        """The exit status and log tail of each node that exited unexpectedly."""
        exit_codes = {node: self.processes.exit_status(node) for node in self.processes.running}
        current = {
            n: self._exit_report(n, status)
            for n, status in exit_codes.items()
            if status is not None
        }
        return self._exit_reports | current

    def record_exit(self, node: NodeId, status: int) -> None:
        """Record an unexpected exit. Called by the code that reaped the process."""
        self._exit_reports[node] = self._exit_report(node, status)

    def _exit_report(self, node: NodeId, status: int) -> str:
        return (
            f"node {node} exited unexpectedly with status {status}\n{self.processes.log_tail(node)}"
        )

    async def leader(self) -> NodeId | None:
        """Return the self-reported leader with the highest ballot, or None."""
        return find_leader(await self.statuses())

    async def wait_for_leader(
        self,
        timeout: float,  # noqa: ASYNC109 - raises an error with the cluster's state
    ) -> NodeId:
        """Wait until a majority of nodes follows one leader, and return it.

        Raises:
            ClusterFailed: The timeout expired.
        """
        statuses: dict[NodeId, dict[str, Any] | None] = {}
        with trio.move_on_after(timeout):
            while True:
                statuses = await self.statuses()
                leader = find_leader(statuses)
                if leader is not None and _has_majority(leader, statuses):
                    return leader
                await trio.sleep(POLL_INTERVAL_S)
        raise ClusterFailed(f"no leader within {timeout:g} s: {_format_statuses(statuses)}")

    async def wait_for_convergence(
        self,
        timeout: float,  # noqa: ASYNC109 - raises an error with the cluster's state
    ) -> str:
        """Wait until all nodes have applied the same slots, and return their state digest.

        Raises:
            ClusterFailed: The timeout expired, or the digests differ.
        """
        statuses: dict[NodeId, dict[str, Any] | None] = {}
        with trio.move_on_after(timeout):
            while True:
                statuses = await self.statuses(timeout)
                rows = [status for status in statuses.values() if status is not None]
                slots = {row["applied_through"] for row in rows}
                digests = {row["digest"] for row in rows}
                # If its state is large, a node reports the digest only after the node has been
                # idle.
                if len(rows) == len(self.nodes) and len(slots) == 1 and "" not in digests:
                    if len(digests) > 1:
                        break
                    return str(digests.pop())
                await trio.sleep(POLL_INTERVAL_S)
        raise ClusterFailed(
            f"the nodes did not converge to one state: {_format_statuses(statuses)}"
        )


def find_leader(statuses: Mapping[NodeId, dict[str, Any] | None]) -> NodeId | None:
    """Return the self-reported leader with the highest ballot, or None."""
    leaders = [
        (_parse_ballot(status), node)
        for node, status in statuses.items()
        if status is not None and status["role"] == "leader"
    ]
    return max(leaders)[1] if leaders else None


def _parse_ballot(status: Mapping[str, Any]) -> tuple[int, ...]:
    return tuple(int(part) for part in str(status["ballot"]).split("."))


def _has_majority(leader: NodeId, statuses: Mapping[NodeId, dict[str, Any] | None]) -> bool:
    leader_status = statuses[leader]
    followers = [
        s for s in statuses.values() if leader_status and s and s["leader"] == leader_status["node"]
    ]
    return 2 * len(followers) > len(statuses)


def _format_statuses(statuses: Mapping[NodeId, dict[str, Any] | None]) -> str:
    rows = []
    for node, status in statuses.items():
        if status is None:
            rows.append(f"node {node} does not respond")
        else:
            names = ("role", "ballot", "applied_through", "digest")
            details = ", ".join(f"{name} {str(status[name])[:16]}" for name in names)
            rows.append(f"node {node}: {details}, peers {status['peers']}")
    return "; ".join(rows) or "no node was queried"


class _SiteTransport:
    """A transport that routes every known address of a node through one site's links."""

    def __init__(self, cluster: LiveCluster, site: Endpoint) -> None:
        network = cluster.network
        self.routes: dict[str, str] = {}
        for entry in cluster.file.nodes:
            scheme, node = _parse_scheme(entry.url), entry.id
            route = _format_url(scheme, network.address(site, node))
            dialers = [node_endpoint(other) for other in cluster.nodes]
            node_addresses = [
                network.listen_address(node),
                *(network.address(dialer, node) for dialer in dialers),
            ]
            self.routes.update((_format_url(scheme, address), route) for address in node_addresses)
        self._inner = transports.transport_for(route)
        self.schemes = self._inner.schemes

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """Connect to the node through the site's link."""
        return await self._inner.connect(self.routes[url], doorbell, nursery)

    def listen(self, *_: Any) -> Any:
        """Raise, because clients do not accept connections."""
        raise NotImplementedError("clients do not listen")


def _format_url(scheme: str, address: tuple[str, int]) -> str:
    return f"{scheme}://{address[0]}:{address[1]}"


def _parse_scheme(url: str) -> str:
    return url.partition(":")[0]


# --- setup ----------------------------------------------------------------------------------------


@asynccontextmanager
async def open_cluster(
    directory: Path,
    *,
    machines: Mapping[str, str],
    replicas: int = 3,
    program: NodeProgram = "serve",
    network: NetworkKind = "proxy",
    sites: int = 2,
    transport: Literal["tcp", "ws"] = "tcp",
    timing: Timing | None = None,
    rng: random.Random | None = None,
    with_edges: bool = False,
    gateways: int = 0,
    frequent_snapshots: bool = False,
) -> AsyncIterator[LiveCluster]:
    """Bootstrap a cluster and run its nodes for the duration of the context.

    Logs and data remain in ``directory`` afterward.

    Args:
        directory: The run's directory, in which ``cluster/`` and ``logs/`` are created.
        machines: The ``module:Class`` of each state machine, by name.
        replicas: Number of nodes.
        program: The node program. Disk and clock faults require "node".
        network: The network type. Adding and wiping nodes requires "direct".
        sites: Number of client sites. Only the proxy network distinguishes them.
        transport: The scheme of the nodes' URLs.
        timing: The timing settings, or None for the defaults.
        rng: Randomness for network delay and loss.
        with_edges: Whether each site has an edge.
        gateways: Number of etcd gateways.
        frequent_snapshots: Whether to keep the logs short. The direct network always does.

    Raises:
        NetworkUnsupported: This machine does not support the network type.
        ReplicaProcessFailed: A node did not start.
    """
    file = cluster_file.bootstrap_cluster(
        directory / "cluster",
        replicas=replicas,
        machines={**DEFAULT_MACHINES, **machines} if program == "peers" else machines,
        transport=transport,
        base_port=free_base_port(replicas),
    )
    file = replace(file, timing=timing or file.timing)
    if program == "node":
        file = replace(file, limits=SMALL_LIMITS, serving=TEST_NODE_OPTIONS)
    if frequent_snapshots or network == "direct":
        file = replace(file, limits=with_frequent_snapshots(file.limits))
    logs = directory / "logs"
    logs.mkdir(parents=True, exist_ok=True)
    async with AsyncExitStack() as stack:
        reaper = stack.enter_context(Reaper())
        rng = rng or random.Random(secrets.randbits(64))
        if network == "namespaces":
            namespaces = stack.enter_context(_managed_namespaces(tuple(file.urls), reaper))
            file = _with_listen_addresses(file, namespaces)
            links: Network = namespaces
        elif network == "direct":
            links = DirectNetwork(_listen_addresses(file))
        else:
            addresses = _listen_addresses(file)
            endpoints = [site_endpoint(site) for site in range(sites)]
            links = await stack.enter_async_context(open_proxy(addresses, endpoints, rng))
        files = (
            _create_node_directories(file) if program == "peers" else _write_node_files(file, links)
        )
        processes = await stack.enter_async_context(
            replica_processes(
                _make_command_factory(program, file, files, links),
                logs,
                on_start=reaper.register,
                accepts_requests=program == "node",
            )
        )
        await processes.start_all(tuple(file.urls))
        cluster = LiveCluster(
            file, processes, links, network, sites, files, self_healing=program == "peers"
        )
        if with_edges:
            routes = [_SiteTransport(cluster, site).routes for site in cluster.sites]
            context = open_edges(file, routes, logs / "edges", reaper.register)
            cluster.edges = await stack.enter_async_context(context)
        if gateways:
            # The bootstrap file lacks the addresses that namespaces assign.
            config = file.path.with_name("gateways.toml")
            config.write_text(cluster_file.dump(file), encoding="utf-8")
            cluster.gateways = await stack.enter_async_context(
                open_gateways(gateways, config, logs / "gateways", reaper.register)
            )
        yield cluster


@contextmanager
def _managed_namespaces(nodes: Sequence[NodeId], reaper: Reaper) -> Iterator[Network]:
    with open_namespaces(nodes) as namespaces:
        reaper.add_cleanup(namespaces.cleanup_commands())
        yield namespaces


def _listen_addresses(file: ClusterFile) -> dict[NodeId, tuple[str, int]]:
    return {node: ("127.0.0.1", int(url.rpartition(":")[2])) for node, url in file.urls.items()}


def _with_listen_addresses(file: ClusterFile, network: Network) -> ClusterFile:
    """Return the cluster file with the listen addresses that the network assigns."""
    nodes = [
        replace(entry, url=_format_url(_parse_scheme(entry.url), network.listen_address(entry.id)))
        for entry in file.nodes
    ]
    return replace(file, nodes=tuple(nodes))


def _write_node_files(file: ClusterFile, network: Network) -> dict[NodeId, Path]:
    """Write one cluster file per node, with peer addresses that route through its links."""
    paths = {}
    for me in file.urls:
        nodes = [
            entry
            if entry.id == me
            else replace(
                entry,
                url=_format_url(
                    _parse_scheme(entry.url), network.address(node_endpoint(me), entry.id)
                ),
            )
            for entry in file.nodes
        ]
        path = file.path.with_name(f"node-{me}.toml")
        text = cluster_file.dump(replace(file, nodes=tuple(nodes)))
        path.write_text(text, encoding="utf-8")
        paths[me] = path
    return paths


def _create_node_directories(file: ClusterFile) -> dict[NodeId, Path]:
    """Give each node a directory of its own, with its log and the cluster file."""
    paths = {}
    for entry in file.nodes:
        path = paths[entry.id] = file.path.parent / f"disk-{entry.id}" / file.path.name
        path.parent.mkdir()
        file.data_directory(entry.id).rename(path.parent / entry.data)
        path.write_text(cluster_file.dump(file), encoding="utf-8")
    return paths


def _make_command_factory(
    program: NodeProgram, file: ClusterFile, files: Mapping[NodeId, Path], network: Network
) -> CommandFactory:
    def build_command(node: NodeId) -> Sequence[str]:
        if program == "serve":
            command = serve_command(files[node])(node)
        elif program == "peers":
            command = [
                *(sys.executable, "-m", "paxos.cli", "serve", "--data", str(files[node].parent)),
                *("--url", file.urls[node], "--peers", ",".join(file.urls.values())),
                *(f"--machine={name}={spec}" for name, spec in file.machines.items()),
            ]
        else:
            base_command = [sys.executable, "-m", "jepsen_like.live.node"]
            command = [*base_command, "--config", str(files[node]), "--node", str(node)]
        prefix = network.prefix(node)
        # A namespace's address is not loopback, but its bridge leads to no other machine.
        return [*prefix, "env", f"{PLAINTEXT_VARIABLE}=1", *command] if prefix else command

    return build_command
