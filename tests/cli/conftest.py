"""Clusters of real processes, shared within a module because starting one takes a second.

None outlives its module: three idle replicas use a tenth of a core.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.replicas import Replicas, replicas
from tests.cli.workers import Worker, worker


@pytest.fixture(scope="module")
def tcp_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    """Three replicas over TCP. Tests use keys of their own and leave all replicas running."""
    with replicas(tmp_path_factory.mktemp("tcp") / "cluster") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        cluster.leader()
        yield cluster


@pytest.fixture(scope="module")
def ws_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    """The same over WebSocket."""
    with replicas(tmp_path_factory.mktemp("ws") / "cluster", "ws") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        cluster.leader()
        yield cluster


@pytest.fixture
def fresh_cluster(tmp_path: Path) -> Iterator[Replicas]:
    """Three replicas that a test may kill."""
    with replicas(tmp_path / "cluster") as cluster:
        cluster.start(*cluster.nodes)
        cluster.leader()
        yield cluster


@pytest.fixture(scope="module")
def task_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    """Three replicas over TCP for tests with workers, whose reports keep the cluster busy."""
    with replicas(tmp_path_factory.mktemp("tasks") / "cluster") as cluster:
        cluster.keep_leader_stable()
        cluster.start(*cluster.nodes)
        cluster.leader()
        yield cluster


@pytest.fixture(scope="module")
def edge_1(task_cluster: Replicas, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    """The worker edge-1, which runs each payload as a shell script and returns its output."""
    options = ["--kind", "edge", "--label", "gpu=yes", "--capacity", "8", "--exec", "sh"]
    with worker(task_cluster, tmp_path_factory.mktemp("workers"), "edge-1", *options) as running:
        yield running


@pytest.fixture(params=["tcp", "ws"])
def cluster(request: pytest.FixtureRequest) -> Replicas:
    """The TCP cluster and the WebSocket cluster in turn."""
    found = request.getfixturevalue(f"{request.param}_cluster")
    assert isinstance(found, Replicas)
    return found
