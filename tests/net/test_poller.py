"""The poller never loses a wakeup, from any thread and at any time."""

from __future__ import annotations

import math
import os
import socket
import threading
from collections.abc import Awaitable, Callable, Iterable
from typing import cast

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from paxos.net.epoll import SelectorEpoll
from paxos.net.poller import Poller
from paxos.transport import Channel
from tests.waiting import HANG_GUARD_S


class StubChannel:
    """A channel that is only used to identify wakeups."""

    remote = "nowhere"
    unsent_bytes = 0
    closed = False

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        raise NotImplementedError

    def receive_nowait(self) -> list[bytes]:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError


def in_trio(test: Callable[[Poller], Awaitable[None]], clock: trio.abc.Clock | None = None) -> None:
    async def run() -> None:
        with trio.fail_after(HANG_GUARD_S), Poller() as bell:
            await test(bell)

    trio.run(run, clock=clock)


def test_wakeups_before_wait_are_deduplicated_and_ordered() -> None:
    one, two = StubChannel(), StubChannel()

    async def test(bell: Poller) -> None:
        for channel in (one, two, one):
            bell.wake(channel)
        assert await bell.wait(math.inf) == [one, two]
        assert await bell.wait(trio.current_time()) == []

    in_trio(test)


def test_wakeup_during_wait_resumes_the_task() -> None:
    one = StubChannel()

    async def test(bell: Poller) -> None:
        async def ring() -> None:
            await wait_all_tasks_blocked()
            bell.wake(one)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ring)
            assert await bell.wait(math.inf) == [one]

    in_trio(test)


def test_wakeup_without_a_channel_returns_an_empty_list() -> None:
    async def test(bell: Poller) -> None:
        async def ring() -> None:
            await wait_all_tasks_blocked()
            bell.wake()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ring)
            assert await bell.wait(math.inf) == []
        bell.wake()
        assert await bell.wait(math.inf) == []

    in_trio(test)


def test_wakeups_from_many_threads_are_all_delivered() -> None:
    channels = [StubChannel() for _ in range(200)]

    async def test(bell: Poller) -> None:
        def ring(mine: list[StubChannel]) -> None:
            for channel in mine:
                bell.wake(channel)

        threads = [threading.Thread(target=ring, args=(channels[i::4],)) for i in range(4)]
        for thread in threads:
            thread.start()
        heard: set[Channel] = set()
        while len(heard) < len(channels):
            heard.update(await bell.wait(math.inf))
        for thread in threads:
            thread.join()
        assert heard == set(channels)

    in_trio(test)


def test_wakeup_racing_with_wait_is_never_lost() -> None:
    one = StubChannel()
    rounds = 500

    async def test(bell: Poller) -> None:
        heard = threading.Semaphore(0)

        def ring() -> None:
            for _ in range(rounds):
                bell.wake(one)
                heard.acquire()

        thread = threading.Thread(target=ring)
        thread.start()
        for _ in range(rounds):
            while one not in await bell.wait(math.inf):
                pass
            heard.release()
        thread.join()

    in_trio(test)


def test_wakeup_during_a_canceled_wait_is_delivered_to_the_next() -> None:
    one = StubChannel()

    async def test(bell: Poller) -> None:
        with trio.CancelScope() as scope:
            scope.cancel()
            bell.wake(one)
            await bell.wait(math.inf)
        assert scope.cancelled_caught
        assert await bell.wait(math.inf) == [one]

    in_trio(test)


def test_wait_on_virtual_time_jumps_to_its_deadline() -> None:
    async def test(bell: Poller) -> None:
        start = trio.current_time()
        assert await bell.wait(start + 5) == []
        assert trio.current_time() - start == pytest.approx(5)

    in_trio(test, MockClock(autojump_threshold=0))


