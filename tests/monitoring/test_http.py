"""The monitoring HTTP server: responses, timeouts and the connection limit."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import httpx
import pytest
import trio

from paxos.logging.setup import logger
from paxos.monitoring import http
from paxos.monitoring.http import HttpServer, Page
from tests.waiting import until
from transports.address import parse


async def hello() -> Page:
    return Page(200, b"hello\n")


async def broken() -> Page:
    raise LookupError("nothing there")


@asynccontextmanager
async def server(host: str = "127.0.0.1") -> AsyncIterator[str]:
    """Serve two pages; the value is the URL."""
    pages = {"/hello": hello, "/broken": broken}
    async with trio.open_nursery() as nursery:
        yield await nursery.start(
            HttpServer(pages, logger()).run, parse(f"http://{host}:0", "http")
        )
        nursery.cancel_scope.cancel()


async def connect(url: str) -> trio.SocketStream:
    host, port = url.removeprefix("http://").split(":")
    return await trio.open_tcp_stream(host, int(port))


async def send_raw(url: str, said: bytes) -> bytes:
    """Send bytes, and return all that comes back; nothing if the connection is reset."""
    async with await connect(url) as stream:
        try:
            await stream.send_all(said)
            return b"".join([part async for part in stream])
        except trio.BrokenResourceError:
            return b""


async def test_get_and_head_are_answered_and_other_methods_refused() -> None:
    async with server() as url, httpx.AsyncClient() as client:
        got = await client.get(f"{url}/hello?from=a-monitor")
        assert (got.status_code, got.text) == (200, "hello\n")
        assert got.headers["content-type"] == "text/plain; charset=utf-8"
        head = await client.head(f"{url}/hello")
        assert (head.status_code, head.text, head.headers["content-length"]) == (200, "", "6")
        posted = await client.post(f"{url}/hello", content=b"x" * 10_000)
        assert (posted.status_code, posted.headers["allow"]) == (405, "GET, HEAD")
        absent = await client.get(f"{url}/")
        assert (absent.status_code, absent.text) == (
            404,
            "not found; available paths: /hello, /broken\n",
        )


async def test_server_listens_on_an_ipv6_address() -> None:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError as error:
        pytest.skip(f"no IPv6 here: {error}")
    async with server("[::1]") as url, httpx.AsyncClient() as client:
        assert url.startswith("http://[::1]:")
        assert (await client.get(f"{url}/hello")).text == "hello\n"


async def test_handler_exception_returns_500_and_the_server_keeps_serving() -> None:
    async with server() as url, httpx.AsyncClient() as client:
        assert (await client.get(f"{url}/broken")).status_code == 500
        assert (await client.get(f"{url}/hello")).status_code == 200


@pytest.mark.parametrize(
    ("said", "status"),
    [
        (b"what is this?\r\n\r\n", b"400"),
        (b"GET /hello HTTP/1.1\r\n\r\n", b"400"),  # without a host
        (b"GET /hello HTTP/1.1\r\nX: " + b"x" * (http.REQUEST_BYTES_MAX + 1), b"431"),
        (b"GET /hello HTTP/1.0\r\n\r\n", b"200"),
    ],
)
async def test_raw_requests_get_the_expected_status_code(said: bytes, status: bytes) -> None:
    async with server() as url:
        assert (await send_raw(url, said)).split()[1] == status


async def test_disconnected_or_idle_client_does_not_block_the_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", 0.2)
    async with server() as url:
        await (await connect(url)).aclose()
        async with await connect(url) as silent:
            assert await silent.receive_some() == b""  # after the timeout
        assert b"hello" in await send_raw(url, b"GET /hello HTTP/1.0\r\n\r\n")


async def test_connections_over_the_limit_are_closed_until_others_disconnect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http, "CONNECTIONS_MAX", 2)
    ask = partial(send_raw, said=b"GET /hello HTTP/1.0\r\n\r\n")
    async with server() as url:
        async with await connect(url), await connect(url):
            assert await ask(url) == b""

        async def is_served() -> bool:
            return b"hello" in await ask(url)

        await until(is_served, "the server has seen that they left")
