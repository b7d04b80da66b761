"""The pytest fixture ``paxos_edge``, which gives a test an edge that can go offline.

Every pytest run imports this module, so it loads the library only once a test uses the fixture.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from jepsen_like.harness.node_fixture import EmptyNode, close_abandoned

if TYPE_CHECKING:
    from jepsen_like.harness.uplink import Uplink
    from paxos.embedding.node_thread import BlockingNode


class EmptyEdge:
    """The value of the fixture ``paxos_edge``: an edge of ``paxos_node``, which is not running.

    Attributes:
        data: The edge's data directory.
        url: The URL at which the site's programs reach the edge.
    """

    def __init__(self, upstream: str, data: Path, cleanup: ExitStack) -> None:
        self.data = data
        self.url = f"{upstream}-edge"
        self._upstream, self._cleanup = upstream, cleanup
        self._uplink: Uplink | None = None

    def start(self, scope: Sequence[str], **options: Any) -> BlockingNode:
        """Run the edge until the end of the test, and point ``open_client()`` at it.

        Start the node first. A client that was opened before stays with the node.

        Args:
            scope: The key prefixes to follow.
            options: Further arguments of ``open_edge``, such as ``site`` or ``rules``.

        Raises:
            RuntimeError: The node is not running, so the first synchronization would never end.
        """
        from jepsen_like.harness.uplink import Uplink
        from paxos.blocking import open_edge

        if not Path(self._upstream.removeprefix("unix://")).exists():
            raise RuntimeError("the edge needs its cluster: call paxos_node.start(machines) first")
        self._uplink = uplink = Uplink()
        edge = open_edge(
            [self._upstream],
            self.data,
            scope=scope,
            listen=self.url,
            transport_for=lambda _: uplink,
            **options,
        )
        self._cleanup.enter_context(edge)
        self._cleanup.enter_context(pytest.MonkeyPatch.context()).setenv("PAXOS_PEERS", self.url)
        self._cleanup.callback(close_abandoned, self.url)
        return edge

    @contextmanager
    def offline(self) -> Iterator[None]:
        """Cut the edge off from the cluster within the block. Afterwards it reconnects by itself.

        Raises:
            RuntimeError: The edge is not running.
        """
        if self._uplink is None:
            raise RuntimeError("the edge is not running: call paxos_edge.start(scope) first")
        with self._uplink.cut():
            yield


@pytest.fixture
def paxos_edge(
    paxos_node: EmptyNode, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[EmptyEdge]:
    """Provide an edge of ``paxos_node``. Call ``paxos_edge.start(scope)`` once that node runs."""
    with ExitStack() as cleanup:
        yield EmptyEdge(paxos_node.url, tmp_path_factory.mktemp("paxos-edge") / "data", cleanup)
