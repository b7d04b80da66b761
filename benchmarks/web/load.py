"""The HTTP load, and the check of the rows that it leaves."""

from __future__ import annotations

import asyncio
import json
import random
import re
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import asdict, replace
from itertools import cycle

from benchmarks.support.children import HOST, ClusterFailed
from benchmarks.web.shop import OWNERS, ROWS, initial_item

GET_SHARE, PAGE_SHARE = 0.7, 0.2
"""The other requests are updates."""

TIMEOUT_S = 60

_LIKE_BODY = 'Content-Type: application/json\r\nContent-Length: 8\r\n\r\n{"by":1}'
_find_cookies = re.compile(rb"set-cookie: ([^=]+)=([^;]*)").findall
_find_length = re.compile(rb"content-length: (\d+)").search

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class User:
    """A browser that sends each request to the next process, and keeps its cookies.

    An HTTP library would cost as much as the service.

    Attributes:
        deleted_cookies: How many cookies the service has deleted, and so must have received.
    """

    def __init__(self, connections: Sequence[Connection]) -> None:
        self._connections = cycle(connections)
        self._cookies: dict[bytes, bytes] = {}
        self._cookie_header = ""
        self.deleted_cookies = 0

    async def send(self, request: str, rest: str = "\r\n") -> bytes:
        """Send a request such as ``GET /``, and return the body of the response."""
        reader, writer = next(self._connections)
        writer.write(f"{request} HTTP/1.1\r\nHost: shop\r\n{self._cookie_header}{rest}".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise ClusterFailed(f"{request}: {head.decode().splitlines()[0]}")
        if cookies := _find_cookies(head):
            self._store(cookies)
        return await reader.readexactly(int(_find_length(head)[1]))

    def _store(self, cookies: list[tuple[bytes, bytes]]) -> None:
        for name, value in cookies:
            if value:
                self._cookies[name] = value
            else:
                del self._cookies[name]
                self.deleted_cookies += 1
        pairs = b"; ".join(map(b"=".join, self._cookies.items()))
        self._cookie_header = f"Cookie: {pairs.decode()}\r\n"


@asynccontextmanager
async def _open_user(ports: Sequence[int]) -> AsyncIterator[User]:
    with ExitStack() as stack:
        connections = []
        for port in ports:
            connections.append(await asyncio.open_connection(HOST, port))
            stack.callback(connections[-1][1].close)
        yield User(connections)


class Load:
    """The requests to the processes of one service.

    Attributes:
        ports: The HTTP port of each process.
        likes: The acknowledged updates of each row.
        returned_cookies: How many cookies the service has evidently got back.
    """

    def __init__(self, ports: Sequence[int]) -> None:
        self.ports = ports
        self._rng = random.Random(0)
        self.likes: Counter[int] = Counter()
        self.returned_cookies = 0

    async def probe(self) -> bool:
        """Raise ``OSError`` unless every process answers."""
        async with asyncio.timeout(TIMEOUT_S), _open_user(self.ports) as user:
            for _ in self.ports:
                await user.send("GET /owners/0")
        return True

    async def run(self, users: int, seconds: float) -> list[float]:
        """Run a closed loop for each user, and return the latencies in seconds.

        Raises:
            ClusterFailed: A user has missed its own update, which its next read of a row checks.
        """
        latencies, deadline = [], time.monotonic() + seconds

        async def repeat(number: int) -> None:
            first, updated = number % len(self.ports), None
            async with _open_user([*self.ports[first:], *self.ports[:first]]) as user:
                while (began := time.monotonic()) < deadline:
                    share, key = self._rng.random(), self._rng.randrange(ROWS)
                    if share >= GET_SHARE + PAGE_SHARE:
                        updated = json.loads(await user.send(f"POST /items/{key}", _LIKE_BODY))
                        self.likes[key] += 1
                    elif share >= GET_SHARE:
                        await user.send(f"GET /owners/{key % OWNERS}")
                    elif updated is None:
                        await user.send(f"GET /items/{key}")
                    else:
                        row = json.loads(await user.send(f"GET /items/{updated['id']}"))
                        if row["likes"] < updated["likes"]:
                            raise ClusterFailed(f"a user has missed its update of row {row['id']}")
                        updated = None
                    latencies.append(time.monotonic() - began)
                self.returned_cookies += user.deleted_cookies

        async with asyncio.timeout(seconds + TIMEOUT_S):
            await asyncio.gather(*map(repeat, range(users)))
        return latencies

    async def check(self) -> None:
        """Raise ``ClusterFailed`` unless every row has exactly its acknowledged updates."""
        for first, port in enumerate(self.ports):
            async with asyncio.timeout(TIMEOUT_S), _open_user([port]) as user:
                # A write that changes nothing, so that a bookmark covers every earlier one.
                await user.send("POST /items/0", _LIKE_BODY.replace(":1}", ":0}"))
                for owner in range(first, OWNERS, len(self.ports)):
                    rows = json.loads(await user.send(f"GET /owners/{owner}?limit={ROWS}"))
                    keys = reversed(range(owner, ROWS, OWNERS))
                    expected = [asdict(replace(initial_item(k), likes=self.likes[k])) for k in keys]
                    if rows != expected:
                        raise ClusterFailed(f"the rows of owner {owner} are wrong")
