"""The edge sites of a live run: one ``paxos edge`` process per site.

An edge discovers the nodes' addresses from the cluster, which would let it bypass a cut link. It
therefore connects through a proxy that applies the site's network faults to every address.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from jepsen_like.workload.staleness import EDGE_WRITE_PREFIX, SITE_KEY_PREFIX
from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile
from paxos.edge.follower import CONFIG_MACHINE
from paxos.edge.relay_proxy import LOCAL_COPY_ADDRESS, RelayProxy
from paxos.errors import RequestRefused
from paxos.support.exception_groups import unwrap_groups
from paxos.testing.processes import ReplicaProcesses, free_base_port, replica_processes
from statemachines.config_copy.requests import decode_status, status_query
from statemachines.edge_config.client import EdgeConfigClient
from transports import address

POLL_INTERVAL_S = 0.1
STALENESS_MAX_S = 10.0
"""The maximum staleness that the workload allows for a connected edge."""


class EdgeFleet:
    """The edges of a run, indexed by site. Created by ``open_edges``."""

    def __init__(self, file: ClusterFile, processes: ReplicaProcesses, urls: Sequence[str]) -> None:
        self._file = file
        self.processes = processes
        self.urls = urls

    @property
    def unexpected_exits(self) -> list[str]:
        """The exit status and log tail of each edge that exited unexpectedly."""
        return [
            f"edge {edge} exited unexpectedly with status {status}\n{self.processes.log_tail(edge)}"
            for edge in self.processes.running
            if (status := self.processes.exit_status(edge)) is not None
        ]

    async def wait_for_sync(self) -> None:
        """Wait until every edge is connected to the cluster and has no pending writes."""
        for url in self.urls:
            async with service.open_client([url]) as edge:
                while True:
                    try:
                        status = await edge.read(
                            CONFIG_MACHINE, status_query(), max_age=STALENESS_MAX_S
                        )
                    except RequestRefused:
                        continue  # the edge has not reached the cluster yet
                    if not decode_status(status.data).pending_count:
                        break
                    await trio.sleep(POLL_INTERVAL_S)

    async def uploaded_writes(self) -> dict[str, list[int]]:
        """Return the edge writes that were applied or saved as conflicts, including duplicates."""
        applied: list[int] = []
        conflicts: list[int] = []
        async with service.open_client(self._file) as client:
            async for item in EdgeConfigClient(client).items(SITE_KEY_PREFIX):
                if item.key.startswith(EDGE_WRITE_PREFIX):
                    applied += [int(item.value)] * item.version
                elif "/conflicts/" in item.key and item.value.isdigit():
                    conflicts += [int(item.value)] * item.version
        return {"applied": applied, "kept": conflicts}


@asynccontextmanager
async def open_edges(
    file: ClusterFile,
    routes: Sequence[Mapping[str, str]],
    logs: Path,
    on_start: Callable[[int], None],
) -> AsyncIterator[EdgeFleet]:
    """Run one edge per site for the duration of the context.

    Args:
        file: The cluster file. Edge data is stored next to it.
        routes: For each site, a map from each node URL to the proxy URL of that site's link.
        logs: The directory for the edges' logs.
        on_start: Called with the PID of each new process.

    Raises:
        ReplicaProcessFailed: An edge did not start.
    """
    sites, port = range(len(routes)), free_base_port(len(routes))
    urls = [f"tcp://127.0.0.1:{port + site}" for site in sites]
    directories = [file.path.with_name(f"edge-{site}") for site in sites]

    def build_command(site: int) -> list[str]:
        return [
            *(sys.executable, "-m", "paxos.cli", "edge", "--upstream", f"{directories[site]}.toml"),
            *("--scope", SITE_KEY_PREFIX, "--data", str(directories[site]), "--listen", urls[site]),
        ]

    await trio.Path(logs).mkdir()
    with unwrap_groups():
        async with trio.open_nursery() as nursery:
            for directory, site_routes in zip(directories, routes, strict=True):
                proxy = await nursery.start(_make_relay_proxy(site_routes).run, "tcp://127.0.0.1:0")
                options = replace(file.serving, connect_proxy=proxy.replace("tcp", "http"))
                text = cluster_file.dump(replace(file, serving=options))
                await trio.Path(f"{directory}.toml").write_text(text, encoding="utf-8")
            async with replica_processes(build_command, logs, on_start=on_start) as processes:
                await processes.start_all(sites)
                yield EdgeFleet(file, processes, urls)
            nursery.cancel_scope.cancel()


def _make_relay_proxy(routes: Mapping[str, str]) -> RelayProxy:
    async def dial(
        scheme: str, url: str, _: address.Address, timeout_s: float
    ) -> trio.SocketStream:
        return await address.dial(url, address.parse(routes[url], scheme), timeout_s)

    return RelayProxy(LOCAL_COPY_ADDRESS, routes.keys, lambda scheme: partial(dial, scheme))
