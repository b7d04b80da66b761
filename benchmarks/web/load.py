"""The HTTP load, and the check of the rows that it leaves."""

from __future__ import annotations

import asyncio
import json
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import asdict, replace

from benchmarks.support.children import HOST, ClusterFailed
from benchmarks.web.shop import OWNERS, ROWS, initial_item

GET_SHARE, PAGE_SHARE = 0.7, 0.2
"""The other requests are updates."""

TIMEOUT_S = 60

_GET = "GET {} HTTP/1.1\r\nHost: shop\r\n\r\n"
_LIKE = (
    "POST /items/{} HTTP/1.1\r\nHost: shop\r\nContent-Type: application/json\r\n"
    'Content-Length: 8\r\n\r\n{{"by":1}}'
)


@asynccontextmanager
async def _connect(port: int) -> AsyncIterator[Callable[[str], Awaitable[bytes]]]:
    """Yield a function that sends a request. An HTTP library would cost as much as the service."""
    reader, writer = await asyncio.open_connection(HOST, port)

    async def send(request: str) -> bytes:
        writer.write(request.encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise ClusterFailed(f"{request.splitlines()[0]}: {head.decode().splitlines()[0]}")
        return await reader.readexactly(int(head.split(b"content-length: ")[1].split()[0]))

    with closing(writer):
        yield send


class Load:
    """The requests to the processes of one service.

    Attributes:
        likes: The acknowledged updates of each row.
    """

    def __init__(self, ports: Sequence[int]) -> None:
        self._ports = ports
        self._rng = random.Random(0)
        self.likes: Counter[int] = Counter()

    async def probe(self) -> bool:
        """Raise ``OSError`` unless every process answers."""
        for port in self._ports:
            async with asyncio.timeout(TIMEOUT_S), _connect(port) as send:
                await send(_GET.format("/owners/0"))
        return True

    async def run(self, connections: int, seconds: float) -> list[float]:
        """Run a closed loop on each connection, and return the latencies in seconds."""
        latencies, deadline = [], time.monotonic() + seconds

        async def repeat(number: int) -> None:
            async with _connect(self._ports[number % len(self._ports)]) as send:
                while (began := time.monotonic()) < deadline:
                    share, key = self._rng.random(), self._rng.randrange(ROWS)
                    if share < GET_SHARE:
                        await send(_GET.format(f"/items/{key}"))
                    elif share < GET_SHARE + PAGE_SHARE:
                        await send(_GET.format(f"/owners/{key % OWNERS}"))
                    else:
                        await send(_LIKE.format(key))
                        self.likes[key] += 1
                    latencies.append(time.monotonic() - began)

        async with asyncio.timeout(seconds + TIMEOUT_S):
            await asyncio.gather(*map(repeat, range(connections)))
        return latencies

    async def check(self) -> None:
        """Raise ``ClusterFailed`` unless every row has exactly its acknowledged updates."""
        for first, port in enumerate(self._ports):
            async with asyncio.timeout(TIMEOUT_S), _connect(port) as send:
                for owner in range(first, OWNERS, len(self._ports)):
                    rows = json.loads(await send(_GET.format(f"/owners/{owner}?limit={ROWS}")))
                    keys = reversed(range(owner, ROWS, OWNERS))
                    expected = [asdict(replace(initial_item(k), likes=self.likes[k])) for k in keys]
                    if rows != expected:
                        raise ClusterFailed(f"the rows of owner {owner} are wrong")
