"""Edge sites of a live run: processes of ``paxos edge``, each behind the links of one site.

An edge learns from the cluster where its replicas are, and would go around a link that is cut. So
it dials out through a proxy, which leads over its site's links whatever address it is asked for.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from jepsen_like.workload.staleness import OFFERS, SCOPE
from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile
from paxos.edge.follower import MACHINE
from paxos.edge.relay_proxy import COPY, RelayProxy
from paxos.errors import RequestRefused
from paxos.exception_groups import plain_errors
from paxos.testing.processes import ReplicaProcesses, free_base_port, replica_processes
from statemachines.config_copy.requests import about_query, decode_about
from statemachines.edge_config.client import EdgeConfigClient
from transports import address

POLL_S = 0.1
FRESH_S = 10.0
"""An edge that has its link is never older."""


class LiveEdges:
    """The edges of a run, numbered like their sites. Made by ``open_edges``."""

    def __init__(self, file: ClusterFile, processes: ReplicaProcesses, urls: Sequence[str]) -> None:
        self._file = file
        self.processes = processes
        self.urls = urls

    @property
    def ended_alone(self) -> list[str]:
        """How edges ended that nobody killed, and their last words."""
        return [
            f"edge {edge} ended by itself with status {status}\n{self.processes.log_tail(edge)}"
            for edge in self.processes.running
            if (status := self.processes.ended(edge)) is not None
        ]

    async def wait_level(self) -> None:
        """Wait until each edge has found the cluster, and no write waits there."""
        for url in self.urls:
            async with service.open_client([url]) as edge:
                while True:
                    try:
                        about = await edge.read(MACHINE, about_query(), max_age=FRESH_S)
                    except RequestRefused:
                        continue  # it has not found the cluster yet
                    if not decode_about(about.data).waiting:
                        break
                    await trio.sleep(POLL_S)

    async def arrived(self) -> dict[str, list[int]]:
        """Return the edges' writes, as often as the cluster has applied each, or kept it aside."""
        applied: list[int] = []
        kept: list[int] = []
        async with service.open_client(self._file) as client:
            async for item in EdgeConfigClient(client).items(SCOPE):
                if item.key.startswith(OFFERS):
                    applied += [int(item.value)] * item.version
                elif "/conflicts/" in item.key and item.value.isdigit():
                    kept += [int(item.value)] * item.version
        return {"applied": applied, "kept": kept}


@asynccontextmanager
async def open_edges(
    file: ClusterFile,
    doors: Sequence[Mapping[str, str]],
    logs: Path,
    started: Callable[[int], None],
) -> AsyncIterator[LiveEdges]:
    """Run an edge for each site inside the context.

    Args:
        file: Of the cluster; the edges' data comes to lie beside it.
        doors: For each site: by any URL of a replica, the one that leads there over its links.
        logs: Gets what they say.
        started: Called with the id of each new process.

    Raises:
        ReplicaProcessFailed: One did not start.
    """
    sites, port = range(len(doors)), free_base_port(len(doors))
    urls = [f"tcp://127.0.0.1:{port + site}" for site in sites]
    homes = [file.path.with_name(f"edge-{site}") for site in sites]

    def command_for(site: int) -> list[str]:
        return [
            *(sys.executable, "-m", "paxos.cli", "edge", "--upstream", f"{homes[site]}.toml"),
            *("--scope", SCOPE, "--data", str(homes[site]), "--listen", urls[site]),
        ]

    await trio.Path(logs).mkdir()
    with plain_errors():
        async with trio.open_nursery() as nursery:
            for home, ways in zip(homes, doors, strict=True):
                proxy = await nursery.start(_passage(ways).run, "tcp://127.0.0.1:0")
                serving = replace(file.serving, connect_proxy=proxy.replace("tcp", "http"))
                text = cluster_file.dump(replace(file, serving=serving))
                await trio.Path(f"{home}.toml").write_text(text, encoding="utf-8")
            async with replica_processes(command_for, logs, started=started) as processes:
                await processes.start_all(sites)
                yield LiveEdges(file, processes, urls)
            nursery.cancel_scope.cancel()


def _passage(doors: Mapping[str, str]) -> RelayProxy:
    async def dial(scheme: str, url: str, _: address.Address, limit_s: float) -> trio.SocketStream:
        return await address.dial(url, address.parse(doors[url], scheme), limit_s)

    return RelayProxy(COPY, doors.keys, lambda scheme: partial(dial, scheme))
