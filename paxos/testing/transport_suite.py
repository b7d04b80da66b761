"""A conformance suite for transports. Subclass it and run it with pytest.

For example::

    class TestMine(TransportSuite):
        url = "mine://localhost:0"

        def make(self, frame_bytes_max: int) -> Transport:
            return MyTransport(frame_bytes_max)

The suite checks the contract of ``paxos.transport``: ordering, frame integrity, size limits,
closing, backpressure and no lost wake-ups. Like a node, it receives frames only when the poller
reports a channel as ready. Each test runs trio itself, so no pytest plugin is needed.
"""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import NamedTuple

import trio

from paxos.net.poller import Poller
from paxos.transport import (
    FRAME_BYTES_MAX,
    Channel,
    ChannelClosed,
    FrameInvalid,
    Transport,
    TransportError,
)

TEST_TIMEOUT_S = 30.0
"""The timeout of each test. A transport that loses a wake-up fails with this timeout."""


def _trio_test[Suite: "TransportSuite"](
    test: Callable[[Suite], Awaitable[None]],
) -> Callable[[Suite], None]:
    @functools.wraps(test)
    def run(suite: Suite) -> None:
        async def run_with_timeout() -> None:
            with trio.fail_after(TEST_TIMEOUT_S):
                await test(suite)

        trio.run(run_with_timeout, clock=suite.clock())

    return run


def expect(holds: object, text: str) -> None:
    """Fail the test if ``holds`` is false. Unlike ``assert``, this works under ``python -O``."""
    if not holds:
        raise AssertionError(text)


class End:
    """One end of a channel, and the poller of its node."""

    def __init__(self, channel: Channel, doorbell: Poller) -> None:
        self.channel = channel
        self.doorbell = doorbell
        # The code that waited for the connection may have consumed its first wake-up.
        doorbell.wake(channel)

    async def some(self) -> list[bytes]:
        """Wait for one wake-up and return the frames received, which may be none."""
        if self.channel in await self.doorbell.wait(math.inf):
            return self.channel.receive_nowait()
        return []

    async def take(self, count: int) -> list[bytes]:
        """Wait for at least ``count`` frames and return them."""
        frames: list[bytes] = []
        while len(frames) < count:
            frames += await self.some()
        return frames

    async def rest(self) -> tuple[list[bytes], ChannelClosed]:
        """Receive until the channel closes. Return the frames and the exception."""
        frames: list[bytes] = []
        while True:
            try:
                frames += await self.some()
            except ChannelClosed as error:
                return frames, error

    async def flush(self) -> None:
        """Run the poller until the send buffer is empty."""
        while self.channel.unsent_bytes:
            await self.doorbell.wait(trio.current_time() + 0.01)


class Wires(NamedTuple):
    """Both ends of a connected channel, and the means to connect another."""

    near: End
    """The end that dialed."""
    far: End
    """The end that accepted."""
    url: str
    """The URL on which the far end is still listening."""
    dial: Callable[[], Awaitable[tuple[End, End]]]
    """Connects another channel between the same two pollers."""


def numbered(count: int, size: int = 8) -> list[bytes]:
    """Return ``count`` distinct frames of ``size`` bytes."""
    return [number.to_bytes(8, "big").ljust(size, b"\xc4")[:size] for number in range(count)]


