"""One life of a simulated process, from its start until it exits or is killed."""

from __future__ import annotations

import contextvars
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

import trio

from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Channel, Network, SimulatedTransport
from jepsen_like.world.threads import Threads, call_in_main

if TYPE_CHECKING:
    from jepsen_like.world.asyncio_loop import VirtualLoop
    from paxos.cluster import ClusterFile
    from paxos.core.ids import NodeId
    from paxos.service import StartOptions
    from paxos.storage.base import Storage

R = TypeVar("R")

DISK_DELAY_S_MAX = 0.004
"""The longest time of an fsync, or of another call that a real node makes in a thread."""


class NotSimulated(Exception):
    """A process has used something that a seed cannot reproduce, such as a thread."""


class Placement(Protocol):
    """Decides which cluster ``paxos.open_node`` and ``paxos.open_client`` belong to."""

    def place_client(self, target: Any, near: str | int | None) -> tuple[Any, str | None]:
        """Return the ``target`` and ``near`` that replace a client's own."""

    def place_node(
        self, process: Process, options: StartOptions
    ) -> tuple[ClusterFile, NodeId, StartOptions]:
        """Return the cluster and the ID of a process's node, and options with its storage."""


class Supervisor(Protocol):
    """What a process needs from its ``Simulation``."""

    seed: int
    network: Network
    placement: Placement

    def fail(self, error: BaseException) -> None:
        """End the run with an error."""

    def on_connect(self, channel: Channel, is_client: bool) -> None:
        """Observe a connection that was not opened by a node."""

    def find_caller(self, process: Process) -> str:
        """Return the source line that is responsible for the current call, or ""."""


class Process:
    """The tasks and connections of one process; see ``paxos.support.simulation.SimulatedProcess``.

    A killed process sends nothing more. Its asyncio code does not run again, not even a
    ``finally`` block. Its trio tasks are cancelled, because trio has no other way to stop them.

    Args:
        supervisor: The simulation.
        name: The name of the process and its host.
        life: How many processes of that name have run before.
        loop: The event loop, if the process runs asyncio code.

    Attributes:
        on_kill: Callbacks for the moment of the kill, whose argument is true for a power cut.
        threads: Its worker threads.
        data: Belongs to the code that has started the process.
    """

    def __init__(
        self, supervisor: Supervisor, name: str, life: int, loop: VirtualLoop | None
    ) -> None:
        self.name, self.life, self.loop = name, life, loop
        self.rng = stream(supervisor.seed, f"process {name} {life}")
        self.endpoint = supervisor.network.attach(name)
        self.node_transport = SimulatedTransport(supervisor.network, self.endpoint)
        self.is_dead = False
        self.on_kill: list[Callable[[bool], None]] = []
        self.threads = Threads(self)
        if loop is not None:
            loop.threads = self.threads
        self.data: Any = None
        self._supervisor = supervisor
        self._disk_rng = stream(supervisor.seed, f"disk {name} {life}")
        self._client_transport = self._make_transport(is_client=True)
        self._other_transport = self._make_transport(is_client=False)
        self._scope = trio.CancelScope()
        self._nursery: trio.Nursery | None = None

    def _make_transport(self, *, is_client: bool) -> SimulatedTransport:
        return SimulatedTransport(
            self._supervisor.network,
            self.endpoint,
            lambda channel: self._supervisor.on_connect(channel, is_client),
        )

    # --- for the simulation ---

    async def run(self, main: Callable[[], Awaitable[None]]) -> None:
        """Run ``main`` in the process's event loop, and return once the process has ended."""
        with self._scope:
            async with trio.open_nursery() as self._nursery:
                self.spawn(main)
                if self.loop is not None:
                    await self.loop.drive()
                await trio.sleep_forever()

    def spawn(self, function: Callable[[], Awaitable[None]]) -> None:
        """Run a function in the process's event loop, in an empty context."""
        if self.loop is None:
            self.start_soon(function)
        elif not self.is_dead:
            self.loop.start(self._report_errors(function), contextvars.Context())

    async def _report_errors(self, function: Callable[[], Awaitable[None]]) -> None:
        try:
            if not self.is_dead:
                await function()
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001 - the simulation reports it
            if not self.is_dead:  # otherwise it results from the kill
                self._supervisor.fail(error)

    def kill(self, *, is_power_cut: bool = False) -> None:
        """End the process, unless it has ended."""
        if not self.is_dead:
            self.is_dead = True
            self.endpoint.close()
            for callback in self.on_kill:
                callback(is_power_cut)
            self._scope.cancel()

    def after_disk_delay(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once a disk operation would have ended, unless the process is dead."""
        delay_s = self._disk_rng.uniform(0, DISK_DELAY_S_MAX)
        self._supervisor.network.timers.call_later(
            delay_s, lambda: None if self.is_dead else callback()
        )

    # --- for the library ---

    @property
    def is_in_asyncio(self) -> bool:
        """See ``SimulatedProcess``."""
        return self.loop is not None and self.loop.is_stepping

    def start_soon(self, function: Callable[[], Awaitable[None]]) -> None:
        """See ``SimulatedProcess``."""
        if self._nursery is not None and not self.is_dead:
            contextvars.Context().run(self._nursery.start_soon, self._report_errors, function)

    async def run_in_thread(self, function: Callable[[], R]) -> R:
        """See ``SimulatedProcess``."""
        await trio.sleep(self._disk_rng.uniform(0, DISK_DELAY_S_MAX))
        await trio.lowlevel.checkpoint_if_cancelled()  # a kill may follow the wake-up
        return function()

    def make_syncer(self, storage: Storage, wake: Callable[[], None]) -> _DelayedSyncer:
        """See ``SimulatedProcess``."""
        return _DelayedSyncer(self, storage, wake)

    def transport_for(self, url: str) -> SimulatedTransport:
        """See ``SimulatedProcess``."""
        return self._other_transport

    def place_client(self, target: Any, near: str | int | None) -> tuple[Any, str | None, Any]:
        """See ``SimulatedProcess``."""
        return *self._supervisor.placement.place_client(target, near), self._client_transport.select

    def place_node(self, options: Any) -> tuple[Any, int, Any]:
        """See ``SimulatedProcess``."""
        return self._supervisor.placement.place_node(self, options)

    def refuse(self, what: str, alternative: str) -> Exception:
        """See ``SimulatedProcess``."""
        caller = self._supervisor.find_caller(self)
        error = NotSimulated(
            f"{self.name} uses {what}, which a simulation cannot run: {alternative}"
            + (f"\n{caller}" if caller else "")
        )
        if not self.is_dead:
            # Now, because the application may catch the exception.
            call_in_main(partial(self._supervisor.fail, error))
        return error


class _DelayedSyncer:
    """The ``Syncer`` for ``sync = "thread"``. A kill can fall between ``begin`` and the fsync."""

    def __init__(self, process: Process, storage: Storage, wake: Callable[[], None]) -> None:
        self._process, self._storage, self._wake = process, storage, wake
        self._is_done = True
        self._failure: BaseException | None = None

    def begin(self) -> None:
        self._is_done, self._failure = False, None
        self._process.after_disk_delay(self._sync)

    def _sync(self) -> None:
        if not self._is_done:
            try:
                self._storage.sync()
            except BaseException as error:  # noqa: BLE001 - ``finished`` raises it
                self._failure = error
            self._is_done = True
            self._wake()

    def finished(self) -> bool:
        if self._failure is not None:
            raise self._failure
        return self._is_done

    def close(self) -> None:
        if not self._process.is_dead:
            self._sync()
