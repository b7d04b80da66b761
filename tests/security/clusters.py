"""Bootstrap and open a single-node mutual TLS cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import paxos
from paxos import cluster as cluster_file
from paxos.cluster import ClusterFile
from paxos.testing.processes import free_base_port

MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


def found(directory: Path) -> ClusterFile:
    port = free_base_port(1)
    return cluster_file.bootstrap_cluster(
        directory, replicas=1, machines=MACHINES, base_port=port, secure=True
    )


def node_of(file: ClusterFile) -> Any:
    return paxos.open_node(file, 1)
