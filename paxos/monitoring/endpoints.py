"""The pages of one node over HTTP: ``/metrics``, ``/healthz``, ``/readyz``, and its cluster's.

Owns what the first three mean. The node's task only hands out its figures; the text is made in a
thread.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from paxos.core.ids import NodeId
from paxos.exception_groups import plain_errors
from paxos.logging.setup import logger
from paxos.monitoring.http import HttpServer, Page
from transports.address import parse

if TYPE_CHECKING:
    from paxos.monitoring.dashboard import ClusterPage
    from paxos.monitoring.metrics import StatusMetrics
    from paxos.runtime.metrics import NodeMetrics

NO_CLIENT_LIBRARY = (
    "metrics need a library that is not installed; install it with: pip install"
    " 'multipaxos[metrics]'"
)


class NodePages:
    """What a node's pages say.

    Args:
        figures: Returns those of the node, at once.
        metrics: Makes the metrics; None where their library is not installed.
    """

    def __init__(self, figures: Callable[[], NodeMetrics], metrics: StatusMetrics | None) -> None:
        self._figures = figures
        self._metrics = metrics
        self._one_at_a_time = trio.CapacityLimiter(1)

    async def health(self) -> Page:
        """Say that the process works: it has answered."""
        return Page(200, b"ok\n")

    async def readiness(self) -> Page:
        """Say whether the node serves clients, or why not."""
        why = why_not_ready(self._figures())
        return Page(503, f"{why}\n".encode()) if why else Page(200, b"ready\n")

    async def metrics(self) -> Page:
        """Return the metrics."""
        if self._metrics is None:
            return Page(501, f"{NO_CLIENT_LIBRARY}\n".encode())
        text = await trio.to_thread.run_sync(
            self._metrics.text,
            self._figures(),
            abandon_on_cancel=True,  # a disk that does not answer holds up one thread, no more
            limiter=self._one_at_a_time,
        )
        return Page(200, text, self._metrics.kind)


def why_not_ready(figures: NodeMetrics) -> str:
    """Return why a node does not serve clients; empty if it does."""
    replica, shell = figures
    if replica.removed or shell.removal is not None:
        return "removed from the cluster"
    if shell.fetching is not None:
        return "fetching a snapshot"
    if not replica.leader:
        return "no leader"
    return ""


@asynccontextmanager
async def serving(
    where: str,
    figures: Callable[[], NodeMetrics],
    directory: Path | None,
    node: NodeId,
    cluster: ClusterPage,
) -> AsyncIterator[str]:
    """Serve the pages of a node inside the context, whose value is their URL.

    Args:
        where: Host and port to listen on.
        figures: Returns those of the node, at once.
        directory: Its data directory; None if its log is not on a disk.
        node: Its id, for the log.
        cluster: What it shows of the whole cluster.

    Raises:
        TransportError: The address cannot be listened on.
    """
    log = logger(node=node)
    metrics = _metrics_or_none(directory)
    if metrics is None:
        log.warning("no metrics", why=NO_CLIENT_LIBRARY)
    pages = NodePages(figures, metrics)
    server = HttpServer(
        {
            "/": cluster.page,
            "/status.json": cluster.document,
            "/metrics": pages.metrics,
            "/healthz": pages.health,
            "/readyz": pages.readiness,
        },
        log,
    )
    with plain_errors():
        async with trio.open_nursery() as nursery:
            url = await nursery.start(server.run, parse(f"http://{where}", "http"))
            log.info("monitoring", url=url)
            yield url
            nursery.cancel_scope.cancel()


def _metrics_or_none(directory: Path | None) -> StatusMetrics | None:
    try:
        from paxos.monitoring.metrics import StatusMetrics
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] != "prometheus_client":
            raise
        return None
    return StatusMetrics(directory)
