"""A node process with fault points: ``python -m jepsen_like.live.node --config F --node N``.

It assembles the production components as ``paxos serve`` does, but with a faulty disk and clock. It
reads fault requests from standard input and writes responses to standard output, one JSON object
per line. It exits when standard input closes, which means that the parent is gone.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

import click
import trio

from jepsen_like.live.fault_points import FaultController, FaultyDisk
from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster import ClusterFile
from paxos.core.errors import PaxosError
from paxos.logging import setup as log_setup
from paxos.storage.disk import RealDisk
from paxos.storage.segments import open_segments
from paxos.support.exception_groups import unwrap_groups

SEGMENT_BYTES = 256 * 1024
"""A node notices a full disk only when it needs a new segment, so segments are small here."""


@click.command()
@click.option("--config", "config_file", type=click.Path(path_type=Path), required=True)
@click.option("--node", type=int, required=True, metavar="N", help="The node ID.")
@click.option("--segment-bytes", type=int, default=SEGMENT_BYTES, show_default=True)
def main(config_file: Path, node: int, segment_bytes: int) -> None:
    """Run one node with fault injection until standard input closes."""
    log_setup.configure("console", "info")
    controller = FaultController()
    try:
        cluster = cluster_file.load(config_file)
        with unwrap_groups():
            trio.run(_serve, cluster, node, segment_bytes, controller, clock=controller.clock)
    except PaxosError as error:
        raise click.ClickException(f"{type(error).__name__}: {error}") from error


async def _serve(
    cluster: ClusterFile, node: int, segment_bytes: int, controller: FaultController
) -> None:
    storage = await trio.to_thread.run_sync(
        lambda: open_segments(
            cluster.data_directory(node),
            cluster.identity(node),
            segment_bytes=segment_bytes,
            disk=FaultyDisk(RealDisk(), controller.disk),
        )
    )
    async with (
        service.run_from_file(
            cluster,
            node,
            service.StartOptions(storage=storage, wall_clock_us=controller.clock.wall_us),
        ) as running,
        trio.open_nursery() as nursery,
    ):
        _write_line(
            {
                "event": "ready",
                "node": running.id,
                "listen": running.url,
                "applied_through": running.applied_through,
            }
        )
        nursery.start_soon(_stop_on_signal, nursery.cancel_scope)
        await _serve_fault_requests(controller)
        nursery.cancel_scope.cancel()


async def _stop_on_signal(scope: trio.CancelScope) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async for _ in signals:
            scope.cancel()


async def _serve_fault_requests(controller: FaultController) -> None:
    """Handle fault requests until standard input closes."""
    buffer = b""
    async with trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())) as requests:
        async for chunk in requests:
            *lines, buffer = (buffer + chunk).split(b"\n")
            for line in lines:
                request: dict[str, Any] = json.loads(line)
                _write_line({"number": request.get("number"), **controller.apply(request)})


def _write_line(line: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
