"""An edge site during an outage: it reads, reboots, writes, sends sales, and then uploads it all.

A cluster of three replicas and the edge run in this process, connected by WebSocket with TLS.
"""

import tempfile
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from pathlib import Path

import trio
from sales import RecordSale

import paxos
from paxos import cluster, open_edge, typed
from paxos.cluster.credentials import transports_of
from paxos.testing.processes import free_base_port


class Link:
    """The site's link to the cluster: a transport that can be disconnected."""

    schemes: tuple[str, ...] = ("wss",)

    def __init__(self, transport_for):
        self.transport_for, self.is_cut, self.channels = transport_for, False, []

    async def connect(self, url, doorbell, nursery):
        if self.is_cut:
            raise paxos.TransportError("the link is cut")
        channel = await self.transport_for(url).connect(url, doorbell, nursery)
        self.channels.append((channel, doorbell))
        return channel

    def listen(self, url, doorbell, accept):
        return self.transport_for(url).listen(url, doorbell, accept)

    def cut(self):
        self.is_cut = True
        for channel, poller in self.channels:
            channel.close()
            poller.wake(channel)


async def main(directory: Path) -> None:
    file = cluster.bootstrap_cluster(
        directory / "cloud",
        replicas=3,
        machines={"config": "statemachines.edge_config:EdgeConfig", "shop": "sales:machine"},
        transport="ws",
        base_port=free_base_port(3),
        secure=True,
    )
    link = Link(transports_of(file))
    send_result, results = trio.open_memory_channel(10)

    def site():
        return open_edge(
            file,
            directory / "site-7",
            scope=["site-7/"],
            listen="tcp://127.0.0.1:0",
            on_result=send_result.send_nowait,
            transport_for=lambda url: link,
        )

    async with AsyncExitStack() as cloud:
        for node in file.urls:
            await cloud.enter_async_context(paxos.open_node(file, node))
        config = (await cloud.enter_async_context(paxos.open_client(file))).config
        await config.put("site-7/fps", 25)
        await config.put("site-7/codec", "h264")

        async with site() as edge:
            link.cut()
            await config.put("site-7/codec", "av1")  # the site misses this change
            for _ in range(3):
                codec = await edge.client.config.get("site-7/codec", max_age=3600)
                print(f"without a link: codec {codec.value}, at most {codec.age:.1f} s old")
                await trio.sleep(1)
            for item in ("lamp", "piano"):
                await typed.Client(edge.client, "shop").send(RecordSale(item, datetime.now(UTC)))

        async with site() as edge:
            settings = edge.client.config
            print("rebooted without a link: fps", (await settings.get("site-7/fps")).value)
            await settings.put("site-7/fps", 30)
            await settings.put("site-7/codec", "h265")
            shop = typed.Client(edge.client, "shop")
            receipt = await shop.send(RecordSale("lamp", datetime.now(UTC)))
            link.is_cut = False
            for _ in range(2):
                write = await results.receive()
                print("applied:" if write.applied else "conflict:", write.wanted)
            print("lamps sold:", await receipt.result())
            for rejection in await shop.rejections():
                print("rejected:", rejection.command(RecordSale).item, "-", rejection.reason)
        for entry in await config.list("site-7/"):
            if "/.edge/" not in entry.key:
                print("the cluster has", entry.key, entry.value)


with tempfile.TemporaryDirectory() as directory:
    trio.run(main, Path(directory))
