"""The driver, which executes a generator's operations concurrently and records the history.

As in Jepsen, each worker ("thread", a trio task) acts as a sequence of logical processes. After an
operation with an unknown outcome, its process number is retired, because the operation may still
take effect. The worker adds the number of threads to its process number and opens a new client.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any

import trio

from jepsen_like.history import Entry
from jepsen_like.live.client import Asker, Ending
from jepsen_like.live.generator import Context, Ended, Generator, Op, Pending
from jepsen_like.live.recorder import Clock, Recorder
from jepsen_like.workload.base import Workload

Connect = Callable[[int], AbstractAsyncContextManager[Asker]]
"""Opens the operation executor for a thread number. Called again for each new process."""

WAIT_MIN_S = 0.0005
"""Minimum wait, so that clock rounding does not cause a busy loop."""


class Driver:
    """Runs one load against one cluster, across all phases.

    Args:
        workload: Interprets the results.
        threads: Maximum number of concurrent operations.
        connect: Opens an operation executor.
        recorder: Records the history.
        clock: The run's clock.
        rng: Randomness for the generators.
    """

    def __init__(
        self,
        workload: Workload,
        threads: int,
        connect: Connect,
        recorder: Recorder,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.keys: list[str | None] = []
        """Every key used so far, in order of first use."""
        self.senseless: list[str] = []
        """Descriptions of responses that no correct cluster sends."""
        self._workload = workload
        self._threads = threads
        self._connect = connect
        self._recorder = recorder
        self._clock = clock
        self._rng = rng
        self._number = 1
        self._process = list(range(threads))  # each thread's current process
        self._free: dict[int, None] = dict.fromkeys(range(threads))  # idle threads
        self._known: dict[str | None, Any] = {}
        self._ended: dict[str | None, dict[int, Ended]] = {}
        self._news = trio.Event()  # an operation ended
        self._channels: list[trio.MemorySendChannel[Op]] = []

    async def run(self, nursery: trio.Nursery) -> None:
        """Start the threads in ``nursery``."""
        for thread in range(self._threads):
            send, receive = trio.open_memory_channel[Op](1)
            self._channels.append(send)
            nursery.start_soon(self._work, thread, receive)

    async def drive(self, generator: Generator) -> Generator:
        """Run a generator until it is done and all its operations have ended.

        Returns:
            The generator's final state.
        """
        while True:
            self._news = trio.Event()
            step, generator = generator.next(self._rng, self._context())
            if isinstance(step, Op):
                self._begin(step)
            elif isinstance(step, Pending):
                await self._wait(step.until_s)
            elif len(self._free) < self._threads:
                await self._news.wait()
            else:
                return generator

    # --- one step ---

    def _context(self) -> Context:
        return Context(
            now_s=self._clock.seconds(),
            number=self._number,
            free=tuple(sorted(self._process[thread] for thread in self._free)),
            busy=self._threads - len(self._free),
            known=self._known,
            ended=self._ended,
        )

    def _begin(self, op: Op) -> None:
        thread = op.process % self._threads
        del self._free[thread]
        self._number += 1
        if op.key not in self._ended:
            self.keys.append(op.key)
            self._ended[op.key] = {}
        self._channels[thread].send_nowait(op)

    async def _wait(self, until_s: float) -> None:
        with trio.move_on_after(max(WAIT_MIN_S, until_s - self._clock.seconds())):
            await self._news.wait()

    # --- threads ---

    async def _work(self, thread: int, operations: trio.MemoryReceiveChannel[Op]) -> None:
        while True:
            async with self._connect(thread) as asker:
                async for op in operations:
                    if not await self._carry_out(thread, asker, op):
                        break
                else:
                    return

    async def _carry_out(self, thread: int, asker: Asker, op: Op) -> bool:
        """Execute an operation, and return whether its process number can be reused."""
        began = self._recorder.invoke(op.process, op.f, op.key, op.value)
        ending = await asker.ask(op)
        entry = self._recorder.end(began, ending.type, ending.value, ending.error)
        self._note(op, ending, entry)
        goes_on = ending.type != "info"
        if not goes_on:
            self._process[thread] += self._threads
        self._free[thread] = None
        self._news.set()
        return goes_on

    def _note(self, op: Op, ending: Ending, entry: Entry) -> None:
        self._ended[op.key][op.process] = Ended(op.number, entry)
        if ending.senseless:
            self.senseless.append(str(ending.error))
        if entry.type == "ok":
            known = self._known.get(op.key)
            self._known[op.key] = self._workload.learn(known, op.f, op.value, entry.value)
