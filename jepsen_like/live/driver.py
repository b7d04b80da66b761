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
from jepsen_like.live.client import Executor, OperationOutcome
from jepsen_like.live.generator import Completion, Context, Generator, Op, Pending
from jepsen_like.live.recorder import Clock, Recorder
from jepsen_like.workload.base import Workload

ExecutorFactory = Callable[[int], AbstractAsyncContextManager[Executor]]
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
        connect: ExecutorFactory,
        recorder: Recorder,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.keys: list[str | None] = []
        """Every key used so far, in order of first use."""
        self.invalid_responses: list[str] = []
        """Descriptions of responses that no correct cluster sends."""
        self._workload = workload
        self._thread_count = threads
        self._connect = connect
        self._recorder = recorder
        self._clock = clock
        self._rng = rng
        self._next_op_number = 1
        self._process_by_thread = list(range(threads))  # each thread's current process
        self._idle_threads: dict[int, None] = dict.fromkeys(range(threads))  # idle threads
        self._key_states: dict[str | None, Any] = {}
        self._completions: dict[str | None, dict[int, Completion]] = {}
        self._operation_done = trio.Event()  # an operation ended
        self._channels: list[trio.MemorySendChannel[Op]] = []

    async def run(self, nursery: trio.Nursery) -> None:
        """Start the threads in ``nursery``."""
        for thread in range(self._thread_count):
            send, receive = trio.open_memory_channel[Op](1)
            self._channels.append(send)
            nursery.start_soon(self._run_worker, thread, receive)

    async def run_generator(self, generator: Generator) -> Generator:
        """Run a generator until it is done and all its operations have ended.

        Returns:
            The generator's final state.
        """
        while True:
            self._operation_done = trio.Event()
            step, generator = generator.next(self._rng, self._make_context())
            if isinstance(step, Op):
                self._start_operation(step)
            elif isinstance(step, Pending):
                await self._wait(step.until_s)
            elif len(self._idle_threads) < self._thread_count:
                await self._operation_done.wait()
            else:
                return generator

    # --- one step ---

    def _make_context(self) -> Context:
        return Context(
            now_s=self._clock.elapsed_s(),
            number=self._next_op_number,
            idle_processes=tuple(
                sorted(self._process_by_thread[thread] for thread in self._idle_threads)
            ),
            busy_count=self._thread_count - len(self._idle_threads),
            key_states=self._key_states,
            completed=self._completions,
        )

    def _start_operation(self, op: Op) -> None:
        thread = op.process % self._thread_count
        del self._idle_threads[thread]
        self._next_op_number += 1
        if op.key not in self._completions:
            self.keys.append(op.key)
            self._completions[op.key] = {}
        self._channels[thread].send_nowait(op)

    async def _wait(self, until_s: float) -> None:
        with trio.move_on_after(max(WAIT_MIN_S, until_s - self._clock.elapsed_s())):
            await self._operation_done.wait()

    # --- threads ---

    async def _run_worker(self, thread: int, operations: trio.MemoryReceiveChannel[Op]) -> None:
        while True:
            async with self._connect(thread) as executor:
                async for op in operations:
                    if not await self._execute(thread, executor, op):
                        break
                else:
                    return

    async def _execute(self, thread: int, executor: Executor, op: Op) -> bool:
        """Execute an operation, and return whether its process number can be reused."""
        invocation = self._recorder.invoke(op.process, op.f, op.key, op.value)
        outcome = await executor.execute(op)
        entry = self._recorder.end(invocation, outcome.type, outcome.value, outcome.error)
        self._record(op, outcome, entry)
        can_reuse_process = outcome.type != "info"
        if not can_reuse_process:
            self._process_by_thread[thread] += self._thread_count
        self._idle_threads[thread] = None
        self._operation_done.set()
        return can_reuse_process

    def _record(self, op: Op, outcome: OperationOutcome, entry: Entry) -> None:
        self._completions[op.key][op.process] = Completion(op.number, entry)
        if outcome.is_invalid_response:
            self.invalid_responses.append(str(outcome.error))
        if entry.type == "ok":
            key_state = self._key_states.get(op.key)
            self._key_states[op.key] = self._workload.learn(key_state, op.f, op.value, entry.value)
