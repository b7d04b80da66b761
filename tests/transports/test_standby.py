"""``send_from_standby`` while the event loop is blocked. The remote side runs in another thread."""

from __future__ import annotations

import contextlib
import math
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
import trio.testing

from paxos.net.poller import Poller
from paxos.testing.transport_suite import End, numbered
from paxos.transport import ChannelClosed, StandbyChannel
from tests.transports.links import SCHEMES, SIDES, Link
from tests.waiting import HANG_GUARD_S, wait_until
from transports.tcp import BUFFERS_PER_SEND_MAX
from transports.websocket import channel as channel_module

pytestmark = pytest.mark.parametrize("side", SIDES)
each_scheme = pytest.mark.parametrize("scheme", SCHEMES)


@contextlib.asynccontextmanager
async def open_end(link, side, urls):
    """Open one end of a connection. The accepting side puts its URL into ``urls``."""
    with Poller() as poller, trio.fail_after(HANG_GUARD_S):
        async with contextlib.AsyncExitStack() as stack:
            if side == "dialing":
                nursery = await stack.enter_async_context(trio.open_nursery())
                channel = await link.make().connect(urls.get(timeout=HANG_GUARD_S), poller, nursery)
            else:
                accepted = []

                def accept(channel):
                    accepted.append(channel)
                    poller.wake()

                listening = link.make().listen(link.url, poller, accept)
                urls.put(await stack.enter_async_context(listening))
                while not accepted:
                    await poller.wait(math.inf)
                (channel,) = accepted
            stack.callback(channel.close)
            yield End(channel, poller)


class Remote:
    """The other end. It reads nothing until ``reading`` is set, and answers ``ping``."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.reading = threading.Event()
        self.stopped = threading.Event()

    async def run(self, link, side, urls):
        async with open_end(link, side, urls) as end:
            end.channel.send_nowait([b"ready"])
            await trio.testing.wait_all_tasks_blocked()
            self.reading.wait(HANG_GUARD_S)
            with contextlib.suppress(ChannelClosed):
                while self.frames[-1:] != [b"close"]:
                    frames = await end.some()
                    self.frames += frames
                    if b"abort" in frames:
                        end.channel.abort()
                        break
                    if b"ping" in frames:
                        end.channel.send_nowait([b"pong"])
        self.stopped.set()


@contextlib.asynccontextmanager
async def connected(scheme, side, directory):
    """Yield the end on ``side``, and the remote end."""
    link, urls, remote = Link(scheme, directory), queue.Queue(), Remote()
    (other_side,) = set(SIDES) - {side}
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(trio.run, remote.run, link, other_side, urls)
        async with open_end(link, side, urls) as end:
            try:
                assert await end.take(1) == [b"ready"]
                yield end, remote
            finally:
                remote.reading.set()
        running.result()


def in_standby(function, *arguments):
    """Call ``function`` in another thread, and block the event loop meanwhile."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


async def fill(channel):
    """Send large frames until the socket takes no more, and return them."""
    frames = []
    while not channel.unsent_bytes:
        frames += [bytes([len(frames)]) * 900_000]
        channel.send_nowait(frames[-1:])
        await trio.testing.wait_all_tasks_blocked()  # a sender task ends up inside a message
    return frames


def flush_in_standby(channel):
    def is_flushed():
        channel.send_from_standby([])
        return not channel.unsent_bytes

    in_standby(wait_until, is_flushed)


async def assert_usable(end):
    end.channel.send_nowait([b"ping"])
    assert await end.take(1) == [b"pong"]
    assert end.channel.unsent_bytes == 0


@each_scheme
async def test_standby_frames_arrive_while_the_event_loop_is_blocked(scheme, side, tmp_path):
    async with connected(scheme, side, tmp_path) as (end, remote):
        assert isinstance(end.channel, StandbyChannel)
        remote.reading.set()
        end.channel.send_nowait([b"earlier"])
        in_standby(end.channel.send_from_standby, [b"busy", b"still busy"])
        wait_until(lambda: remote.frames == [b"earlier", b"busy", b"still busy"])
        await assert_usable(end)


