"""Virtual time that waits for worker threads.

A mock clock jumps as soon as no task can run, and it does not know about threads. A node that reads
a snapshot in a thread would race with the clock: on a busy machine, a timeout of ten virtual
seconds passes before the thread is scheduled. So the clock stops when a thread starts work. Some
tests block a thread on purpose and wait for a timeout, so after a while it jumps again, slowly.
"""

from collections import Counter

import pytest
import trio
from trio.testing import MockClock

# Real time before the first jump while a thread works, and before each later one. A thread that
# finishes ends the delay.
FIRST_JUMP_DELAY_S = 2.0
JUMP_DELAY_S = 0.05

_run_sync = trio.to_thread.run_sync
_threads_by_clock = Counter()
_own_thresholds = {}


async def _run_sync_and_slow_the_clock(*arguments, **options):
    clock = trio.lowlevel.current_clock()
    if not isinstance(clock, MockClock):
        return await _run_sync(*arguments, **options)
    own_threshold = _own_thresholds.setdefault(clock, clock.autojump_threshold)
    _threads_by_clock[clock] += 1
    clock.autojump_threshold = max(own_threshold, FIRST_JUMP_DELAY_S)
    working = trio.CancelScope()

    async def shorten_the_delay():
        with working:
            await trio.sleep(1e-6)  # the first jump
            if not working.cancel_called:
                clock.autojump_threshold = max(own_threshold, JUMP_DELAY_S)

    trio.lowlevel.spawn_system_task(shorten_the_delay)
    try:
        return await _run_sync(*arguments, **options)
    finally:
        working.cancel()
        _threads_by_clock[clock] -= 1
        if not _threads_by_clock[clock]:
            del _threads_by_clock[clock]
            clock.autojump_threshold = _own_thresholds.pop(clock)


@pytest.fixture(scope="session", autouse=True)
def virtual_time_waits_for_threads():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trio.to_thread, "run_sync", _run_sync_and_slow_the_clock)
        yield
