"""Nodes that reach each other through a WebSocket proxy that forwards only whole messages."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial

import pytest
import trio
from trio_websocket import ConnectionClosed, connect_websocket_url, serve_websocket

import paxos
from paxos import cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.testing.processes import free_base_port
from tests.waiting import until

BYTES_PER_S = 500_000
VALUE = "x" * 900_000
"""As one message, it would silence a link for more than three election timeouts."""


class MessageProxy:
    """A reverse proxy with a rate limit on each direction of each connection."""

    def __init__(self, nursery):
        self.forwarded_bytes = 0
        self._nursery = nursery

    async def listen(self, upstream_url):
        """Return a URL that leads to ``upstream_url``."""
        handler = partial(self._handle, upstream_url)
        server = await self._nursery.start(serve_websocket, handler, "127.0.0.1", 0, None)
        return f"ws://127.0.0.1:{server.port}"

    async def _handle(self, upstream_url, request):
        try:
            upstream = await connect_websocket_url(self._nursery, upstream_url)
        except OSError:  # the node has not started yet
            await request.reject(502)
            return
        downstream = await request.accept()
        self._nursery.start_soon(self._forward, upstream, downstream)
        await self._forward(downstream, upstream)

    async def _forward(self, source, sink):
        with suppress(ConnectionClosed):
            while True:
                message = await source.get_message()
                await trio.sleep(len(message) / BYTES_PER_S)
                self.forwarded_bytes += len(message)
                await sink.send_message(message)
        await sink.aclose()


@pytest.mark.slow
async def test_large_write_through_a_slow_proxy_keeps_the_leader_and_a_lock(tmp_path):
    direct = cluster.bootstrap_cluster(
        tmp_path / "cluster",
        replicas=3,
        machines=DEFAULT_MACHINES,
        transport="ws",
        base_port=free_base_port(3),
    )
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        stack.callback(nursery.cancel_scope.cancel)
        proxy = MessageProxy(nursery)
        entries = [replace(entry, url=await proxy.listen(entry.url)) for entry in direct.nodes]
        proxied = replace(direct, nodes=tuple(entries))
        nodes = [
            await stack.enter_async_context(paxos.open_node(proxied, node, url=url))
            for node, url in direct.urls.items()
        ]
        holder = await stack.enter_async_context(paxos.open_client(proxied))

        def ballots():
            return {node.replica.acceptor.promised for node in nodes}

        async with holder.lock("job"):  # raises if the lock is lost
            await until(lambda: len(ballots()) == 1, "all nodes follow one leader")
            before = ballots()
            (leader,) = (node for node in nodes if node.is_leader)
            await leader.client.config.put("large", VALUE)
            await until(lambda: proxy.forwarded_bytes > 2 * len(VALUE), "both followers have it")
            await holder.config.put("small", 1)
            assert ballots() == before
