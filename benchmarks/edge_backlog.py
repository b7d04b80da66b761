"""A site's backlog of sent commands: its memory, a restart, and its upload over a slow link.

``python -m benchmarks.edge_backlog [--commands N ...] [--json FILE]`` starts three replicas of
``examples/sales.py`` and one edge. With the link down, it sends N sales, kills the edge and
restarts it. It then brings the link up, and times the upload. Meanwhile another client writes a
setting of the site five times a second, and waits for it at the edge.

The link is a relay in this process, with one rate limit for all connections in each direction.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from statistics import median

import trio

import paxos
from benchmarks.support.children import HOST, ClusterFailed, free_ports
from benchmarks.support.cluster import Cluster, temporary_cluster, write_results
from benchmarks.support.machine import description, rss_mib
from benchmarks.support.progress import log_progress
from examples.sales import RecordSale
from paxos import typed
from paxos.core.client.events import Done
from statemachines.common.send_format import EDGE_MACHINE, Kind, decode_status, encode_request
from statemachines.typed.requests.base import Encoding, encode

DELAY_S = 0.1
"""The link's delay in each direction."""
BYTES_PER_S = 10_000_000 / 8
ITEMS = 1000
"""How many different items are sold."""
FILL_BATCH = 500
PROBE_INTERVAL_S = 0.2


@dataclass(frozen=True, slots=True)
class Figures:
    """The results for one backlog.

    Attributes:
        commands: Its length.
        idle_mib: The edge's memory before the first command.
        peak_mib: The most memory that either process of the edge has used.
        restart_s: From the start of the process after SIGKILL until it is ready.
        drain_s: From the link's return until no command is pending.
        link_use: The bytes uploaded, as a fraction of what the link could carry in that time.
        write_ms, download_ms: The median and the worst time of the other client's write, and from
            then until the edge had the setting.
        elections: How many ballots the cluster has gone through.
    """

    commands: int
    idle_mib: float
    peak_mib: float
    restart_s: float
    drain_s: float
    link_use: float
    write_ms: tuple[float, float]
    download_ms: tuple[float, float]
    elections: int


@dataclass(frozen=True, slots=True)
class Results:
    """The figures of all backlogs."""

    backlogs: list[Figures]


class Direction:
    """One direction of the link."""

    def __init__(self) -> None:
        self.carried_bytes = 0
        self._free_at = 0.0

    async def carry(self, source: trio.SocketStream, sink: trio.SocketStream) -> None:
        """Forward one connection's bytes until it ends."""
        send, receive = trio.open_memory_channel[tuple[float, bytes]](10_000)

        async def deliver() -> None:
            async for arrival, data in receive:
                await trio.sleep_until(arrival)
                await sink.send_all(data)

        async with trio.open_nursery() as nursery, send:
            nursery.start_soon(deliver)
            while data := await source.receive_some(8192):
                self.carried_bytes += len(data)
                self._free_at = max(self._free_at, trio.current_time()) + len(data) / BYTES_PER_S
                await send.send((self._free_at + DELAY_S, data))


class Link:
    """The site's link. It refuses connections while it is down."""

    def __init__(self) -> None:
        self.up, self.down = Direction(), Direction()
        self.is_up = True

    async def serve(self, port: int, edge: trio.SocketStream) -> None:
        """Connect the edge to the replica at a port."""
        if not self.is_up:
            return
        try:
            async with (
                await trio.open_tcp_stream(HOST, port) as replica,
                trio.open_nursery() as both,
            ):
                both.start_soon(self.down.carry, replica, edge)
                await self.up.carry(edge, replica)
                both.cancel_scope.cancel()
        except* trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the edge was killed


class Site:
    """The edge's process."""

    def __init__(self, cluster: Cluster, port: int, port_offset: int) -> None:
        self.url = f"tcp://{HOST}:{port}"
        self.peak_mib = 0.0
        self._owned = cluster.owned
        self._command = [sys.executable, "-m", "benchmarks.workers.edge_backlog"]
        self._command += [",".join(urls_of(cluster)), "edge", self.url, str(port_offset)]
        self.process: subprocess.Popen[str]

    async def start(self) -> None:
        """Start the process, and wait until it is ready."""
        self.process = self._owned.talk(self._command)
        assert self.process.stdout is not None
        if not await trio.to_thread.run_sync(self.process.stdout.readline):
            raise ClusterFailed(f"the edge did not start: {self._owned.last_log_lines()}")

    def kill(self) -> None:
        """End the process with SIGKILL."""
        self.peak_mib = max(self.peak_mib, rss_mib(self.process.pid, peak=True))
        self._owned.end(self.process)


def urls_of(cluster: Cluster) -> list[str]:
    """Return the replicas' URLs."""
    return [f"tcp://{HOST}:{port}" for port in cluster.ports[:-1]]


async def fill(url: str, count: int) -> None:
    """Send sales as ``typed.Client.send`` does, but many in one request, to save time."""
    async with paxos.open_client(url, timeout=60) as client:
        for start in range(0, count, FILL_BATCH):
            numbers = range(start, min(count, start + FILL_BATCH))
            sales = [RecordSale(f"item {n % ITEMS}", datetime.now(UTC)) for n in numbers]
            commands = [encode_request(Kind.SEND, "shop", encode(s, Encoding.EXACT)) for s in sales]
            outcomes = await client.submit_many(EDGE_MACHINE, commands)
            if failures := [each for each in outcomes if not isinstance(each, Done)]:
                raise ClusterFailed(f"the edge refused a sale: {failures[0]}")


