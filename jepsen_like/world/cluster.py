"""The cluster file of simulated nodes, and the options with which each of them starts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from jepsen_like.world.process import Process
from paxos.cluster import ClusterFile, NodeEntry
from paxos.cluster.model import PartName
from paxos.core.config import FEATURE
from paxos.core.ids import NodeId
from paxos.service import StartOptions
from paxos.storage.base import Storage

CLUSTER_ID = "5" * 32

_PATH = Path("/dev/null/cluster.toml")
"""No directory can exist beside it, so a node writes no real file."""

_PARTS: dict[str, PartName] = {"v": "voter", "w": "witness", "l": "learner"}


def node_url(node: NodeId) -> str:
    """Return the URL of a simulated node, whichever process runs it."""
    return f"memory://node-{node}"


def node_entry(node: NodeId) -> NodeEntry:
    """Return a node's entry in the cluster file."""
    return NodeEntry(node, node_url(node), f"node-{node}", incarnation=node)


def make_cluster(shape: str) -> ClusterFile:
    """Return a cluster with default settings, and a voter, witness or learner for each initial."""
    nodes = tuple(replace(node_entry(n), part=_PARTS[each]) for n, each in enumerate(shape, 1))
    return ClusterFile(_PATH, CLUSTER_ID, nodes, {}, storage="memory", feature=FEATURE)


class ClientPlacement:
    """The ``Placement`` of a run whose clients name their own nodes."""

    def place_client(self, target: Any, near: str | int | None) -> tuple[Any, str | None]:
        """See ``Placement``."""
        return target, node_url(near) if isinstance(near, int) else near

    def place_node(
        self, process: Process, options: StartOptions
    ) -> tuple[ClusterFile, NodeId, StartOptions]:
        """See ``Placement``. A subclass may give a process a node."""
        raise process.refuse("paxos.open_node", "this run has no node for it")


def simulate_options(
    options: StartOptions, process: Process, storage: Storage, wall_clock_us: Callable[[], int]
) -> StartOptions:
    """Return a node's options with the process's network, and with a disk and a clock."""
    return replace(
        options,
        storage=storage,
        transport_for=process.node_transport.select,
        rng=None,
        wall_clock_us=wall_clock_us,
        exit_on_failure=False,
    )
