"""A client sends no request to a cluster that release 1.1.0 serves below feature level 12."""

from __future__ import annotations

import pytest
import trio

import paxos
from paxos import codec
from paxos.core.messages import ReadAnswer, Status, StatusAnswer, StatusRequest
from paxos.net import handshake
from paxos.net.status import status_document

URL = "memory://a"


class FakeNode:
    """A transport and its channel. It answers a status request, and any other with ``b"data"``."""

    unsent_bytes, closed = 0, False

    def __init__(self, supported, level, *, is_edge=False):
        self.welcome = handshake.Welcome("ab" * 16, 1, 1, 1, {1: URL}, feature=supported)
        self.status = {"configuration": {"feature": level}, "is_edge": is_edge}
        self.requests = []

    async def connect(self, url, poller, nursery):
        self._poller, self._frames = poller, None
        return self

    def send_nowait(self, frames):
        if self._frames is None:
            self._frames = [handshake.encode(self.welcome)]
            return
        for request in map(codec.decode_client, frames):
            self.requests.append(type(request).__name__)
            if isinstance(request, StatusRequest):
                answer = StatusAnswer(request.number, status_document(self.status))
            else:
                answer = ReadAnswer(request.number, Status.DONE, 1, b"data")
            self._frames.append(codec.encode(answer))
        self._poller.wake(self)

    def receive_nowait(self):
        frames, self._frames = self._frames, []
        return frames

    def close(self):
        pass


def open_client(node):
    return paxos.open_client(URL, transport_for=lambda _: node, timeout=60)


async def read(client):
    return (await client.read("m", b"", level="local")).data


async def test_low_level_is_denied_until_the_cluster_is_upgraded(autojump_clock):
    node = FakeNode(12, 11)
    async with open_client(node) as client:
        with pytest.raises(paxos.ConnectionDenied, match=r"level 11, .* run `paxos upgrade`"):
            await read(client)
        assert set(node.requests) == {"StatusRequest"}
        node.status["configuration"]["feature"] = 12
        assert await read(client) == b"data"


@pytest.mark.parametrize(
    ("supported", "level", "is_edge", "checks"),
    [(12, 12, False, 1), (12, 1, True, 1), (13, 7, False, 0)],
    ids=["level 12", "an edge's own level", "a node that raises the level by itself"],
)
async def test_usable_node_is_checked_at_most_once(
    autojump_clock, supported, level, is_edge, checks
):
    node = FakeNode(supported, level, is_edge=is_edge)
    async with open_client(node) as client:
        for _ in range(2):
            assert await read(client) == b"data"
            client.move(URL)
            await trio.lowlevel.checkpoint()
    assert node.requests.count("StatusRequest") == checks


async def test_malformed_status_ends_only_the_connection(autojump_clock):
    node = FakeNode(12, None)
    async with open_client(node) as client:
        with pytest.raises(paxos.NoReplicaReachable, match="malformed: the node's status"):
            await read(client)
