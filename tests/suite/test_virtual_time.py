"""A mock clock does not outrun a worker thread."""

import threading
import time

import pytest
import trio
from trio.testing import MockClock


def test_virtual_timeout_does_not_expire_while_a_thread_works_briefly():
    async def main():
        with trio.move_on_after(10):
            await trio.to_thread.run_sync(time.sleep, 0.1)
        return trio.current_time()

    assert trio.run(main, clock=MockClock(autojump_threshold=0)) == 0


@pytest.mark.slow
def test_virtual_timeout_expires_while_a_thread_is_blocked():
    released = threading.Event()

    async def main():
        with trio.move_on_after(3600) as scope:
            await trio.to_thread.run_sync(released.wait, abandon_on_cancel=True)
        released.set()
        return scope.cancelled_caught, trio.lowlevel.current_clock().autojump_threshold

    assert trio.run(main, clock=MockClock(autojump_threshold=0)) == (True, 0)
