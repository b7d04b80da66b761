"""Disk and clock faults, injected through test hooks in a node (fault points).

A fault is reported as effective only with evidence. A full disk shows in the node's status, and a
failed fsync makes the node exit. A slow fsync increments a counter, and a clock fault shows in the
node's clock readings.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import trio

from jepsen_like.live.fault import End, OfOneNode, Spell, Stage, Target
from paxos.core.ids import NodeId

ANSWER_TIMEOUT_S = 3.0
FAILED_SYNC_TIMEOUT_S = 3.0
"""Maximum wait for a node to exit after its fsyncs start to fail.

An idle node does not fsync, so it may never exit.
"""

DISK_FULL_TIMEOUT_S = 2.0
POLL_S = 0.02
CLOCK_TOLERANCE = 0.1
"""The tolerance for confirming a clock fault.

It is a fraction for a change of the clock rate, and a number of seconds for a clock jump.
"""


async def make_wish(stage: Stage, node: NodeId, **wish: Any) -> dict[str, Any] | None:
    """Change a node's injected faults. Return its response, or None if there is none."""
    with trio.move_on_after(ANSWER_TIMEOUT_S):
        return await stage.cluster.processes.ask(node, wish)
    return None


@dataclass(frozen=True, slots=True)
class DiskFull(OfOneNode):
    """Prevents one node's log from growing."""

    target: Target = "any"
    kind: ClassVar[str] = "disk-full"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        await stage.strike_under_load(spell)
        await make_wish(stage, node, disk_full=True)

        async def end() -> None:
            spell.effects = int(await _reports_disk_full(stage, node, True))
            await make_wish(stage, node, disk_full=False)
            await _reports_disk_full(stage, node, False)

        return end


async def _reports_disk_full(stage: Stage, node: NodeId, full: bool) -> bool:
    """Wait briefly for a node's disk-full status to equal ``full``; return whether it did."""
    with trio.move_on_after(DISK_FULL_TIMEOUT_S):
        while node in stage.cluster.processes.running:
            status = (await stage.cluster.statuses()).get(node)
            if status is not None and status["disk_full"] is full:
                return True
            await trio.sleep(POLL_S)
    return False


@dataclass(frozen=True, slots=True)
class SlowSync(OfOneNode):
    """Delays every fsync of one node."""

    delay_s: float = 0.1
    target: Target = "any"
    kind: ClassVar[str] = "slow-sync"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        spell.target += f", {self.delay_s:g} s"
        await stage.strike_under_load(spell)
        before = await make_wish(stage, node, sync_delay_s=self.delay_s)

        async def end() -> None:
            after = await make_wish(stage, node, sync_delay_s=0.0)
            if before is not None and after is not None:
                slowed = after["counts"].get("slowed", 0) - before["counts"].get("slowed", 0)
                spell.effects = int(slowed > 0)

        return end


@dataclass(frozen=True, slots=True)
class FailedSync(OfOneNode):
    """Fails an fsync on one node. The node must exit, and is restarted when the fault ends."""

    target: Target = "any"
    kind: ClassVar[str] = "failed-sync"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        processes = stage.cluster.processes
        await stage.strike_under_load(spell)
        await make_wish(stage, node, sync_fails=True)
        with trio.move_on_after(FAILED_SYNC_TIMEOUT_S):
            spell.effects = await _ended_by_itself(stage, node)

        async def end() -> None:
            await make_wish(stage, node, sync_fails=False)
            if node in processes.running and processes.ended(node) is not None:
                spell.effects = await _ended_by_itself(stage, node)
            if node not in processes.running:
                await processes.start(node)

        return end


async def _ended_by_itself(stage: Stage, node: NodeId) -> int:
    """Wait for a node to exit. Return 1 if it exited with an error status, otherwise 0."""
    return int(await stage.cluster.processes.wait_end(node) > 0)


@dataclass(frozen=True, slots=True)
class ClockJump(OfOneNode):
    """Makes one node's wall clock jump, and jump back when the fault ends."""

    seconds: float = 60.0
    target: Target = "any"
    kind: ClassVar[str] = "clock-jump"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        spell.target += f", {self.seconds:+g} s"
        pid = stage.cluster.processes.pid(node)
        await stage.strike_under_load(spell)
        answer = await make_wish(stage, node, wall_jump_s=self.seconds)
        if answer is not None:
            jumped_s = (answer["wall_us"] - answer["wall_before_us"]) / 1e6
            spell.effects = int(abs(jumped_s - self.seconds) < CLOCK_TOLERANCE)

        async def end() -> None:
            processes = stage.cluster.processes
            # A restarted process already has the correct time.
            if node in processes.running and processes.pid(node) == pid:
                await make_wish(stage, node, wall_jump_s=-self.seconds)

        return end


@dataclass(frozen=True, slots=True)
class ClockRate(OfOneNode):
    """Makes one node's clocks run too fast or too slow."""

    rate: float = 1.5
    target: Target = "any"
    kind: ClassVar[str] = "clock-rate"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        spell.target += f", times {self.rate:g}"
        await stage.strike_under_load(spell)
        first = await make_wish(stage, node, clock_rate=self.rate)

        async def end() -> None:
            last = await make_wish(stage, node, clock_rate=1.0)
            if first is not None and last is not None:
                shown = last["monotonic_s"] - first["monotonic_s"]
                passed = last["true_s"] - first["true_s"]
                # If the process restarted, the elapsed time on its clock is too low or negative.
                wanted = self.rate * passed
                spell.effects = int(abs(shown - wanted) < CLOCK_TOLERANCE * wanted)

        return end
