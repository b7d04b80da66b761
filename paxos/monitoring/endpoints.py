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
from paxos.fleet.backlog import describe_send_queue
from paxos.logging.setup import NodeLog, logger
from paxos.monitoring.audience import Audience
from paxos.monitoring.http import HttpServer, Page
from paxos.monitoring.page import load_page
from paxos.runtime.options import NodeOptions
from paxos.support.exception_groups import unwrap_groups
from paxos.support.url_secrets import hide_url_secrets
from transports.address import parse

if TYPE_CHECKING:
    from paxos.monitoring.dashboard import Backlogs, Dashboard
    from paxos.monitoring.metrics import PrometheusCollector
    from paxos.runtime.reporting.metrics import NodeMetrics

NO_PROMETHEUS_MESSAGE = (
    "metrics require prometheus_client; install it with: pip install 'multipaxos[metrics]'"
)


class NodeEndpoints:
    """The handlers of the health, readiness and metrics endpoints.

    Args:
        get_metrics: Returns the node's current metrics without blocking.
        metrics: Renders the metrics, or None if ``prometheus_client`` is not installed.
        wait_reason: Returns why the node has not joined its cluster yet, or an empty string.
        backlogs: Returns the ready tasks without blocking.
    """

    def __init__(
        self,
        get_metrics: Callable[[], NodeMetrics],
        metrics: PrometheusCollector | None,
        wait_reason: Callable[[], str] = lambda: "",
        backlogs: Callable[[], Backlogs] = dict,
    ) -> None:
        self._get_wait_reason = wait_reason
        self._get_backlogs = backlogs
        self._get_metrics = get_metrics
        self._collector = metrics
        self._limiter = trio.CapacityLimiter(1)

    async def health(self) -> Page:
        """Liveness probe: always return 200. Restarting an offline edge would not help it."""
        edge = self._get_metrics().runtime.edge
        return Page(200, b"ok\n" if edge is None else f"ok\n{_format_edge_status(edge)}".encode())

    async def readiness(self) -> Page:
        """Readiness probe: return 200 if the node can serve clients, else 503 with the reason."""
        if reason := self._get_wait_reason():
            return _waiting_page(reason)
        reason = not_ready_reason(self._get_metrics())
        return Page(503, f"{reason}\n".encode()) if reason else Page(200, b"ready\n")

    async def metrics(self) -> Page:
        """Return the metrics in the Prometheus text format."""
        if self._collector is None:
            return Page(501, f"{NO_PROMETHEUS_MESSAGE}\n".encode())
        text = await trio.to_thread.run_sync(
            self._collector.text,
            self._get_metrics(),
            self._get_backlogs(),
            abandon_on_cancel=True,  # a hung disk blocks at most one thread
            limiter=self._limiter,
        )
        return Page(200, text, self._collector.kind)


def _waiting_page(reason: str) -> Page:
    """Return the reason. It can quote a peer or an error, so other machines get a fixed text."""
    page = Page(503, f"{hide_url_secrets(reason)}\n".encode())
    return page._replace(public_text=b"waiting; the node's log says why\n")


def _format_edge_status(edge: Mapping[str, Any]) -> str:
    uplink_down_text = f"down ({edge['trouble']['cause'] if edge['trouble'] else 'connecting'})"
    upload_refused_text = (
        f" (refused: {edge['upload_trouble']['cause']})" if edge["upload_trouble"] else ""
    )
    staleness = "unknown" if edge["age_s"] is None else f"{edge['age_s']:.1f} s"
    return (
        f"uplink: {'up' if edge['connected'] else uplink_down_text}\n"
        f"staleness: {staleness}\n"
        f"pending writes: {edge['pending_writes']}{upload_refused_text}\n"
    ) + "".join(f"{describe_send_queue(queue)}\n" for queue in edge["send_queues"])


def not_ready_reason(metrics: NodeMetrics) -> str:
    """Return why a node cannot serve clients, or an empty string if it is ready."""
    replica, runtime = metrics
    if (wait := replica.level_raise) and wait.reason and not wait.is_delegated:
        return wait.reason
    if runtime.edge is not None:
        return "" if runtime.edge["has_copy"] else "no copy yet"
    if replica.removed or runtime.removal is not None:
        return "removed from the cluster"
    if runtime.fetch_progress is not None:
        return "fetching a snapshot"
    if not replica.leader:
        return "no leader"
    return ""


@asynccontextmanager
async def serve_endpoints(
    address: str,
    get_metrics: Callable[[], NodeMetrics],
    directory: Path | None,
    node: NodeId,
    cluster: Dashboard,
    wait_reason: Callable[[], str],
    options: NodeOptions,
) -> AsyncIterator[str]:
    """Serve a node's HTTP endpoints for the duration of the context, and yield their URL.

    Args:
        address: The host and port to listen on.
        get_metrics: Returns the node's current metrics without blocking.
        directory: The node's data directory, or None if its log is not on disk.
        node: The node's ID, for logging.
        cluster: The dashboard.
        wait_reason: See ``NodeEndpoints``.
        options: The settings that say who sees the dashboard.

    Raises:
        TransportError: Listening on the address failed.
    """
    log = logger(node=node)
    metrics = _try_create_collector(directory)
    if metrics is None:
        log.warning("no metrics", code="metrics_unavailable", why=NO_PROMETHEUS_MESSAGE)
    pages = NodeEndpoints(get_metrics, metrics, wait_reason, cluster.backlogs)
    server = HttpServer(
        {
            "/": cluster.page,
            "/status.json": cluster.document,
            "/metrics": pages.metrics,
            "/healthz": pages.health,
            "/readyz": pages.readiness,
        },
        log,
        _audience(options),
    )
    async with _listen(server, address, log) as url:
        yield url


def serve_startup_endpoints(
    address: str, reason: Callable[[], str], options: NodeOptions
) -> AbstractAsyncContextManager[str]:
    """Serve the endpoints of a node that has no log yet. It is alive, but not ready.

    Raises:
        TransportError: Listening on the address failed.
    """

    async def liveness() -> Page:
        return Page(200, b"ok\n")

    async def not_ready() -> Page:
        return _waiting_page(reason())

    html = load_page()

    async def dashboard() -> Page:
        return html._replace(status=503)  # its script shows the reason, and later the cluster

    log = logger()
    pages = {
        "/": dashboard,
        "/status.json": not_ready,
        "/metrics": not_ready,
        "/healthz": liveness,
        "/readyz": not_ready,
    }
    return _listen(HttpServer(dict(pages), log, _audience(options)), address, log)


def _audience(options: NodeOptions) -> Audience:
    is_shared = options.http_values in ("names", "show")
    return Audience(("/metrics", "/healthz", "/readyz"), is_shared, options.origins)


@asynccontextmanager
async def _listen(server: HttpServer, address: str, log: NodeLog) -> AsyncIterator[str]:
    with unwrap_groups():
        async with trio.open_nursery() as nursery:
            url = await nursery.start(server.run, parse(f"http://{address}", "http"))
            log.info("monitoring", code="monitoring", url=url)
            yield url
            nursery.cancel_scope.cancel()


def _try_create_collector(directory: Path | None) -> PrometheusCollector | None:
    try:
        from paxos.monitoring.metrics import PrometheusCollector
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] != "prometheus_client":
            raise
        return None
    return PrometheusCollector(directory)
