"""A node that does not lead redirects an uploading client before the whole frame has arrived."""

from __future__ import annotations

from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import pytest
import trio

from paxos import codec
from paxos.core.client.leader_probe import LEADER_PROBE
from paxos.core.config import FEATURE
from paxos.core.messages import STILL_WORKING, Redirect
from paxos.net import handshake
from paxos.net.handshake import Hello, Kind
from paxos.operations.live import LiveCluster
from paxos.runtime.network import connections
from tests.waiting import HANG_GUARD_S
from transports.framing import encode_frames

pytestmark = pytest.mark.parametrize("any_cluster", ["tcp"], indirect=True)

LARGE_FRAME_HEADER = b"\xc6" + (900_000).to_bytes(4, "big")


@pytest.fixture(autouse=True)
def _every_upload_is_slow(monkeypatch):
    monkeypatch.setattr(connections, "SLOW_UPLOAD_S", -1.0)


@asynccontextmanager
async def connect(url):
    parts = urlsplit(url)
    async with await trio.open_tcp_stream(parts.hostname, parts.port) as stream:
        await stream.send_all(
            encode_frames([handshake.encode(Hello("", Kind.CLIENT, feature=FEATURE))])
        )
        await stream.receive_some()
        yield stream


async def exchange(stream, data):
    await stream.send_all(data)
    return await stream.receive_some()


def framed(message):
    return encode_frames([codec.encode(message)])


async def test_follower_redirects_the_probe_ahead_of_an_upload(any_cluster):
    async with any_cluster() as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with connect(cluster.file.urls[leader % 3 + 1]) as stream:
            response = await exchange(stream, framed(LEADER_PROBE) + LARGE_FRAME_HEADER)
        assert response.startswith(framed(Redirect(leader)))


@pytest.mark.slow
async def test_former_leader_redirects_only_the_uploads_of_its_earlier_connections(any_cluster):
    async with any_cluster() as cluster:
        await cluster.start()
        url = cluster.file.urls[await cluster.leader()]
        async with connect(url) as earlier:
            assert await exchange(earlier, LARGE_FRAME_HEADER) == framed(STILL_WORKING)
            await LiveCluster([url], "", HANG_GUARD_S).transfer_leader()
            leader = await cluster.leader()
            assert await exchange(earlier, b"x") == framed(Redirect(leader))
        async with connect(url) as later:
            assert await exchange(later, LARGE_FRAME_HEADER) == framed(STILL_WORKING)