class TransportSuite:
    """The base class. Name the subclass ``Test...``, set ``url`` and implement ``make``."""

    url: str
    """The URL to listen on. It must let the transport pick a free address, as port 0 does."""

    def make(self, frame_bytes_max: int) -> Transport:
        """Return a transport that sends and receives frames of up to ``frame_bytes_max``."""
        raise NotImplementedError

    def clock(self) -> trio.abc.Clock | None:
        """Return the clock the tests run on; the real one by default."""
        return None

    @contextlib.asynccontextmanager
    async def wired(
        self, near_bytes_max: int = FRAME_BYTES_MAX, far_bytes_max: int = FRAME_BYTES_MAX
    ) -> AsyncGenerator[Wires]:
        """Connect one channel between two pollers."""
        client_transport, server_transport = self.make(near_bytes_max), self.make(far_bytes_max)
        accepted: list[Channel] = []
        ends: list[End] = []
        with Poller() as client_poller, Poller() as server_poller:

            def accept(channel: Channel) -> None:
                accepted.append(channel)
                server_poller.wake(channel)

            async with (
                trio.open_nursery() as nursery,
                server_transport.listen(self.url, server_poller, accept) as url,
            ):

                async def dial() -> tuple[End, End]:
                    # The listener accepts only while its poller runs, so run it during connect.
                    async with trio.open_nursery() as dial_nursery:
                        dial_nursery.start_soon(_poll_until_accepted, server_poller, accepted)
                        channel = await client_transport.connect(url, client_poller, nursery)
                    pair = End(channel, client_poller), End(accepted.pop(), server_poller)
                    ends.extend(pair)
                    return pair

                near, far = await dial()
                yield Wires(near, far, url, dial)
                for end in ends:
                    end.channel.close()
                nursery.cancel_scope.cancel()

    # --- frames -------------------------------------------------------------------------------

    @_trio_test
    async def test_frames_in_one_call_arrive_in_order(self) -> None:
        async with self.wired() as channel_pair:
            channel_pair.near.channel.send_nowait(numbered(100))
            expect(
                await channel_pair.far.take(100) == numbered(100),
                "frames are wrong or out of order",
            )

    @_trio_test
    async def test_frames_to_the_dialler_arrive_in_order(self) -> None:
        async with self.wired() as channel_pair:
            channel_pair.far.channel.send_nowait(numbered(100))
            expect(
                await channel_pair.near.take(100) == numbered(100),
                "frames are wrong or out of order",
            )

    @_trio_test
    async def test_many_small_frames_over_many_calls_arrive_once_each(self) -> None:
        frames = [bytes([number % 256]) * (number % 41) for number in range(20_000)]
        async with self.wired() as channel_pair, trio.open_nursery() as nursery:
            nursery.start_soon(
                _send_all, channel_pair.near, [frames[i : i + 97] for i in range(0, 20_000, 97)]
            )
            expect(await channel_pair.far.take(20_000) == frames, "frames differ from those sent")

    @_trio_test
    async def test_frames_of_every_header_size_arrive_whole(self) -> None:
        sizes = (0, 1, 31, 32, 255, 256, 65_535, 65_536, 300_000)
        async with self.wired() as channel_pair, trio.open_nursery() as nursery:
            frames = [b"\x93" * size for size in sizes]
            nursery.start_soon(_send_all, channel_pair.near, [frames])
            expect(
                await channel_pair.far.take(len(sizes)) == frames, "frames differ from those sent"
            )

    @_trio_test
    async def test_nothing_to_take_without_frames_is_an_empty_list(self) -> None:
        async with self.wired() as channel_pair:
            expect(channel_pair.near.channel.receive_nowait() == [], "received unexpected frames")
            channel_pair.near.channel.send_nowait([])
            channel_pair.near.channel.send_nowait([b"after nothing"])
            expect(
                await channel_pair.far.take(1) == [b"after nothing"],
                "sending an empty list produced a frame",
            )

    @_trio_test
    async def test_frames_both_ways_at_once_all_arrive(self) -> None:
        frames = numbered(64, 64 * 1024)
        async with self.wired() as channel_pair, trio.open_nursery() as nursery:
            for end in (channel_pair.near, channel_pair.far):
                # Both sides send more than any buffer holds before either side receives.
                end.channel.send_nowait(frames)
            for end in (channel_pair.near, channel_pair.far):
                nursery.start_soon(_expect_frames, end, frames)

    @_trio_test
    async def test_remote_of_each_end_is_a_text_for_logs(self) -> None:
        async with self.wired() as channel_pair:
            for end in (channel_pair.near, channel_pair.far):
                expect(end.channel.remote, "the channel's remote is empty")

    @_trio_test
    async def test_channel_between_frames_reports_no_partial_frame(self) -> None:
        # A node takes a partial frame for a sign of life, so a false one would delay failover.
        async with self.wired() as (near, far, *_):
            for size in (8, 300_000):
                for sender, receiver in ((near, far), (far, near)):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(_send_all, sender, [numbered(1, size)])
                        await receiver.take(1)
                    expect(
                        not any(
                            getattr(end.channel, "is_amid_frame", False) for end in (near, far)
                        ),
                        "is_amid_frame is true, although every frame has arrived whole",
                    )

    # --- limits -------------------------------------------------------------------------------

    @_trio_test
    async def test_frame_at_the_limit_arrives_whole(self) -> None:
        frame = bytes(range(256)) * (FRAME_BYTES_MAX // 256)
        async with self.wired() as channel_pair, trio.open_nursery() as nursery:
            nursery.start_soon(_send_all, channel_pair.near, [[frame]])
            expect(await channel_pair.far.take(1) == [frame], "the largest frame differs")

    @_trio_test
    async def test_frame_over_the_limit_when_sent_raises_and_sends_nothing(self) -> None:
        async with self.wired(1_000, 1_000) as channel_pair:
            for end, other in (
                (channel_pair.near, channel_pair.far),
                (channel_pair.far, channel_pair.near),
            ):
                try:
                    end.channel.send_nowait([b"before", b"x" * 1_001])
                except ValueError:
                    pass
                else:
                    raise AssertionError("a frame over the limit was accepted")
                expect(end.channel.unsent_bytes == 0, "a rejected frame is queued for sending")
                end.channel.send_nowait([b"x" * 1_000])
                expect(await other.take(1) == [b"x" * 1_000], "frames from a rejected call arrived")

    @_trio_test
    async def test_frame_over_the_limit_when_received_closes_the_channel(self) -> None:
        for size in (1_001, 1_000_000):
            async with self.wired(2_000_000, 1_000) as channel_pair:
                await self._expect_rejection(channel_pair.near, channel_pair.far, size)
            async with self.wired(1_000, 2_000_000) as channel_pair:
                await self._expect_rejection(channel_pair.far, channel_pair.near, size)

    @staticmethod
    async def _expect_rejection(sender: End, receiver: End, size: int) -> None:
        with contextlib.suppress(ChannelClosed):
            sender.channel.send_nowait([b"before"])
            sender.channel.send_nowait([b"x" * size, b"after"])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_expect_clean_close, sender)
            frames, error = await receiver.rest()
        expect(
            frames == [b"before"],
            f"expected only the frame before the oversized one, got {frames!r:.80}",
        )
        expect(isinstance(error, FrameInvalid), f"it closed with {error!r}, not FrameInvalid")
        expect(receiver.channel.closed, "the channel is still open")

    # --- closing ------------------------------------------------------------------------------

    @_trio_test
    async def test_close_by_this_side_ends_both_verbs(self) -> None:
        async with self.wired() as channel_pair:
            channel = channel_pair.near.channel
            channel_pair.far.channel.send_nowait([b"unread"])
            expect(not channel.closed, "closed before close")
            channel.close()
            channel.close()
            expect(channel.closed and channel.unsent_bytes == 0, "close did not close")
            for method in (
                channel.receive_nowait,
                functools.partial(channel.send_nowait, [b"late"]),
            ):
                try:
                    method()
                except ChannelClosed:
                    continue
                raise AssertionError(f"{method} on a closed channel did not raise")

    @_trio_test
    async def test_close_by_other_side_rings_and_says_so(self) -> None:
        async with self.wired() as channel_pair:
            expect(await _drain(channel_pair.near) == [], "received unexpected frames")
            channel_pair.far.channel.close()
            frames, error = await channel_pair.near.rest()
            expect(frames == [], "received unexpected frames")
            expect(not isinstance(error, FrameInvalid), "a close was reported as FrameInvalid")
            expect(str(error), "ChannelClosed has an empty message")

    @_trio_test
    async def test_close_after_frames_that_left_lets_them_arrive(self) -> None:
        async with self.wired() as channel_pair:
            channel_pair.near.channel.send_nowait(numbered(50))
            await channel_pair.near.flush()
            channel_pair.near.channel.close()
            frames, _ = await channel_pair.far.rest()
            expect(frames == numbered(50), f"{len(frames)} of 50 frames arrived")

    @_trio_test
    async def test_close_amid_large_frames_never_delivers_a_part(self) -> None:
        frames = numbered(100, 200_000)
        async with self.wired() as channel_pair:
            channel_pair.near.channel.send_nowait(frames)
            channel_pair.near.channel.close()
            received, error = await channel_pair.far.rest()
            expect(
                received == frames[: len(received)], "what arrived is not a prefix of whole frames"
            )
            expect(not isinstance(error, FrameInvalid), "a close was reported as FrameInvalid")

    @_trio_test
    async def test_send_after_close_by_other_side_raises_in_the_end(self) -> None:
        async with self.wired() as channel_pair:
            channel_pair.far.channel.close()
            try:
                while True:
                    channel_pair.near.channel.send_nowait([b"anyone?"])
                    await channel_pair.near.doorbell.wait(trio.current_time() + 0.01)
            except ChannelClosed:
                expect(
                    channel_pair.near.channel.closed, "send raised, but the channel is not closed"
                )
            channel_pair.near.doorbell.wake(channel_pair.near.channel)
            frames, _ = await channel_pair.near.rest()
            expect(frames == [], "received unexpected frames")

    # --- backpressure -------------------------------------------------------------------------

    @_trio_test
    async def test_other_side_that_takes_nothing_makes_unsent_bytes_grow_then_drain(self) -> None:
        frame, sent = bytes(1024 * 1024), 0
        async with self.wired() as channel_pair, trio.open_nursery() as nursery:
            channel = channel_pair.near.channel
            while channel.unsent_bytes <= 32 * len(frame):
                expect(sent < 1_000, "no backpressure: the receiver buffers without limit")
                channel.send_nowait([frame])
                sent += 1
                await channel_pair.near.doorbell.wait(trio.current_time() + 0.001)
            unsent_bytes = math.inf
            while channel.unsent_bytes < unsent_bytes:
                # Let any intermediate buffers fill up.
                unsent_bytes = channel.unsent_bytes
                with trio.move_on_after(0.1):
                    await channel_pair.near.flush()
            expect(channel.unsent_bytes, "no backpressure: the receiver buffered all unread frames")
            nursery.start_soon(channel_pair.near.flush)
            received = await channel_pair.far.take(sent)
            expect(received == [frame] * sent, "frames differ from those sent")
        expect(channel.unsent_bytes == 0, "all frames arrived, but unsent_bytes is not 0")

    # --- connecting ---------------------------------------------------------------------------

    @_trio_test
    async def test_dialling_again_after_a_close_makes_a_fresh_channel(self) -> None:
        async with self.wired() as channel_pair:
            channel_pair.near.channel.send_nowait([b"never taken"])
            channel_pair.near.channel.close()
            near, far = await channel_pair.dial()
            near.channel.send_nowait([b"hello again"])
            far.channel.send_nowait([b"and again"])
            expect(await far.take(1) == [b"hello again"], "the new channel received an old frame")
            expect(await near.take(1) == [b"and again"], "the new channel received an old frame")

    @_trio_test
    async def test_listening_twice_on_any_address_gives_two(self) -> None:
        async with self.wired() as one, self.wired() as other:
            expect(one.url != other.url, f"both listen on {one.url}")

    @_trio_test
    async def test_listening_where_somebody_listens_says_so(self) -> None:
        async with self.wired() as channel_pair:
            with Poller() as poller:
                text = await _expect_transport_error(self._listen(channel_pair.url, poller))
            expect("in use" in text, f"the error does not mention 'in use': {text}")
            expect(
                channel_pair.url in text, f"the error does not mention {channel_pair.url}: {text}"
            )

    @_trio_test
    async def test_listening_after_the_listener_left_works_again(self) -> None:
        transport = self.make(FRAME_BYTES_MAX)
        with Poller() as poller:
            async with transport.listen(self.url, poller, Channel.close) as url:
                pass
            async with trio.open_nursery() as nursery:
                text = await _expect_transport_error(transport.connect(url, poller, nursery))
            expect(url in text, f"the error does not mention {url}: {text}")
            async with transport.listen(url, poller, Channel.close) as rebound_url:
                expect(rebound_url == url, f"{rebound_url} instead of {url}")

    @_trio_test
    async def test_url_without_sense_is_refused_by_name(self) -> None:
        transport = self.make(FRAME_BYTES_MAX)
        scheme = transport.schemes[0]
        with Poller() as poller:
            for url in ("nonsense", f"{scheme}://", f"{scheme}:///path", f"{scheme}://a b/c?d"):
                async with trio.open_nursery() as nursery:
                    text = await _expect_transport_error(transport.connect(url, poller, nursery))
                expect(url in text, f"the error does not mention {url}: {text}")
                text = await _expect_transport_error(self._listen(url, poller))
                expect(url in text, f"the error does not mention {url}: {text}")

    async def _listen(self, url: str, poller: Poller) -> None:
        async with self.make(FRAME_BYTES_MAX).listen(url, poller, Channel.close):
            pass

    # --- one poller for many channels -------------------------------------------------------------

    @_trio_test
    async def test_many_channels_on_one_doorbell_lose_no_ring(self) -> None:
        channels, rounds = 20, 25
        async with self.wired() as channel_pair, trio.open_nursery() as nursery:
            pairs = [
                (channel_pair.near, channel_pair.far),
                *[await channel_pair.dial() for _ in range(channels - 1)],
            ]
            nursery.start_soon(_echo, channel_pair.far.doorbell, {far.channel for _, far in pairs})
            echo_counts = dict.fromkeys((near.channel for near, _ in pairs), 0)
            for channel in echo_counts:
                channel.send_nowait([b"0"])
            # Each channel sends its next frame only after the previous echo, so one lost wake-up
            # stalls it forever.
            while any(count < rounds for count in echo_counts.values()):
                ready = await channel_pair.near.doorbell.wait(math.inf)
                expect(len(set(ready)) == len(ready), "a channel is in the list twice")
                for channel in ready:
                    for frame in channel.receive_nowait():
                        expect(int(frame) == echo_counts[channel], "received the wrong echo")
                        echo_counts[channel] += 1
                        channel.send_nowait([b"%d" % echo_counts[channel]])
            nursery.cancel_scope.cancel()

    @_trio_test
    async def test_idle_channel_until_the_deadline_rings_for_nothing(self) -> None:
        async with self.wired() as channel_pair:
            expect(await _drain(channel_pair.near) == [], "received unexpected frames")
            deadline = trio.current_time() + 0.05
            while trio.current_time() < deadline:
                for channel in await channel_pair.near.doorbell.wait(deadline):
                    expect(channel.receive_nowait() == [], "received unexpected frames")