@pytest.mark.parametrize(
    ("second", "ends"),
    [(6.0, 6.0), (3.0, 3.0), (math.inf, 8.0)],
    ids=["put off", "nearer", "without any"],
)
def test_wait_deadline_is_independent_of_the_previous_wait(second: float, ends: float) -> None:
    one = StubChannel()

    async def test(bell: Poller) -> None:
        start = trio.current_time()

        async def ring() -> None:
            with Poller() as clock:
                for at in (1, 8):
                    assert await clock.wait(start + at) == []
                    bell.wake(one)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ring)
            assert await bell.wait(start + 5) == [one]
            rung = await bell.wait(start + second)
            assert trio.current_time() - start == pytest.approx(ends)
            assert rung == ([one] if ends == 8 else [])
            nursery.cancel_scope.cancel()

    in_trio(test, MockClock(autojump_threshold=0))


def test_closed_poller_leaks_no_task() -> None:
    async def test(_: Poller) -> None:
        before = trio.lowlevel.current_statistics().tasks_living
        with Poller() as bell:
            assert await bell.wait(trio.current_time() + 0.01) == []
            assert trio.lowlevel.current_statistics().tasks_living == before + 1
        await wait_all_tasks_blocked()
        assert trio.lowlevel.current_statistics().tasks_living == before

    in_trio(test)


def test_wait_with_an_expired_deadline_still_returns_ready_channels() -> None:
    one = StubChannel()

    async def test(bell: Poller) -> None:
        assert await bell.wait(-math.inf) == []
        bell.wake(one)
        assert await bell.wait(-math.inf) == [one]

    in_trio(test)


def test_wait_that_returns_at_once_lets_other_tasks_run() -> None:
    one = StubChannel()

    async def test(bell: Poller) -> None:
        others = 0

        async def other() -> None:
            nonlocal others
            while others < 10:
                others += 1
                await trio.lowlevel.checkpoint()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(other)
            for _ in range(20):
                bell.wake(one)
                await bell.wait(math.inf)
            assert others == 10

    in_trio(test)


def test_readable_socket_is_reported_until_it_is_read() -> None:
    one = StubChannel()
    near, far = socket.socketpair()

    async def test(bell: Poller) -> None:
        near.setblocking(False)
        bell.watch_channel(near, one, lambda: None)
        far.send(b"x")
        assert await bell.wait(math.inf) == [one]
        assert await bell.wait(math.inf) == [one]
        near.recv(10)
        assert await bell.wait(trio.current_time() + 0.01) == []
        bell.forget(near)
        far.send(b"x")
        assert await bell.wait(trio.current_time() + 0.01) == []

    with near, far:
        in_trio(test)


def test_socket_that_becomes_readable_ends_the_current_wait() -> None:
    one = StubChannel()
    near, far = socket.socketpair()

    async def test(bell: Poller) -> None:
        async def send() -> None:
            await wait_all_tasks_blocked()
            far.send(b"x")

        near.setblocking(False)
        bell.watch_channel(near, one, lambda: None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            assert await bell.wait(math.inf) == [one]
        bell.forget(near)

    with near, far:
        in_trio(test)


def test_writable_socket_is_flushed_only_while_requested() -> None:
    one = StubChannel()
    near, far = socket.socketpair()
    flushed: list[int] = []

    async def test(bell: Poller) -> None:
        def flush() -> None:
            flushed.append(1)
            bell.want_writable(near, False)

        near.setblocking(False)
        bell.watch_channel(near, one, flush)
        assert await bell.wait(trio.current_time() + 0.01) == []
        assert not flushed
        bell.want_writable(near, True)
        while not flushed:
            assert await bell.wait(math.inf) == []
        assert await bell.wait(trio.current_time() + 0.01) == []
        assert flushed == [1]
        bell.forget(near)

    with near, far:
        in_trio(test)


def test_closed_poller_leaks_no_file_descriptor() -> None:
    def open_descriptors() -> int:
        return len(os.listdir("/dev/fd"))

    before = open_descriptors()
    bell = Poller()
    bell.wake(cast("Channel", StubChannel()))
    bell.close()
    bell.close()
    assert open_descriptors() == before
    bell.wake()  # a thread that finishes late must not fail


def test_blocking_wait_honors_thread_wakeups_and_its_deadline() -> None:
    channel = StubChannel()

    async def test(bell: Poller) -> None:
        bell.patience_s = 2 * HANG_GUARD_S  # a wait that uses it up fails the test
        thread = threading.Timer(0.01, bell.wake, (channel,))
        thread.start()
        assert await bell.wait(math.inf) == [channel]
        thread.join()
        assert await bell.wait(trio.current_time() + 0.01) == []
        await trio.lowlevel.checkpoint()  # the hang guard cannot fire while the wait blocks

    in_trio(test)


def test_busy_blocking_poller_does_not_starve_other_tasks() -> None:
    async def test(bell: Poller) -> None:
        bell.patience_s = 0.001
        ran = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_set, ran)
            while not ran.is_set():
                bell.wake()
                await bell.wait(math.inf)

    in_trio(test)


