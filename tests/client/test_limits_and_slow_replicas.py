"""The client against a scripted replica: limits, cancelled reads and slow responses."""

from __future__ import annotations

import pickle
from contextlib import asynccontextmanager

import pytest
import trio

import paxos
from paxos import codec
from paxos.client.admin.node_connection import connect_to_node
from paxos.core.client.events import Done
from paxos.core.config import FEATURE
from paxos.core.limits import Limits
from paxos.core.messages import STILL_WORKING, CancelWatch, Read, ReadAnswer, Status
from paxos.net import handshake
from paxos.net.shared_settings import parse_session_requests_max
from tests.client.flavors import FLAVORS

URL = "memory://scripted"


class ScriptedReplica:
    """A transport and its channel. It completes the handshake, and the test does the rest."""

    unsent_bytes, closed = 0, False

    def __init__(self):
        self.connections = 0
        self._frames = []
        self._requests, self.requests = trio.open_memory_channel(100)

    async def connect(self, url, poller, nursery):
        self.connections += 1
        self._poller, self._is_established = poller, False
        return self

    def send_nowait(self, frames):
        for frame in frames:
            if self._is_established:
                self._requests.send_nowait(codec.decode_client(frame))
            else:
                self._is_established = True
                welcome = handshake.Welcome("ab" * 16, 1, 1, 1, {1: URL}, feature=FEATURE)
                self._frames.append(handshake.encode(welcome))

    def receive_nowait(self):
        frames, self._frames = self._frames, []
        return frames

    def close(self):
        pass

    def respond(self, *messages):
        """Deliver messages. Without any, the channel is ready as for part of a frame."""
        self._frames.extend(map(codec.encode, messages))
        self._poller.wake(self)


@asynccontextmanager
async def scripted_client(**options):
    replica = ScriptedReplica()
    async with paxos.open_client(URL, transport_for=lambda _: replica, **options) as client:
        yield client, replica


@pytest.mark.parametrize("near", [None, URL])
@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("timeout_s", [0.5, 60])
async def test_read_that_times_out_or_is_cancelled_is_cancelled_on_the_replica(
    autojump_clock, near, is_batch, timeout_s
):
    async with scripted_client(near=near, timeout=timeout_s) as (client, replica):
        with trio.move_on_after(1):
            if is_batch:
                assert not any(await client.read_many("m", [b"slow"]))
            else:
                with pytest.raises(paxos.RequestRefused):
                    await client.read("m", b"slow")
        read = await replica.requests.receive()
        assert await replica.requests.receive() == CancelWatch(read.number)


async def test_response_that_arrives_slowly_is_not_requested_again(autojump_clock):
    async with scripted_client(timeout=60) as (client, replica), trio.open_nursery() as nursery:

        @nursery.start_soon
        async def respond_slowly():
            read = await replica.requests.receive()
            for _ in range(20):
                await trio.sleep(1)
                replica.respond()
            replica.respond(ReadAnswer(read.number, Status.DONE, 1, b"large"))

        assert (await client.read("m", b"")).data == b"large"
        assert replica.connections == 1


async def test_administrative_connection_skips_still_working(autojump_clock):
    replica, response = ScriptedReplica(), ReadAnswer(0, Status.REFUSED, 0, b"no leader")
    async with connect_to_node(URL, lambda _: replica) as connection:
        replica.respond(STILL_WORKING, response)
        assert await connection.receive() == response


@pytest.mark.parametrize("flavor", FLAVORS)
def test_timed_out_read_is_cancelled_in_every_flavor(flavor, monkeypatch):
    sent, encode = [], codec.encode

    def record_and_delay(message):
        """Make the replica hold the read, until a slot that never comes."""
        sent.append(message)
        if isinstance(message, Read) and message.query == b"slow":
            message.at_least = 10**9
        return encode(message)

    async def scenario(client):
        await client.submit("counter", b"")
        with pytest.raises(paxos.RequestRefused):
            await client.read("counter", b"slow", level="session", timeout=0.2)
        await client.submit("counter", b"")

    monkeypatch.setattr(codec, "encode", record_and_delay)
    FLAVORS[flavor](scenario)
    slow = {each.number for each in sent if isinstance(each, Read) and each.query == b"slow"}
    assert {each.number for each in sent if isinstance(each, CancelWatch)} == slow


@pytest.mark.parametrize("flavor", FLAVORS)
def test_oversized_request_raises_an_error_that_is_not_retryable(flavor):
    async def scenario(client):
        for call in (client.submit, client.read, client.watch_once):
            with pytest.raises(paxos.PayloadTooLarge, match="may have") as caught:
                await call("counter", bytes(9_000_000))
            error = pickle.loads(pickle.dumps(caught.value))
            assert isinstance(error, paxos.RequestInvalid)
            assert isinstance(error, paxos.RequestRefused), "what earlier releases raised"
            assert error.reason == str(error)

    FLAVORS[flavor](scenario)


async def test_client_without_a_cluster_file_follows_the_limits_of_the_replicas(
    autojump_clock, memory_cluster, ledger_name
):
    limits = Limits(session_requests_max=10, command_bytes_max=1000, submission_bytes_max=4000)
    async with memory_cluster(limits=limits) as cluster:
        await cluster.start()
        async with paxos.open_client(list(cluster.file.urls.values())) as client:
            outcomes = await client.submit_many(ledger_name, [bytes(900)] * 100)
            assert [type(each) for each in outcomes] == [Done] * 100
            with pytest.raises(paxos.PayloadTooLarge, match="4000"):
                await client.submit(ledger_name, bytes(5000))


@pytest.mark.parametrize(
    ("settings", "limit"),
    [("alpha=8 session_requests_max=32", 32), ("", None), ("session_requests_max=x", None)],
)
def test_session_limit_is_parsed_from_the_handshake(settings, limit):
    assert parse_session_requests_max(settings) == limit
