"""The cluster of an application test: which processes are its nodes, and their disks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn, cast

from jepsen_like.sim.rng import stream
from jepsen_like.world.cluster import CLUSTER_ID, make_cluster, node_url, simulate_options
from jepsen_like.world.process import NotSimulated, Process
from jepsen_like.world.simulation import Simulation
from paxos.cluster import ClusterFile
from paxos.core.ids import NodeId
from paxos.service import StartOptions
from paxos.storage.base import Identity, Storage, StorageFailed
from paxos.testing.storage_fixtures import StorageFixture

NODE_COUNT = 3
"""The number of nodes for an application that embeds none."""

_SNAPSHOT_PROBABILITY = 0.5
"""The share of seeds whose nodes take snapshots and compact their logs within a short test."""


class Nodes:
    """The ``Placement`` of an application test.

    The first process that opens a node decides the cluster: it and its fellow instances are the
    voters. Clients may start earlier, because the nodes' URLs are fixed.

    Args:
        simulation: The run.
        make_fixture: Creates a node's disk.
        get_instances: Returns the names of the processes that were started together with one.
        on_open: Called with the options of each node that starts.

    Attributes:
        hosts: The names of the processes that are nodes, in the order of the node IDs.
        setups: For each host, the last process that has opened a node, and how it did.
        has_clients: Whether any process has opened a client.
    """

    def __init__(
        self,
        simulation: Simulation,
        make_fixture: Callable[[], StorageFixture],
        get_instances: Callable[[Process], Sequence[str]],
        on_open: Callable[[StartOptions], None],
    ) -> None:
        self.hosts: list[str] = []
        self.setups: dict[str, tuple[Process, ClusterFile, StartOptions]] = {}
        self.has_clients = False
        self._simulation, self._make_fixture = simulation, make_fixture
        self._get_instances, self._on_open = get_instances, on_open
        self._disks: dict[NodeId, StorageFixture] = {}
        self._storages: dict[NodeId, _FencedStorage] = {}

    def place_client(self, target: Any, near: str | int | None) -> tuple[Any, str | None]:
        """See ``Placement``. A ``near`` that names no simulated node stands for the last one."""
        self.has_clients = True
        urls = [node_url(node) for node in range(1, (len(self.hosts) or NODE_COUNT) + 1)]
        if isinstance(near, int):
            near = node_url(near)
        if not (isinstance(target, ClusterFile) and target.cluster == CLUSTER_ID):
            target = urls  # an embedded node's client keeps its own
        return target, near if near is None or near in urls else urls[-1]

    def place_node(
        self, process: Process, options: StartOptions
    ) -> tuple[ClusterFile, NodeId, StartOptions]:
        """See ``Placement``."""
        if not self.hosts:
            self.hosts += self._get_instances(process)
        if process.name not in self.hosts:
            raise process.refuse(
                f"a node of its own, although {', '.join(self.hosts)} already form the cluster",
                "if your application embeds its nodes, omit machines=, and start them all with one"
                " call of world.serve or world.start. Other processes use paxos.open_client",
            )
        node = self.hosts.index(process.name) + 1
        if node in self._storages and self._storages[node].is_open:
            raise process.refuse("a second node", "open one node in each process")
        cluster = self._make_cluster()
        if node not in self._disks:
            self._disks[node] = self._make_fixture()
        disk = self._disks[node]
        self._storages[node] = storage = _fence(disk.open(), cluster.identity(node))
        process.on_kill.append(partial(storage.crash, disk))
        self.setups[process.name] = process, cluster, options
        self._on_open(options)
        clock = self._simulation.read_wall_clock_us
        return cluster, node, simulate_options(options, process, cast("Storage", storage), clock)

    def check_started(self) -> None:
        """Raise ``NotSimulated`` if there are clients, but no node that they could reach."""
        if self.has_clients and not self.hosts:
            raise NotSimulated(
                "a client was opened, but no process has opened a node. Pass your state machines,"
                ' as in app_test(machines={"shop": machine}), or machines={} for only the built-in'
                " ones"
            )

    def _make_cluster(self) -> ClusterFile:
        cluster, rng = make_cluster("v" * len(self.hosts)), stream(self._simulation.seed, "cluster")
        if rng.random() >= _SNAPSHOT_PROBABILITY:
            return cluster
        limits = replace(cluster.limits, snapshot_entries=rng.choice((8, 30)), kept_entries=4)
        return replace(cluster, limits=limits)


class _FencedStorage:
    """A fixture's log, which a killed node can no longer use, not even to close it.

    Its tasks are only cancelled, so they would otherwise shut down cleanly. The log also takes the
    node's identity, because all fixtures have the same one.
    """

    def __init__(self, storage: Storage, identity: Identity) -> None:
        self.identity = identity
        self.is_open = True
        self._storage = storage

    def crash(self, disk: StorageFixture, is_power_cut: bool) -> None:
        if self.is_open:
            self.is_open = False
            (disk.power_cut if is_power_cut else disk.kill)()

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._storage.close()

    def _forward(self, name: str) -> Any:
        value = getattr(self._storage, name)
        return value if self.is_open or not callable(value) else _refuse_call


def _refuse_call(*_: object) -> NoReturn:
    raise StorageFailed("the process was killed")


def _fence(storage: Storage, identity: Identity) -> _FencedStorage:
    # A class with the storage's own attributes, because a node looks there for optional interfaces.
    attributes = {
        name: property(partial(_FencedStorage._forward, name=name))
        for name in dir(storage)
        if not name.startswith("_") and name not in ("identity", "close", "is_open", "crash")
    }
    fenced: _FencedStorage = type("FencedStorage", (_FencedStorage,), attributes)(storage, identity)
    return fenced