@each_scheme
async def test_standby_first_completes_a_partly_sent_backlog(scheme, side, tmp_path):
    async with connected(scheme, side, tmp_path) as (end, remote):
        frames = await fill(end.channel) + numbered(100)
        for frame in frames[-100:]:
            end.channel.send_nowait([frame])
        in_standby(end.channel.send_from_standby, [b"busy"])
        remote.reading.set()
        flush_in_standby(end.channel)
        wait_until(lambda: remote.frames[-1:] == [b"busy"])
        assert remote.frames == [*frames, b"busy"]
        await assert_usable(end)


@each_scheme
async def test_event_loop_sends_what_the_standby_left_without_reporting_liveness(
    scheme, side, tmp_path
):
    async with connected(scheme, side, tmp_path) as (end, remote):
        await trio.testing.wait_all_tasks_blocked()
        await end.doorbell.wait(-math.inf)
        frames = []
        while not end.channel.unsent_bytes:
            frames += [bytes([len(frames)]) * 900_000]
            in_standby(end.channel.send_from_standby, frames[-1:])
        in_standby(end.channel.send_from_standby, [b"ping"])
        assert await end.doorbell.wait(-math.inf) == []
        remote.reading.set()
        assert await end.take(1) == [b"pong"]
        assert remote.frames == [*frames, b"ping"]
        assert end.channel.unsent_bytes == 0


@each_scheme
async def test_standby_leaves_a_lost_connection_for_the_poller_to_report(
    scheme, side, tmp_path, monkeypatch
):
    monkeypatch.setattr(channel_module, "CLOSE_TIMEOUT_S", 0.01)  # this side is blocked, and silent
    async with connected(scheme, side, tmp_path) as (end, remote):
        remote.reading.set()
        in_standby(end.channel.send_from_standby, [b"close"])
        wait_until(remote.stopped.is_set)
        for _ in range(3):  # the first write succeeds, and provokes the reset
            in_standby(end.channel.send_from_standby, [b"busy"])
        assert (await end.rest())[0] == []
        in_standby(end.channel.send_from_standby, [b"busy"])
        assert end.channel.unsent_bytes == 0


@each_scheme
async def test_standby_notices_an_abort_without_reading(scheme, side, tmp_path, monkeypatch):
    monkeypatch.setattr(channel_module, "CLOSE_TIMEOUT_S", HANG_GUARD_S)
    async with connected(scheme, side, tmp_path) as (end, remote):
        assert in_standby(end.channel.send_from_standby, [b"busy"])
        remote.reading.set()
        in_standby(end.channel.send_from_standby, [b"abort"])
        wait_until(lambda: not in_standby(end.channel.send_from_standby, [b"busy"]))


@pytest.mark.parametrize("scheme", ["ws", "wss"])
@pytest.mark.parametrize("uses_standby", [False, True], ids=["event loop", "standby"])
async def test_closing_websocket_flushes_its_backlog_and_takes_no_more_frames(
    scheme, side, uses_standby, tmp_path, monkeypatch
):
    monkeypatch.setattr(channel_module, "CLOSE_TIMEOUT_S", HANG_GUARD_S)
    async with connected(scheme, side, tmp_path) as (end, remote):
        frames = [*await fill(end.channel), b"last"]
        end.channel.send_nowait(frames[-1:])
        end.channel.close()
        in_standby(end.channel.send_from_standby, [b"too late"])
        remote.reading.set()
        if uses_standby:
            flush_in_standby(end.channel)
        await trio.to_thread.run_sync(remote.stopped.wait, HANG_GUARD_S)
        assert remote.frames == frames


async def test_one_standby_call_sends_more_buffers_than_one_system_call_takes(side, tmp_path):
    # A Unix socket has room again as soon as the other side has read, with no ACK to wait for.
    async with Link("unix", tmp_path).wired() as (near, far, *_):
        sender, receiver = (near, far) if side == "dialing" else (far, near)
        frames, received = [], []
        while not sender.channel.unsent_bytes:
            frames.append(bytes(1_000))
            sender.channel.send_nowait(frames[-1:])
        for frame in numbered(3 * BUFFERS_PER_SEND_MAX):
            frames.append(frame)
            sender.channel.send_nowait([frame])
        while arrived := receiver.channel.receive_nowait():
            received += arrived
        in_standby(sender.channel.send_from_standby, [b"busy"])
        assert sender.channel.unsent_bytes == 0
        assert received + receiver.channel.receive_nowait() == [*frames, b"busy"]