def test_poller_does_not_block_while_a_task_driven_channel_is_open() -> None:
    async def test(bell: Poller) -> None:
        async def carry(channel: StubChannel) -> None:
            bell.wake(channel)

        async def lets_tasks_run(channel: StubChannel, within_s: float) -> bool:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(carry, channel)
                began = trio.current_time()
                await bell.wait(began + within_s)
                is_soon = trio.current_time() < began + within_s
            await bell.wait(0)
            return is_soon

        bell.patience_s = 60.0
        of_socket, of_tasks = StubChannel(), StubChannel()
        one, other = socket.socketpair()
        with one, other:
            bell.watch_channel(one, of_socket, lambda: None)
            for _ in range(2):
                assert not await lets_tasks_run(of_socket, 0.02)
            bell.wake(of_tasks)
            await bell.wait(0)
            assert await lets_tasks_run(of_tasks, 5)
            of_tasks.closed = True
            assert not await lets_tasks_run(of_socket, 0.02)

    in_trio(test)


async def _set(event: trio.Event) -> None:
    event.set()


@pytest.mark.parametrize("has_epoll", [True, False])
def test_socket_is_returned_when_readable_and_flushed_only_on_request(
    monkeypatch: pytest.MonkeyPatch, has_epoll: bool
) -> None:
    if not has_epoll:
        monkeypatch.setattr("paxos.net.poller.open_epoll", SelectorEpoll)
    channel, flushes = StubChannel(), []
    near, far = socket.socketpair()

    async def test(poller: Poller) -> None:
        poller.watch_channel(near, channel, lambda: flushes.append(None))
        assert (await poller.wait(0), len(flushes)) == ([], 0)
        poller.want_writable(near, True)
        assert (await poller.wait(math.inf), len(flushes)) == ([], 1)
        far.send(b"x")
        assert (await poller.wait(math.inf), len(flushes)) == ([channel], 2)
        poller.want_writable(near, False)
        near.recv(1)
        far.close()
        assert (await poller.wait(math.inf), len(flushes)) == ([channel], 2)
        poller.forget(near)
        assert await poller.wait(0) == []

    with near, far:
        in_trio(test)


@pytest.mark.parametrize("ending", ["data", "wake", "take back", "forget", "unsent data"])
def test_channel_returns_to_the_poller_after_another_task_has_waited_for_it(ending: str) -> None:
    channel, (ours, theirs) = StubChannel(), socket.socketpair()

    async def test(bell: Poller) -> None:
        returned: list[list[Channel]] = []
        results: list[bool] = []

        async def wait() -> None:
            while not returned or not returned[-1]:
                returned.append(await bell.wait(math.inf))

        async def wait_for_channel() -> None:
            if is_readable := await bell.wait_for_channel(channel):
                ours.recv(1)
            results.append(is_readable)

        bell.watch_channel(ours, channel, lambda: None)
        async with trio.open_nursery() as nursery:
            for task in (wait, wait_for_channel):
                nursery.start_soon(task)
                await wait_all_tasks_blocked()
            {
                "data": lambda: theirs.send(b"x"),
                "wake": bell.wake,
                "take back": bell.take_back_channel,
                "forget": lambda: bell.forget(ours),
                "unsent data": lambda: bell.want_writable(ours, False),
            }[ending]()
            await wait_all_tasks_blocked()
            assert results == [ending == "data"]
            assert returned == ([[]] if ending == "wake" else [])
            if ending == "forget":
                bell.watch_channel(ours, channel, lambda: None)
            theirs.send(b"y")
        assert returned[-1] == [channel]

    with ours, theirs:
        in_trio(test)
