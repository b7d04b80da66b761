"""Whichever task sends a request, cancellation, timeouts and outcomes are the same.

The replica is scripted, so that a test sees each message and decides whether it is answered.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

import paxos
from paxos import codec
from paxos.client.client import Client, running
from paxos.core.client.protocol import ClientOptions
from paxos.core.messages import OpenSession, Result, Results, SessionOpened, Status, Submit
from paxos.net import handshake
from paxos.net.poller import Poller
from paxos.transport import Channel, ChannelClosed
from transports import transport_for

TIMEOUT_S = 1.0


class EchoReplica:
    """Answers each command with the command itself, unless that is ``b"hang"``."""

    def __init__(self, poller: Poller) -> None:
        self.poller = poller
        self.submits: list[tuple[bytes, ...]] = []
        self.channels: dict[Channel, bool] = {}  # whether the handshake is complete
        self.is_down = False

    def accept(self, channel: Channel) -> None:
        if self.is_down:
            channel.close()
        else:
            self.channels[channel] = False
            self.poller.wake(channel)

    def go_down(self) -> None:
        self.is_down = True
        for channel in self.channels:
            channel.close()

    async def serve(self) -> None:
        while True:
            for channel in await self.poller.wait(math.inf):
                try:
                    for frame in channel.receive_nowait():
                        channel.send_nowait(self._respond(channel, frame))
                except ChannelClosed:
                    channel.close()

    def _respond(self, channel: Channel, frame: bytes) -> list[bytes]:
        if not self.channels[channel]:
            self.channels[channel] = True
            return [handshake.encode(handshake.Welcome("00" * 16, 1, 1, 1))]
        message = codec.decode_client(frame)
        if isinstance(message, OpenSession):
            return [codec.encode(SessionOpened(message.nonce, 1))]
        assert isinstance(message, Submit)
        self.submits.append(message.commands)
        results = [
            Result(number, Status.DONE, 1, command)
            for number, command in enumerate(message.commands, message.first)
            if command != b"hang"
        ]
        return [codec.encode(Results(1, tuple(results)))] if results else []


@pytest.fixture(params=["memory://request-path", "tcp://127.0.0.1:0"])
def url(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@asynccontextmanager
async def lone_caller(url: str) -> AsyncIterator[tuple[Client, EchoReplica]]:
    """Yield a client whose only caller so far is the current task, and its replica."""
    options = ClientOptions(command_bytes_max=1 << 22)
    with Poller() as poller:
        replica = EchoReplica(poller)
        async with (
            transport_for(url).listen(url, poller, replica.accept) as bound,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(replica.serve)
            async with running(
                [bound], transport_for, Random(1), timeout_s=TIMEOUT_S, options=options
            ) as client:
                await client.submit("m", b"first")
                await wait_all_tasks_blocked()
                replica.submits.clear()
                yield client, replica
            nursery.cancel_scope.cancel()
            replica.go_down()


class StepCounter(trio.abc.Instrument):
    """Counts the steps of the client's own tasks."""

    steps = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.steps += task.name.startswith("paxos.client")


def test_lone_call_needs_another_task_only_to_read_a_channel_without_a_socket(url: str) -> None:
    async def main() -> None:
        async with lone_caller(url) as (client, _):
            trio.lowlevel.add_instrument(counter := StepCounter())
            for number in range(20):
                assert (await client.submit("m", b"%d" % number)).data == b"%d" % number
            assert counter.steps == (0 if url.startswith("tcp") else 20)

    trio.run(main, clock=MockClock())


def test_concurrent_calls_share_one_submit_after_a_lone_call(url: str) -> None:
    async def main() -> None:
        async with lone_caller(url) as (client, replica):
            async with trio.open_nursery() as nursery:
                for command in (b"a", b"b", b"c"):
                    nursery.start_soon(client.submit, "m", command)
            assert [sorted(each) for each in replica.submits] == [[b"a", b"b", b"c"]]

    trio.run(main, clock=MockClock())


