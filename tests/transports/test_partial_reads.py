"""Every read wakes the poller, so that a large frame on a slow link counts as liveness."""

from __future__ import annotations

import contextlib
import math

import pytest
import trio
import trio.testing

from paxos.testing.transport_suite import numbered
from tests.transports.links import SCHEMES, SIDES, RelayedLink
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.parametrize("side", SIDES), pytest.mark.parametrize("scheme", SCHEMES)]


@contextlib.asynccontextmanager
async def quiet_link(scheme, side, directory):
    """Yield the sender, the receiver on ``side`` with no wake-up pending, and its valve."""
    link = RelayedLink(scheme, directory)
    with trio.fail_after(HANG_GUARD_S):
        async with link.wired() as (near, far, *_):
            sender, receiver = (far, near) if side == "dialing" else (near, far)
            sender.channel.send_nowait([b"first"])
            assert await receiver.take(1) == [b"first"]
            await trio.testing.wait_all_tasks_blocked()
            await receiver.doorbell.wait(-math.inf)
            yield sender, receiver, link.valve_to[side]
            link.valve_to[side].allow(math.inf)  # for the closing handshake


async def next_wakeup(end):
    """Wait until the poller returns the channel, and return its frames."""
    assert await end.doorbell.wait(math.inf) == [end.channel]
    return end.channel.receive_nowait()


@pytest.mark.parametrize(
    "frames", [numbered(1, 900_000), numbered(200, 100)], ids=["large frame", "small frames"]
)
async def test_every_piece_of_a_message_wakes_the_poller(scheme, side, frames, tmp_path):
    async with quiet_link(scheme, side, tmp_path) as (sender, receiver, valve):
        valve.shut()
        sender.channel.send_nowait(frames)
        received = []
        # The pieces end inside the headers, then inside the first TLS record, then after it.
        for count in (1, 1, 1, 10, 1_400, 1_400, 14_000, 1):
            valve.allow(count)
            arrived = await next_wakeup(receiver)
            # Otherwise the wake-up is no sign of life. A few bytes of a header need not be.
            assert receiver.channel.is_amid_frame or (count == 1 and not arrived)
            received += arrived
        valve.allow(math.inf)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.flush)
            assert received + await receiver.take(len(frames) - len(received)) == frames
        assert not receiver.channel.is_amid_frame


async def test_partial_frame_is_reported_to_the_receive_budget(scheme, side, tmp_path):
    async with (
        quiet_link(scheme, side, tmp_path) as (sender, receiver, valve),
        trio.open_nursery() as nursery,
    ):
        valve.shut()
        sender.channel.send_nowait([bytes(900_000)])
        nursery.start_soon(sender.flush)
        valve.allow(300_000)
        received = []
        while receiver.channel.held_bytes < 280_000:  # TLS withholds its partial record
            received += await next_wakeup(receiver)
        assert received == []
        assert receiver.channel.is_amid_frame
        assert receiver.channel.held_bytes <= 300_000
        valve.allow(math.inf)
        await receiver.take(1)


async def test_small_message_wakes_the_poller_once(scheme, side, tmp_path):
    async with quiet_link(scheme, side, tmp_path) as (sender, receiver, _):
        for frame in numbered(30):  # trio varies the order of its tasks
            sender.channel.send_nowait([frame])
            assert await next_wakeup(receiver) == [frame]
            await trio.testing.wait_all_tasks_blocked()
            assert await receiver.doorbell.wait(-math.inf) == []
            assert not receiver.channel.is_amid_frame