async def _poll_until_accepted(poller: Poller, accepted: list[Channel]) -> None:
    while not accepted:
        await poller.wait(math.inf)


async def _send_all(end: End, frame_batches: list[list[bytes]]) -> None:
    for frames in frame_batches:
        end.channel.send_nowait(frames)
        await end.flush()


async def _expect_frames(end: End, frames: list[bytes]) -> None:
    expect(await end.take(len(frames)) == frames, "frames differ from those sent")
    await end.flush()


async def _expect_clean_close(sender: End) -> None:
    """Check that the sender of an invalid frame sees a plain close, not ``FrameInvalid``."""
    _, error = await sender.rest()
    expect(not isinstance(error, FrameInvalid), "the sender of an invalid frame got FrameInvalid")


async def _drain(end: End) -> list[bytes]:
    """Consume the channel's initial wake-up and return any frames."""
    return await end.some()


async def _echo(poller: Poller, channels: set[Channel]) -> None:
    for channel in channels:
        poller.wake(channel)
    while True:
        for channel in await poller.wait(math.inf):
            frames = channel.receive_nowait()
            if frames:
                channel.send_nowait(frames)


async def _expect_transport_error(attempt: Awaitable[object]) -> str:
    try:
        await attempt
    except TransportError as error:
        return str(error)
    raise AssertionError("expected a TransportError, but the call succeeded")
