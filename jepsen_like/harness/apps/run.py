"""One run of an application test, from its plan to its outcome."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Literal

import trio

import paxos
from jepsen_like.harness.apps import bound_clocks, caught_errors, frames
from jepsen_like.harness.apps.environment import simulated_environment
from jepsen_like.harness.apps.errors import is_unavailable
from jepsen_like.harness.apps.http import LoadBalancer, Server
from jepsen_like.harness.apps.modules import ModuleIsolation, Modules
from jepsen_like.harness.apps.nemesis import TEST_PROCESS, Nemesis
from jepsen_like.harness.apps.nodes import NODE_COUNT, Nodes
from jepsen_like.harness.apps.plan import Plan
from jepsen_like.harness.apps.scans import SharedScans
from jepsen_like.harness.apps.stale_reads import PastStates
from jepsen_like.harness.apps.timeline import Timeline
from jepsen_like.harness.apps.traffic import Traffic
from jepsen_like.harness.apps.watchdog import interrupt_blocked_calls
from jepsen_like.harness.run import Tally
from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Channel
from jepsen_like.world.process import NotSimulated, Process
from jepsen_like.world.simulation import Simulation
from paxos.cluster.machines import MachineFactory
from paxos.testing.storage_fixtures import StorageFixture

Backend = Literal["asyncio", "trio"]


@dataclass(frozen=True)
class Setup:
    """What all runs of one test have in common; see ``app_test``."""

    backend: Backend
    machines: Mapping[str, MachineFactory] | None
    storage: Callable[[], StorageFixture]
    timeout_s: float
    isolation: ModuleIsolation
    scans: SharedScans = field(default_factory=SharedScans)
    clock_references: list[bound_clocks.Reference] = field(
        default_factory=bound_clocks.find_references
    )


class DidNotEnd(Exception):
    """The test has reached its limit of virtual time."""


@dataclass
class _ProcessData:
    """The part of a process that only application tests have."""

    modules: Modules
    entropy: Random
    hazards: list[object] = field(default_factory=list)


class AppRun(Simulation):
    """A simulation with faults, HTTP, a timeline, and isolated modules.

    Args:
        setup: The test's settings.
        plan: The seed and the faults.
        is_verbose: Whether the timeline includes commands and reads, which takes time.

    Attributes:
        tally: What the run has exercised.
        was_blocked: Whether a blocking call has ended the run, after a long real time.
        applications: The ASGI applications that processes have served.
        servers: Every server that has run, in order.
        lives: Every process that has run, in order.
        instances: For each process, the names of those that were started with it.
    """

    def __init__(self, setup: Setup, plan: Plan, *, is_verbose: bool = False) -> None:
        super().__init__(plan.seed)
        self.setup, self.plan = setup, plan
        self.tally = Tally(runs=1)
        self.timeline = Timeline(self)
        self.was_blocked = False
        self.applications: list[object] = []
        self.servers: list[Server] = []
        self.lives: list[Process] = []
        self.instances: dict[str, Sequence[str]] = {}
        self.placement = self.nodes = Nodes(
            self,
            setup.storage,
            lambda process: self.instances[process.name],
            lambda options: self._traffic.learn_machines(options.machines or {}),
        )
        self.nemesis = Nemesis(self, plan.faults, self.timeline, self.nodes.hosts)
        self.past = PastStates(self, self.nodes)
        self._traffic: Traffic = Traffic(
            self.tally, self.timeline if is_verbose else None, self, self.nemesis, self.past
        )
        self.balancer = LoadBalancer(self, self.timeline, self.nemesis)
        self._dedicated_nodes: list[str] = []
        self._advance_wall_clock: Callable[[], None] = lambda: None

    def execute(self, test: Callable[[], Awaitable[None]], *, shows_output: bool = False) -> None:
        """Run the function ``test`` as a process. Afterwards, ``error`` has the outcome."""

        async def run_test(_: Process) -> None:
            await test()
            for process in self.lives:
                self._check_background_tasks(process)
            if self.error is None and not self.nemesis.injected:
                await self._shut_down_servers()
            self.finish()

        async def main() -> None:
            environment = simulated_environment(
                self, self.setup.clock_references, shows_output=shows_output
            )
            self._advance_wall_clock = stack.enter_context(environment)
            if self.setup.machines is not None:
                self._dedicated_nodes = [f"node-{each + 1}" for each in range(NODE_COUNT)]
                self.start_instances(self._dedicated_nodes, self._run_node, backend="trio")
            self.start_instances([TEST_PROCESS], run_test)
            await trio.sleep(self.setup.timeout_s)
            self.fail(DidNotEnd(self._describe_waiting()))

        with (
            interrupt_blocked_calls(self) as was_blocked,
            self.setup.isolation.installed(),
            self.setup.scans.installed(),
            self.balancer.installed(),
            self.past.recording(),
            caught_errors.observe(self, self.is_own_file),
            ExitStack() as stack,
        ):
            self.run(main)
        self.was_blocked = was_blocked.is_set()
        self.tally.deliveries = self.network.deliveries
        self.tally.effects.update(each.fault.kind for each in self.nemesis.injected if each.effects)
        try:
            if not isinstance(self.error, NotSimulated):
                self.nodes.check_started()
        except NotSimulated as error:
            self.error = error

    def start_instances(
        self,
        names: Sequence[str],
        main: Callable[[Process], Awaitable[None]],
        backend: Backend | None = None,
    ) -> None:
        """Start a process for each name."""
        for name in names:
            self.instances[name] = names
            self.start(name, main, uses_asyncio=(backend or self.setup.backend) == "asyncio")

    async def _run_node(self, _: Process) -> None:
        async with paxos.open_node(machines=self.setup.machines, builtins=True):
            await trio.sleep_forever()

    async def _shut_down_servers(self) -> None:
        """Shut down one idle instance of each service. The others keep the quorum."""
        services = {self.instances[each.process.name][0]: None for each in self.servers}
        for first in reversed(services):  # a service may need those that were started before it
            for server in self.servers:
                is_idle = not server.process.is_dead and not server.request_count
                if is_idle and server.process.name in self.instances[first]:
                    self.timeline.add(server.process.name, "shuts down")
                    await server.shut_down()
                    break

    def _check_background_tasks(self, process: Process) -> None:
        """Fail for an exception that asyncio would only log, as one in a trio task does."""
        if process.loop is not None and not process.is_dead:  # a kill may prevent its retrieval
            for error in process.loop.list_unhandled_errors():
                if not is_unavailable(error):
                    self.fail(error)

    def _describe_waiting(self) -> str:
        parts = [
            f"the test did not end within {self.setup.timeout_s:g} s of virtual time. If it needs"
            " longer, raise timeout="
        ]
        for process in self.processes:
            tasks, is_own = self.tasks_of(process), self.setup.isolation.is_own_file
            if not process.is_dead and (places := frames.format_waiting(process, tasks, is_own)):
                parts.append(f"{process.name} is waiting at:\n{places}")
        return "\n".join(parts)

    @property
    def entropy(self) -> Random:
        """The randomness of the running process's own code, apart from that of its nodes."""
        data: _ProcessData | None = self.current.data
        return self.current.rng if data is None else data.entropy

    def is_own_file(self, path: str) -> bool:
        """Return whether a source file is the user's."""
        return self.setup.isolation.is_own_file(path)

    def read_modules(self) -> Modules:
        """Return the running process's copies of the user's modules."""
        modules: Modules = self.current.data.modules
        self.setup.isolation.activate(modules)  # it records the latest imports
        return modules

    # --- see ``Simulation`` ---

    def on_start(self, process: Process) -> None:
        """Give the process its modules. A node alone needs no copy, for lack of state there."""
        modules = self.setup.isolation.originals if process.name in self._dedicated_nodes else {}
        process.data = _ProcessData(modules, stream(self.seed, process.name, process.life))
        self.lives.append(process)

    def on_switch(self, process: Process) -> None:
        """Show the process its own modules."""
        self.setup.isolation.activate(process.data.modules)

    def on_time(self) -> None:
        """Advance the wall clock."""
        self._advance_wall_clock()

    def on_connect(self, channel: Channel, is_client: bool) -> None:
        """Let the connection's requests trigger faults, and observe those of a client."""
        if is_client:
            channel.on_send = partial(self._traffic.on_send, channel)
            channel.on_receive = partial(self._traffic.on_receive, channel)
        else:
            channel.on_send = lambda _: self.nemesis.on_request(
                channel.own_host, channel.other_host
            )

    def find_caller(self, process: Process) -> str:
        """Return the user's part of the stack."""
        return frames.format_caller(process, self.setup.isolation.is_own_file)