async def count_pending(edge: paxos.Client) -> int:
    """Return the length of the backlog."""
    return decode_status((await edge.read(EDGE_MACHINE, encode_request(Kind.STATUS))).data)[
        0
    ].pending


async def read_probe(edge: paxos.Client) -> int:
    """Return the revision of the probe's setting at the edge, or 0."""
    return max((entry.revision for entry in await edge.config.list("site/probe")), default=0)


async def probe(
    cloud: paxos.Client, edge: paxos.Client, writes: list[float], downloads: list[float]
) -> None:
    """Time a write at the cluster and its way to the edge, until cancelled."""
    while True:
        started_at = time.perf_counter()
        revision = (await cloud.config.put("site/probe", len(writes))).revision
        written_at = time.perf_counter()
        writes.append((written_at - started_at) * 1000)
        while await read_probe(edge) < revision:  # noqa: ASYNC110 - a poll adds little
            await trio.sleep(0.02)
        downloads.append((time.perf_counter() - written_at) * 1000)
        await trio.sleep(PROBE_INTERVAL_S)


async def measure(cluster: Cluster, count: int) -> Figures:
    """Measure one backlog."""
    first_ballot = cluster.serve_all()["ballot"]
    *link_ports, edge_port = free_ports(4)
    link, site = Link(), Site(cluster, edge_port, link_ports[0] - cluster.ports[0])
    writes: list[float] = []
    downloads: list[float] = []
    async with trio.open_nursery() as nursery:
        for link_port, port in zip(link_ports, cluster.ports, strict=False):
            await nursery.start(
                partial(trio.serve_tcp, host=HOST), partial(link.serve, port), link_port
            )
        await site.start()
        site.kill()
        link.is_up = False
        await site.start()
        idle_mib = rss_mib(site.process.pid)
        log_progress(f"sending {count:,} commands")
        await fill(site.url, count)
        site.kill()
        started_at = time.perf_counter()
        await site.start()
        restart_s = time.perf_counter() - started_at
        async with (
            paxos.open_client(site.url) as edge,
            paxos.open_client(urls_of(cluster)) as cloud,
        ):
            if (pending := await count_pending(edge)) != count:
                raise ClusterFailed(f"the edge has {pending} commands after its restart")
            log_progress("uploading")
            link.is_up, started_at = True, time.perf_counter()
            async with trio.open_nursery() as probes:
                while (pending := await count_pending(edge)) > 0:
                    if pending < count and not probes.child_tasks:
                        probes.start_soon(probe, cloud, edge, writes, downloads)
                    await trio.sleep(0.1)
                drain_s = time.perf_counter() - started_at
                probes.cancel_scope.cancel()
            sold = await typed.Client(cloud, "shop").submit(RecordSale("item 0", datetime.now(UTC)))
        if sold != len(range(0, count, ITEMS)) + 1:
            raise ClusterFailed(f"the cluster counts {sold - 1} sales of the first item")
        site.kill()
        nursery.cancel_scope.cancel()
    rounds = [
        int(each.split(".")[0]) for each in (first_ballot, cluster.wait_for_leader()["ballot"])
    ]
    return Figures(
        count,
        idle_mib,
        site.peak_mib,
        restart_s,
        drain_s,
        link.up.carried_bytes / (drain_s * BYTES_PER_S),
        (median(writes or [0]), max(writes, default=0)),
        (median(downloads or [0]), max(downloads, default=0)),
        rounds[1] - rounds[0],
    )


def format_table(backlogs: Sequence[Figures]) -> str:
    """Return the figures as a Markdown table, with a column for each backlog."""
    rows = {
        "commands in the backlog": lambda each: f"{each.commands:,}",
        "edge's memory when idle, MiB": lambda each: f"{each.idle_mib:.0f}",
        "its peak, MiB": lambda each: f"{each.peak_mib:.0f}",
        "restart after SIGKILL, s": lambda each: f"{each.restart_s:.1f}",
        "upload, s": lambda each: f"{each.drain_s:.0f}",
        "commands per second": lambda each: f"{each.commands / each.drain_s:,.0f}",
        "share of the link's rate": lambda each: f"{each.link_use:.0%}",
        "another client's write, ms (worst)": lambda each: "{:.0f} ({:.0f})".format(*each.write_ms),
        "its way to the edge, ms (worst)": lambda each: "{:.0f} ({:.0f})".format(*each.download_ms),
        "elections": lambda each: str(each.elections),
    }
    lines = [f"| {name} | {' | '.join(map(cell, backlogs))} |" for name, cell in rows.items()]
    return "\n".join([lines[0], "|---|" + "--:|" * len(backlogs), *lines[1:]])


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print its table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commands", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--json", type=Path, help="also write the results to this file")
    options = parser.parse_args(arguments)
    machine_options = ("--machine", "shop=examples.sales:machine")
    backlogs = []
    for count in options.commands:
        with temporary_cluster("edge-backlog", 3, None, options=machine_options) as cluster:
            backlogs.append(trio.run(measure, cluster, count))
            machine = description(cluster.directory)
    print(format_table(backlogs))
    if options.json:
        write_results(options.json, machine, Results(backlogs))


if __name__ == "__main__":
    main()
