"""A node's HTTP endpoints: ``/metrics``, ``/healthz``, ``/readyz`` and the dashboard.

The event loop only collects the values. The metrics are rendered in a worker thread.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from paxos.core.ids import NodeId
from paxos.exception_groups import plain_errors
from paxos.logging.setup import NodeLog, logger
from paxos.monitoring.http import HttpServer, Page
from transports.address import parse

if TYPE_CHECKING:
    from paxos.monitoring.dashboard import Backlogs, ClusterPage
    from paxos.monitoring.metrics import StatusMetrics
    from paxos.runtime.metrics import NodeMetrics

NO_CLIENT_LIBRARY = (
    "metrics require prometheus_client; install it with: pip install 'multipaxos[metrics]'"
)


class NodePages:
    """The handlers of the health, readiness and metrics endpoints.

    Args:
        figures: Returns the node's current metrics without blocking.
        metrics: Renders the metrics, or None if ``prometheus_client`` is not installed.
        why_waiting: Returns why the node has not joined its cluster yet, or an empty string.
        backlogs: Returns the ready tasks without blocking.
    """

    def __init__(
        self,
        figures: Callable[[], NodeMetrics],
        metrics: StatusMetrics | None,
        why_waiting: Callable[[], str] = lambda: "",
        backlogs: Callable[[], Backlogs] = dict,
    ) -> None:
        self._why_waiting = why_waiting
        self._backlogs = backlogs
        self._figures = figures
        self._metrics = metrics
        self._one_at_a_time = trio.CapacityLimiter(1)

    async def health(self) -> Page:
        """Liveness probe: always return 200. Restarting an offline edge would not help it."""
        edge = self._figures().shell.edge
        return Page(200, b"ok\n" if edge is None else f"ok\n{_edge_text(edge)}".encode())

    async def readiness(self) -> Page:
        """Readiness probe: return 200 if the node can serve clients, else 503 with the reason."""
        why = self._why_waiting() or why_not_ready(self._figures())
        return Page(503, f"{why}\n".encode()) if why else Page(200, b"ready\n")

    async def metrics(self) -> Page:
        """Return the metrics in the Prometheus text format."""
        if self._metrics is None:
            return Page(501, f"{NO_CLIENT_LIBRARY}\n".encode())
        text = await trio.to_thread.run_sync(
            self._metrics.text,
            self._figures(),
            self._backlogs(),
            abandon_on_cancel=True,  # a hung disk blocks at most one thread
            limiter=self._one_at_a_time,
        )
        return Page(200, text, self._metrics.kind)


def _edge_text(edge: Mapping[str, Any]) -> str:
    down = f"down ({edge['trouble']['cause'] if edge['trouble'] else 'connecting'})"
    refused = f" (refused: {edge['upload_trouble']['cause']})" if edge["upload_trouble"] else ""
    staleness = "unknown" if edge["age_s"] is None else f"{edge['age_s']:.1f} s"
    return (
        f"uplink: {'up' if edge['connected'] else down}\n"
        f"staleness: {staleness}\n"
        f"pending writes: {edge['pending_writes']}{refused}\n"
    )


def why_not_ready(figures: NodeMetrics) -> str:
    """Return why a node cannot serve clients, or an empty string if it is ready."""
    replica, shell = figures
    if shell.edge is not None:
        return "" if shell.edge["has_copy"] else "no copy yet"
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
    why_waiting: Callable[[], str] = lambda: "",
) -> AsyncIterator[str]:
    """Serve a node's HTTP endpoints for the duration of the context, and yield their URL.

    Args:
        where: The host and port to listen on.
        figures: Returns the node's current metrics without blocking.
        directory: The node's data directory, or None if its log is not on disk.
        node: The node's ID, for logging.
        cluster: The dashboard.
        why_waiting: See ``NodePages``.

    Raises:
        TransportError: Listening on the address failed.
    """
    log = logger(node=node)
    metrics = _metrics_or_none(directory)
    if metrics is None:
        log.warning("no metrics", why=NO_CLIENT_LIBRARY)
    pages = NodePages(figures, metrics, why_waiting, cluster.backlogs)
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
    async with _listening(server, where, log) as url:
        yield url


def waiting(where: str, reason: Callable[[], str]) -> AbstractAsyncContextManager[str]:
    """Serve the endpoints of a node that has no log yet. It is alive, but not ready.

    Raises:
        TransportError: Listening on the address failed.
    """

    async def alive() -> Page:
        return Page(200, b"ok\n")

    async def not_ready() -> Page:
        return Page(503, f"{reason()}\n".encode())

    log = logger()
    pages = {"/": not_ready, "/metrics": not_ready, "/healthz": alive, "/readyz": not_ready}
    return _listening(HttpServer(dict(pages), log), where, log)


@asynccontextmanager
async def _listening(server: HttpServer, where: str, log: NodeLog) -> AsyncIterator[str]:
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
