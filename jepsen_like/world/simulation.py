"""One run of the world: its clock, its processes, and the first error that any of them raises."""

from __future__ import annotations

import gc
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

import trio
from trio.lowlevel import Task
from trio.testing import MockClock

from jepsen_like.trio_scheduling import seeded_scheduling
from jepsen_like.world.asyncio_loop import VirtualLoop
from jepsen_like.world.network import Channel, Network
from jepsen_like.world.process import Placement, Process
from jepsen_like.world.timers import Timers
from paxos.support import simulation as seams

EPOCH_S = 1_893_456_000
"""The wall-clock time at which every run starts: 2030-01-01 00:00 UTC."""

SPIN_STEPS = 1_000
"""After this many task steps at one virtual time, time advances, so that busy polling ends."""

SPIN_RESOLUTION_S = 1e-6
"""Closer times count as one. Code whose clock has whole microseconds may sleep for a rounding error
again and again, which on a real clock ends at once."""

Main = Callable[[Process], Awaitable[None]]


@dataclass
class _Host:
    """The program of a name, and its lives so far."""

    main: Main
    uses_asyncio: bool
    lives: list[Process] = field(default_factory=list)


class Simulation(trio.abc.Instrument):
    """The processes of one seed. Set ``placement``, and call ``run`` once.

    A subclass can observe the run through the ``on_`` methods.

    Attributes:
        now: The virtual time in seconds, as of the current task step.
        steps: How many task steps have begun.
        error: What has ended the run, or None if it has passed.
        digest: Equal for two runs that have gone the same way.
    """

    placement: Placement

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.timers = Timers()
        self.network = Network(seed, self.timers)
        self.now = 0.0
        self.steps = 0
        self.error: BaseException | None = None
        self.digest = ""
        self.is_finished = False
        self._clock = MockClock(autojump_threshold=0)
        self._finished = trio.Event()
        self._hosts: dict[str, _Host] = {}
        self._outside = Process(self, "world", 0, None)  # runs the timers and trio's callbacks
        self._owners: dict[Task, Process] = {}
        self._current = self._outside
        self._this_time = 0.0
        self._steps_at_this_time = 0
        self._spin_jump_s = 0.0

    def run(self, main: Callable[[], Awaitable[None]]) -> None:
        """Run the trio function ``main`` outside any process, until it ends or the run does."""
        was_collecting = gc.isenabled()
        gc.disable()  # finalizers would run at moments that depend on earlier runs
        seams.running.process = self._outside
        try:
            with seeded_scheduling(self.seed):
                trio.run(self._main, main, clock=self._clock, instruments=[self])
        finally:
            seams.running.process = None
            if was_collecting:
                gc.enable()

    async def _main(self, main: Callable[[], Awaitable[None]]) -> None:
        async def run_main() -> None:
            await main()
            self.finish()

        try:
            async with trio.open_nursery() as timers:
                timers.start_soon(self.timers.run)
                async with trio.open_nursery() as self._nursery:
                    self._nursery.start_soon(self._outside.run, run_main)
                    try:
                        await self._finished.wait()
                    finally:
                        self.finish()
                timers.cancel_scope.cancel()
        finally:
            for host in self._hosts.values():
                for process in host.lives:
                    self._switch_to(process)
                    process.threads.close()
                    if process.loop is not None:
                        process.loop.unwind()
                        process.threads.close()  # those of ``finally`` blocks
            self._switch_to(self._outside)

    # --- the verdict ---

    def finish(self) -> None:
        """End the run, unless it has ended."""
        if not self.is_finished:
            self.is_finished, self.digest = True, self.network.digest
            for process in (*self.processes, self._outside):
                process.kill()
            self._finished.set()

    def fail(self, error: BaseException) -> None:
        """End the run with an error, unless it has ended."""
        if not self.is_finished:
            self.error = error
            self.finish()

    # --- processes ---

    def tasks_of(self, process: Process) -> list[Task]:
        """Return the trio tasks of a process."""
        return [task for task, owner in self._owners.items() if owner is process]

    @property
    def processes(self) -> list[Process]:
        """The latest life of each process, in the order of their first starts."""
        return [host.lives[-1] for host in self._hosts.values()]

    @property
    def current(self) -> Process:
        """The process whose code is running."""
        return self._current

    def process(self, name: str) -> Process:
        """Return the latest life of a process."""
        return self._hosts[name].lives[-1]

    def start(self, name: str, main: Main, *, uses_asyncio: bool = False) -> None:
        """Start a process that runs ``main``. An exception from it fails the run."""
        self._hosts[name] = _Host(main, uses_asyncio)
        self.restart(name)

    def restart(self, name: str) -> None:
        """Run a process's function again, unless the process is alive."""
        host = self._hosts[name]
        if host.lives and (self.is_finished or not host.lives[-1].is_dead):
            return
        process = Process(self, name, len(host.lives), VirtualLoop() if host.uses_asyncio else None)
        host.lives.append(process)
        self.on_start(process)

        async def run() -> None:
            self._owners[trio.lowlevel.current_task()] = process
            self._switch_to(process)
            await process.run(partial(host.main, process))

        if self.is_finished:
            process.kill()
        else:
            self._nursery.start_soon(run)

    @contextmanager
    def acting_as(self, process: Process) -> Iterator[None]:
        """Count the code of the block as that of a process. The block must not await."""
        previous = self._current
        self._switch_to(process)
        try:
            yield
        finally:
            self._switch_to(previous)

    def read_wall_clock_us(self) -> int:
        """Return the virtual time in microseconds since the Unix epoch."""
        return EPOCH_S * 1_000_000 + round(self.now * 1e6)

    # --- for subclasses ---

    def on_start(self, process: Process) -> None:
        """Called before each life of a process."""

    def on_switch(self, process: Process) -> None:
        """Called before the code of another process runs."""

    def on_time(self) -> None:
        """Called when ``now`` has advanced."""

    def on_connect(self, channel: Channel, is_client: bool) -> None:
        """Called for a new connection, unless a node has opened it."""

    def find_caller(self, process: Process) -> str:
        """Return the source line to blame for the current call, or ""."""
        return ""

    # --- trio's instrument: it tracks to which process each task belongs ---

    def task_spawned(self, task: Task) -> None:
        """Give a task to the owner of its nursery, or a system task to its creator."""
        parent = None if task.parent_nursery is None else task.parent_nursery.parent_task
        is_system_task = parent is None or parent.parent_nursery is None
        self._owners[task] = self._current if is_system_task else self._owners[parent]  # type: ignore[index]

    def task_exited(self, task: Task) -> None:
        """Forget the task."""
        del self._owners[task]

    def before_task_step(self, task: Task) -> None:
        """Switch to the task's process, and keep ``now`` current."""
        if (process := self._owners[task]) is not self._current:
            self._switch_to(process)
        self.steps += 1
        self._steps_at_this_time += 1
        now = self._clock.current_time()
        if now - self._this_time >= SPIN_RESOLUTION_S:
            self._this_time, self._steps_at_this_time, self._spin_jump_s = now, 0, 0.0
        elif self._steps_at_this_time >= SPIN_STEPS:
            self._spin_jump_s = min(2 * self._spin_jump_s or 0.001, 1.0)
            self._clock.jump(self._spin_jump_s)
            self._this_time = now = self._clock.current_time()
            self._steps_at_this_time = 0
        if now != self.now:
            self.now = now
            self.on_time()

    def _switch_to(self, process: Process) -> None:
        seams.running.process = self._current = process
        if process is not self._outside:
            self.on_switch(process)