def test_lone_call_in_a_cancelled_scope_is_never_sent(url: str) -> None:
    async def main() -> None:
        async with lone_caller(url) as (client, replica):
            with trio.CancelScope() as scope:
                scope.cancel()
                await client.submit("m", b"cancelled")
            assert scope.cancelled_caught
            await client.submit("m", b"next")
            assert replica.submits == [(b"next",)]

    trio.run(main, clock=MockClock())


def test_lone_call_that_is_cancelled_in_flight_leaves_the_client_usable(url: str) -> None:
    async def main() -> None:
        async def cancel_when_sent() -> None:
            while not replica.submits:
                await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

        async with lone_caller(url) as (client, replica):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(cancel_when_sent)
                await client.submit("m", b"hang")
            assert not client._waiters
            assert (await client.submit("m", b"next")).data == b"next"

    trio.run(main, clock=MockClock())


def test_lone_call_that_is_refused_at_once_raises_and_leaves_the_client_usable(url: str) -> None:
    async def main() -> None:
        async with lone_caller(url) as (client, _):
            with pytest.raises(paxos.PayloadTooLarge):
                await client.submit("m", bytes((1 << 22) + 1))
            assert (await client.submit("m", b"next")).data == b"next"

    trio.run(main, clock=MockClock())


def test_lone_call_larger_than_the_socket_buffer_is_sent_and_answered(url: str) -> None:
    async def main() -> None:
        async with lone_caller(url) as (client, _):
            assert (await client.submit("m", bytes(1 << 22))).data == bytes(1 << 22)

    trio.run(main, clock=MockClock())


@pytest.mark.parametrize("is_alone", [True, False])
def test_unanswered_call_times_out_although_the_client_task_slept(url: str, is_alone: bool) -> None:
    async def call(client: Client) -> None:
        started_at = trio.current_time()
        clock.autojump_threshold = 0
        with pytest.raises(paxos.OutcomeUnknown), trio.fail_after(10 * TIMEOUT_S):
            await client.submit("m", b"hang")
        assert trio.current_time() - started_at == TIMEOUT_S

    async def main() -> None:
        async with lone_caller(url) as (client, _), trio.open_nursery() as nursery:
            if is_alone:
                await call(client)
            else:
                nursery.start_soon(call, client)

    trio.run(main, clock=(clock := MockClock()))


def test_lone_call_is_not_sent_on_a_connection_that_has_already_closed(url: str) -> None:
    async def main() -> None:
        async with lone_caller(url) as (client, replica):
            replica.go_down()  # no task runs before the call, so the client has not noticed
            clock.autojump_threshold = 0
            with pytest.raises(paxos.RequestRefused):
                await client.submit("m", b"late")

    trio.run(main, clock=(clock := MockClock()))


def test_closing_the_client_ends_a_lone_call_with_an_unknown_outcome(url: str) -> None:
    async def main() -> None:
        async def close_when_sent() -> None:
            while not replica.submits:
                await wait_all_tasks_blocked()
            client.close()

        async with lone_caller(url) as (client, replica), trio.open_nursery() as nursery:
            nursery.start_soon(close_when_sent)
            with pytest.raises(paxos.OutcomeUnknown, match="closed"):
                await client.submit("m", b"hang")

    trio.run(main, clock=MockClock())


def test_other_calls_complete_while_a_lone_call_waits(url: str) -> None:
    async def main() -> None:
        async def call_when_sent() -> None:
            while not replica.submits:
                await wait_all_tasks_blocked()
            for command in (b"a", b"b"):
                assert (await client.submit("m", command)).data == command
            nursery.cancel_scope.cancel()

        async with lone_caller(url) as (client, replica), trio.open_nursery() as nursery:
            nursery.start_soon(call_when_sent)
            await client.submit("m", b"hang")
        assert replica.submits[:3] == [(b"hang",), (b"a",), (b"b",)]

    trio.run(main, clock=MockClock())
