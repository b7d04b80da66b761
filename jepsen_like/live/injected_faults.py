"""Disk and clock faults, injected through test hooks in a node (fault points).

A fault is reported as effective only with evidence. A full disk shows in the node's status, and a
failed fsync makes the node exit. A slow fsync increments a counter, and a clock fault shows in the
node's clock readings.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import trio

from jepsen_like.live.fault import ActiveFault, Cleanup, FaultContext, SingleNodeFault, Target
from paxos.core.ids import NodeId

RESPONSE_TIMEOUT_S = 3.0
FAILED_SYNC_TIMEOUT_S = 3.0
"""Maximum wait for a node to exit after its fsyncs start to fail.

An idle node does not fsync, so it may never exit.
"""

DISK_FULL_TIMEOUT_S = 2.0
POLL_INTERVAL_S = 0.02
CLOCK_TOLERANCE = 0.1
"""The tolerance for confirming a clock fault.

It is a fraction for a change of the clock rate, and a number of seconds for a clock jump.
"""


async def set_faults(context: FaultContext, node: NodeId, **settings: Any) -> dict[str, Any] | None:
    """Change a node's injected faults. Return its response, or None if there is none."""
    with trio.move_on_after(RESPONSE_TIMEOUT_S):
        return await context.cluster.processes.send_request(node, settings)
    return None


@dataclass(frozen=True, slots=True)
class DiskFull(SingleNodeFault):
    """Prevents one node's log from growing."""

    target: Target = "any"
    kind: ClassVar[str] = "disk-full"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        await context.inject_under_load(active)
        await set_faults(context, node, disk_full=True)

        async def end() -> None:
            active.effects = int(await _wait_for_disk_status(context, node, True))
            await set_faults(context, node, disk_full=False)
            await _wait_for_disk_status(context, node, False)

        return end


async def _wait_for_disk_status(context: FaultContext, node: NodeId, full: bool) -> bool:
    """Wait briefly for a node's disk-full status to equal ``full``; return whether it did."""
    with trio.move_on_after(DISK_FULL_TIMEOUT_S):
        while node in context.cluster.processes.running:
            status = (await context.cluster.statuses()).get(node)
            if status is not None and status["disk_full"] is full:
                return True
            await trio.sleep(POLL_INTERVAL_S)
    return False


@dataclass(frozen=True, slots=True)
class SlowSync(SingleNodeFault):
    """Delays every fsync of one node."""

    delay_s: float = 0.1
    target: Target = "any"
    kind: ClassVar[str] = "slow-sync"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        active.target += f", {self.delay_s:g} s"
        await context.inject_under_load(active)
        before = await set_faults(context, node, sync_delay_s=self.delay_s)

        async def end() -> None:
            after = await set_faults(context, node, sync_delay_s=0.0)
            if before is not None and after is not None:
                slow_sync_count = after["counts"].get("slowed", 0) - before["counts"].get(
                    "slowed", 0
                )
                active.effects = int(slow_sync_count > 0)

        return end


@dataclass(frozen=True, slots=True)
class FailedSync(SingleNodeFault):
    """Fails an fsync on one node. The node must exit, and is restarted when the fault ends."""

    target: Target = "any"
    kind: ClassVar[str] = "failed-sync"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        processes = context.cluster.processes
        await context.inject_under_load(active)
        await set_faults(context, node, sync_fails=True)
        with trio.move_on_after(FAILED_SYNC_TIMEOUT_S):
            active.effects = await _wait_for_error_exit(context, node)

        async def end() -> None:
            await set_faults(context, node, sync_fails=False)
            if node in processes.running and processes.exit_status(node) is not None:
                active.effects = await _wait_for_error_exit(context, node)
            if node not in processes.running:
                await processes.start(node)

        return end


async def _wait_for_error_exit(context: FaultContext, node: NodeId) -> int:
    """Wait for a node to exit. Return 1 if it exited with an error status, otherwise 0."""
    return int(await context.cluster.processes.wait_for_exit(node) > 0)


@dataclass(frozen=True, slots=True)
class ClockJump(SingleNodeFault):
    """Makes one node's wall clock jump, and jump back when the fault ends."""

    seconds: float = 60.0
    target: Target = "any"
    kind: ClassVar[str] = "clock-jump"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        active.target += f", {self.seconds:+g} s"
        pid = context.cluster.processes.pid(node)
        await context.inject_under_load(active)
        response = await set_faults(context, node, wall_jump_s=self.seconds)
        if response is not None:
            jump_s = (response["wall_us"] - response["wall_before_us"]) / 1e6
            active.effects = int(abs(jump_s - self.seconds) < CLOCK_TOLERANCE)

        async def end() -> None:
            processes = context.cluster.processes
            # A restarted process already has the correct time.
            if node in processes.running and processes.pid(node) == pid:
                await set_faults(context, node, wall_jump_s=-self.seconds)

        return end


@dataclass(frozen=True, slots=True)
class ClockRate(SingleNodeFault):
    """Makes one node's clocks run too fast or too slow."""

    rate: float = 1.5
    target: Target = "any"
    kind: ClassVar[str] = "clock-rate"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        active.target += f", times {self.rate:g}"
        await context.inject_under_load(active)
        first = await set_faults(context, node, clock_rate=self.rate)

        async def end() -> None:
            last = await set_faults(context, node, clock_rate=1.0)
            if first is not None and last is not None:
                observed_s = last["monotonic_s"] - first["monotonic_s"]
                elapsed_s = last["true_s"] - first["true_s"]
                # If the process restarted, the elapsed time on its clock is too low or negative.
                expected_s = self.rate * elapsed_s
                active.effects = int(abs(observed_s - expected_s) < CLOCK_TOLERANCE * expected_s)

        return end
