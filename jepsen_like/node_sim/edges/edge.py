"""An edge's host, which assembles the parts of ``paxos.open_edge`` around a simulated disk.

``open_edge`` itself keeps its view of the upstream in real files. Here, each connection goes to the
cluster that is current when it is opened.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Final
from unittest import mock

import trio

import paxos
from jepsen_like.node_sim.edges.cluster import Cluster
from jepsen_like.node_sim.edges.run import QUIET_TIMING, EdgeRun
from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.votes import SMALL_LIMITS
from jepsen_like.world.cluster import make_cluster
from jepsen_like.world.process import Process
from paxos import service
from paxos.client.client import Client
from paxos.core.state_machine import Stamp
from paxos.edge import reporting, send_gate, staleness
from paxos.edge.conflicts import RULES, Rules, UploadResult
from paxos.edge.disk_budget import DiskUsage
from paxos.edge.follower import CONFIG_MACHINE, Follower
from paxos.edge.forwarder import UpstreamForwarder
from paxos.edge.send_gate import SendGate
from paxos.edge.staleness import EdgeStalenessTracker, elapsed_us
from paxos.edge.uplink import Uplink
from paxos.edge.upstream import find_routes
from paxos.edge.upstream_view import UpstreamView
from paxos.logging.setup import logger
from paxos.runtime.node import Node
from paxos.security.errors import CredentialsInvalid
from paxos.support import simulation
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config.format import EdgeConfigLimits

DOWNLOAD_BYTES_PER_S: Final = 2000
"""An edge's download rate in bytes per second, at which a download can outlast the history."""

EDGE_LIMITS: Final = EdgeConfigLimits(answer_items_max=3, keep_revisions=200)

AMPLE_QUEUE_BYTES: Final = 2**30
"""The size of a queue that never needs the space of settled commands."""

_WATCH_SILENCE_S: Final = 3600.0


@contextmanager
def simulating_edges(run: EdgeRun) -> Iterator[None]:
    """Replace what an edge reads from the system: randomness, suspensions and its free space."""
    secrets = SimpleNamespace(
        token_bytes=simulation.random_bytes,
        token_hex=lambda count: simulation.random_bytes(count).hex(),
    )

    def measure_disk(_: object) -> DiskUsage:
        return DiskUsage(0 if "disk nearly full" in run.current.data.faults else 2**40, 0, ())

    with (
        mock.patch("trio.to_thread.run_sync", simulation.run_in_thread),
        mock.patch.object(staleness, "read_suspended_us", lambda: 0),
        mock.patch.object(reporting, "secrets", secrets),
        mock.patch.multiple(
            send_gate, secrets=secrets, measure_disk=measure_disk, DISK_CHECK_INTERVAL_S=15.0
        ),
    ):
        yield


class _StalenessChecker(EdgeStalenessTracker):
    """A staleness tracker that runs an edge's checks whenever the reported age drops."""

    def __init__(self, edge: Edge) -> None:
        super().__init__("", edge.run.read_wall_clock_us)
        self._edge = edge

    def mark_synced(self, timestamp: int) -> None:
        super().mark_synced(timestamp)
        self._edge.check_staleness(self.age(elapsed_us(), 0))


class Edge(Host):
    """An edge, in all its lives.

    Args:
        run: The run.
        site: The name of its site and of its host.
        get_cluster: Returns the cluster to follow.
        queue_bytes_max: The size limit of its send queues.
        original: The edge whose data directory is copied for this one, if any.

    Attributes:
        machine: Its state, with every command that it has applied in any life.
        faults: The names of the faults that are active.
        results: Every ``UploadResult`` that the edge has reported.
        on_applied: Called once for each command of its log that succeeds.
        on_connect: Called with each new client of a cluster.
        check_staleness: Called with the reported staleness in microseconds, whenever it drops.
    """

    restart_delay_s = 3.0

    def __init__(
        self,
        run: EdgeRun,
        site: str,
        get_cluster: Callable[[], Cluster],
        queue_bytes_max: int = AMPLE_QUEUE_BYTES,
        original: Edge | None = None,
    ) -> None:
        self.run, self.site, self.queue_bytes_max = run, site, queue_bytes_max
        self.get_cluster = get_cluster
        self.scope = (f"{site}/", "shared/", "defaults/")
        self.machine = ConfigCopy(EDGE_LIMITS)
        self.faults: set[str] = set()
        self.results: list[UploadResult] = []
        self.on_applied: Callable[[bytes], None] = lambda _: None
        self.on_connect: Callable[[Client, Cluster], None] = lambda *_: None
        self.check_staleness: Callable[[int], None] = lambda _: None
        self._rules = Rules({"shared/": run.rng.choice(sorted(RULES))})
        self._position = (0, 0)  # of the last command that ``on_applied`` has seen
        limits = replace(SMALL_LIMITS, snapshot_entries=run.rng.choice((50, 1000)), kept_entries=0)
        file = replace(make_cluster("v"), limits=limits, timing=QUIET_TIMING)
        super().__init__(run, file, 1, site, original)
        self.url = f"memory://{site}"
        if original is not None:
            self._position = original._position
            self.machine.restore(original.machine.snapshot())

    async def serve(self, process: Process) -> None:
        """See ``Host``."""
        process.data, machine, log = self, ConfigCopy(EDGE_LIMITS), logger(node="edge")
        self.run.observe(machine, partial(self._observe, machine))
        tracker, directory = _StalenessChecker(self), self.cluster.data_directory(1)
        gate = SendGate(directory, machine, self.queue_bytes_max, log)
        view = UpstreamView(find_routes([self.url], "", process.transport_for), directory, log)

        def prepare(node: Node) -> None:
            self.run.share_clock(node)
            node.extensions.forwarder = UpstreamForwarder(node, CONFIG_MACHINE, gate, view)
            node.set_staleness_tracker(tracker)

        options = service.StartOptions(machines={CONFIG_MACHINE: machine})
        options = self.make_options(process, options)
        async with (
            service.run_from_file(
                self.cluster, 1, options, url=f"{self.url}-starting", prepare=prepare
            ) as node,
            trio.open_nursery() as nursery,
        ):
            self.on_started(process, node)
            await node.wait_applied(self._position[0])
            self.machine = machine
            await node.listen(self.url, nursery)
            nursery.start_soon(gate.run, self.connect)
            async with self.connect() as local:
                follower = Follower(
                    partial(self._connect_to_cluster, process),
                    None,
                    self.scope,
                    site=self.site,
                    name="edge",
                    local=local,
                    rate=DOWNLOAD_BYTES_PER_S,
                    staleness=tracker,
                    uplink=Uplink(log),
                    log=log,
                    rng=process.rng,
                    rules=self._rules,
                    on_result=self.results.append,
                )
                await follower.run()

    def connect(self) -> AbstractAsyncContextManager[Client]:
        """Open a client of the edge."""
        return paxos.open_client([self.url], watch_silence=_WATCH_SILENCE_S)

    def _observe(self, machine: ConfigCopy, command: bytes, at: Stamp) -> None:
        if (at.slot, at.position) > self._position:  # otherwise it is a replay
            self.machine, self._position = machine, (at.slot, at.position)
            self.on_applied(command)

    @asynccontextmanager
    async def _connect_to_cluster(self, process: Process) -> AsyncIterator[Client]:
        if "bad certificate" in self.faults:
            raise CredentialsInvalid("certificate has expired")
        cluster = self.get_cluster()
        async with cluster.connect(process.transport_for) as client:
            self.on_connect(client, cluster)
            yield client
