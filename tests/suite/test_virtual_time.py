"""A mock clock does not outrun a worker thread."""

import threading
import time

import trio
from trio.testing import MockClock


def test_virtual_timeout_does_not_expire_while_a_thread_works_briefly():
    async def heartbeats():
        for _ in range(10_000):
            await trio.sleep(0.1)

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(heartbeats)
            await trio.to_thread.run_sync(time.sleep, 0.2)
            nursery.cancel_scope.cancel()
        return trio.current_time()

    assert trio.run(main, clock=MockClock(autojump_threshold=0)) < 100


def test_virtual_timeout_expires_while_a_thread_is_blocked():
    released = threading.Event()

    async def main():
        with trio.move_on_after(3600) as scope:
            await trio.to_thread.run_sync(released.wait, abandon_on_cancel=True)
        released.set()
        return scope.cancelled_caught, trio.lowlevel.current_clock().autojump_threshold

    assert trio.run(main, clock=MockClock(autojump_threshold=0)) == (True, 0)
