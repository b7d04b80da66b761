"""The edge of ``benchmarks.edge_backlog``, which reaches each replica through a port of the link.

Arguments: the replicas' URLs, the data directory, the listen URL, and what to add to their ports.
"""

from __future__ import annotations

import sys
from functools import partial

import trio

import paxos
import transports
from transports import address


async def main(urls: str, data: str, listen: str, port_offset: str) -> None:
    """Run the edge until the process is killed."""

    async def dial(url: str, target: address.Address, timeout_s: float) -> trio.SocketStream:
        link = address.Address(target.host, target.port + int(port_offset))
        return await address.dial(url, link, timeout_s)

    async with paxos.open_edge(
        urls,
        data,
        scope=["site/"],
        listen=listen,
        transport_for=partial(transports.transport_for, dial=dial),
    ):
        print("ready", flush=True)
        await trio.sleep_forever()


if __name__ == "__main__":
    trio.run(partial(main, *sys.argv[1:]))
