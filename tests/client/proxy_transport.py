"""A transport that reaches nodes at other URLs than their own."""

import trio

import transports
from paxos.net.poller import Poller
from paxos.transport import Channel, Transport, TransportError


class ProxyTransport:
    """Maps one proxy URL to each node. The members' own URLs are unreachable."""

    def __init__(self, inside: dict[int, str]) -> None:
        self.inside = {f"memory://door-{node}": url for node, url in inside.items()}
        self.dialled: list[str] = []

    def transport_for(self, _url: str) -> Transport:
        return self  # type: ignore[return-value]

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        self.dialled.append(url)
        if url not in self.inside:
            raise TransportError(f"{url}: nobody knows the way")
        inner = self.inside[url]
        return await transports.transport_for(inner).connect(inner, doorbell, nursery)
