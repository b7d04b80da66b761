"""A scheduler that runs a process's threads one at a time on a virtual clock, and counts bytecodes.

A thread runs until it would wait. The clock advances only when all threads wait, so neither tracing
nor a busy machine changes what the program does. It needs epoll, and a process of its own.
"""

import inspect
import math
import os
import random
import secrets
import select
import sys
import threading
import time
from collections import Counter

FSYNC_S = 0.001
EPOCH_S = 1_800_000_000
TICK_S = 1e-6
"""Added to every jump of the clock, so that rounding cannot leave it just before a deadline."""


class Lockstep:
    """The scheduler. Call ``install`` before anything imports trio, asyncio or ``selectors``.

    Attributes:
        now: The virtual time in seconds.
    """

    def __init__(self):
        self.now = 1000.0
        self._waiting = []  # a condition, a deadline and a held lock for each thread, oldest first
        self._counts = None

    def install(self):
        """Replace the clocks, the calls that wait and the sources of randomness, for good."""
        self._replace_clocks()
        self._replace_threads()
        self._replace_epoll()
        self._replace_fsync()
        secrets.randbits = random.Random(0).getrandbits
        # trio creates a generator on import, with which it reverses half of its batches of tasks.
        real_random, random.Random = random.Random, _ConstantRandom
        import trio

        random.Random = real_random

        async def run_inline(function, *arguments, **_options):
            await trio.lowlevel.checkpoint()
            return function(*arguments)

        trio.to_thread.run_sync = run_inline  # its idle workers would wait on a plain lock

    def start_counting(self):
        """Count from zero, in all threads."""
        self._counts = Counter()
        self._trace_thread()

    def stop_counting(self):
        """Return the number of bytecodes that ran, by module."""
        counts, self._counts = self._counts, None
        return counts

    def wait(self, condition, timeout_s=None):
        """Let other threads run until ``condition()`` is true, or the timeout has passed."""
        turn = self._enqueue(condition, math.inf if timeout_s is None else timeout_s)
        self._resume_next()
        turn.acquire()
        self._trace_thread()

    def _enqueue(self, condition, timeout_s):
        turn = threading.Lock()
        turn.acquire()
        self._waiting.append((condition, self.now + timeout_s, turn))
        return turn

    def _resume_next(self):
        counts, self._counts = self._counts, None  # the conditions are not the program's work
        while True:
            for position, (condition, deadline, turn) in enumerate(self._waiting):
                if deadline <= self.now or condition():
                    del self._waiting[position]
                    self._counts = counts
                    turn.release()
                    return
            self.now = min(deadline for _, deadline, _ in self._waiting) + TICK_S
            assert self.now < math.inf, "all threads wait without a timeout"

    def _trace_thread(self):
        if self._counts is not None and sys.gettrace() is None:
            frame = inspect.currentframe()
            while frame := frame.f_back:  # a thread's outer loop is never called again
                self._trace_frame(frame)
            sys.settrace(self._trace_frame)

    def _trace_frame(self, frame, *_event):
        module = frame.f_globals.get("__name__", "generated code")
        if module == __name__:
            return None

        def count(_frame, event, _argument):
            if event == "opcode" and self._counts is not None:
                self._counts[module] += 1

        frame.f_trace, frame.f_trace_opcodes, frame.f_trace_lines = count, True, False
        return count

    def _replace_clocks(self):
        clocks = {
            "time": lambda: self.now + EPOCH_S,
            **dict.fromkeys(("monotonic", "perf_counter", "clock_gettime"), lambda *_: self.now),
            **dict.fromkeys(("process_time", "thread_time"), lambda: 0.0),
        }
        for name, read in clocks.items():
            setattr(time, name, read)
            setattr(time, f"{name}_ns", lambda *_, read=read: int(read() * 1e9))
        time.sleep = lambda seconds: self.wait(lambda: False, seconds)

    def _replace_threads(self):
        real_start, real_wait = threading.Thread.start, threading.Event.wait
        real_join, ended = threading.Thread.join, set()

        def start(thread):
            turn, real_run = self._enqueue(lambda: True, 0), thread.run

            def run():
                turn.acquire()
                self._trace_thread()
                try:
                    real_run()
                finally:
                    ended.add(thread)
                    self._resume_next()

            thread.run = run
            threading.Event.wait = real_wait  # ``start`` waits for the operating system
            real_start(thread)
            threading.Event.wait = wait

        def wait(event, timeout=None):
            self.wait(event.is_set, timeout)
            return event.is_set()

        def join(thread, timeout=None):
            self.wait(lambda: thread in ended, timeout)
            if thread in ended:
                real_join(thread)

        threading.Thread.start, threading.Thread.join, threading.Event.wait = start, join, wait

    def _replace_fsync(self):
        real_pwritev = os.pwritev

        def pwritev(descriptor, buffers, offset, flags=0):
            if flags:  # RWF_DSYNC
                time.sleep(FSYNC_S)
            return real_pwritev(descriptor, buffers, offset)

        os.pwritev = pwritev
        os.fsync = os.fdatasync = lambda _descriptor: time.sleep(FSYNC_S)

    def _replace_epoll(self):
        assert "selectors" not in sys.modules, "it has kept a reference to the real epoll"
        real_epoll, wait = select.epoll, self.wait

        class Epoll:
            def __init__(self):
                self._real = real_epoll()

            def __getattr__(self, name):
                return getattr(self._real, name)

            def poll(self, timeout=-1, maxevents=-1):
                if timeout and not self._has_events():
                    wait(self._has_events, None if timeout < 0 else timeout)
                return self._real.poll(0, maxevents)

            def _has_events(self):
                return bool(select.select([self._real], [], [], 0)[0])

        select.epoll = Epoll


class _ConstantRandom(random.Random):
    def random(self):
        return 0.5
