"""The world of one run, whose clocks can skip days."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from jepsen_like.node_sim.context import RunContext
from jepsen_like.sim.rng import stream
from paxos.core.limits import Timing
from paxos.core.state_machine import Stamp, StateMachine
from paxos.runtime.node import Node

QUIET_TIMING: Final = Timing(heartbeat_interval_s=10.0, election_timeout_s=25.0)
"""The timing of a node without peers, as at a real edge. An idle minute then costs little."""


class EdgeRun(RunContext):
    """A run with edges.

    Attributes:
        rng: Decides the scenario.
        skipped_us: For how long all machines have been suspended together, so days cost nothing.
    """

    def __init__(self, seed: int, trace: Callable[[str], None] | None) -> None:
        super().__init__(seed, trace)
        self.rng = stream(seed, "scenario")
        self.skipped_us = 0
        self.expected_codes = ("state_machine_raised",)  # some commands of the shop crash

    def read_wall_clock_us(self) -> int:
        """See ``Simulation``."""
        return super().read_wall_clock_us() + self.skipped_us

    def share_clock(self, node: Node) -> None:
        """Let a node see the skipped time as a suspension."""
        node._suspended_us = lambda: self.skipped_us

    def observe(self, machine: StateMachine, on_applied: Callable[[bytes, Stamp], None]) -> None:
        """Call ``on_applied`` after each command that succeeds. A subclass would be user code."""
        apply = machine.apply

        def apply_and_observe(command: bytes, at: Stamp) -> bytes:
            result = apply(command, at)
            try:
                on_applied(command, at)
            except Exception as error:  # noqa: BLE001 - the node would take it for the result
                self.fail(error)
            return result

        machine.apply = apply_and_observe  # type: ignore[method-assign]
