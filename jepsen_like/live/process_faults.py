"""Process faults: kills, kills during startup, and pauses.

A kill or pause counts only when the kernel confirms it. A process that had already exited is
reported as an unexpected exit instead.
"""

from __future__ import annotations

import signal
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

import trio

from jepsen_like.live.fault import ActiveFault, Cleanup, FaultContext, SingleNodeFault, Target
from paxos.core.ids import NodeId


@dataclass(frozen=True, slots=True)
class Kill:
    """Sends SIGKILL to nodes, and restarts them when the fault ends."""

    target: Target = "any"
    count: int = 1
    kind: ClassVar[str] = "kill"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        return await _inject_kill(
            context, await context.reserve(self.kind, self.target, self.count)
        )


@dataclass(frozen=True, slots=True)
class KillAll:
    """Sends SIGKILL to all nodes at once, so acknowledged writes survive only if on disk."""

    kind: ClassVar[str] = "kill-all"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        return await _inject_kill(context, await context.reserve_all(self.kind))


@dataclass(frozen=True, slots=True)
class KillGateway:
    """Sends SIGKILL to an etcd gateway, and restarts it when the fault ends."""

    kind: ClassVar[str] = "kill-gateway"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        """Inject the fault."""
        gateways = context.cluster.gateways
        if gateways is None:
            return None
        gateway = context.rng.choice(gateways.processes.running)
        active = ActiveFault(self.kind, f"gateway {gateway}", ())
        await context.inject_under_load(active)
        active.effects = int(await gateways.kill(gateway))

        async def end() -> None:
            await gateways.processes.start(gateway)

        active.end = end
        return active


async def _inject_kill(context: FaultContext, active: ActiveFault | None) -> ActiveFault | None:
    if active is None:
        return None
    nodes, processes = active.nodes, context.cluster.processes
    await context.inject_under_load(active)
    active.effects = await _kill(context, nodes)

    async def end() -> None:
        # A membership change may have removed a node in the meantime.
        remaining = [node for node in nodes if node in context.cluster.nodes]
        await processes.start_all([node for node in remaining if node not in processes.running])

    active.end = end
    return active


async def _kill(context: FaultContext, nodes: Sequence[NodeId]) -> int:
    """Kill nodes, and return the number whose exit status confirms the SIGKILL."""
    kill_count, processes = 0, context.cluster.processes
    nodes = [node for node in nodes if node in processes.running]
    for node, status in zip(nodes, await processes.kill(*nodes), strict=True):
        if status == -signal.SIGKILL:
            kill_count += 1
        else:
            context.cluster.record_exit(node, status)
    return kill_count


@dataclass(frozen=True, slots=True)
class RestartStorm(SingleNodeFault):
    """Repeatedly kills one node during startup, to interrupt recovery at random points."""

    target: Target = "any"
    times: int = 4
    kind: ClassVar[str] = "restart-storm"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        processes = context.cluster.processes
        await context.inject_under_load(active)
        for _ in range(self.times):
            active.effects += await _kill(context, active.nodes)
            with trio.move_on_after(context.rng.uniform(0.1, 0.6)):
                await processes.start(node)

        async def end() -> None:
            # The last start may be incomplete, so restart once more and wait for it.
            await _kill(context, active.nodes)
            await processes.start(node)

        return end


@dataclass(frozen=True, slots=True)
class Pause(SingleNodeFault):
    """Sends SIGSTOP, then SIGCONT when the fault ends. The node resumes with stale state."""

    target: Target = "any"
    kind: ClassVar[str] = "pause"

    async def inject(self, context: FaultContext, active: ActiveFault, node: NodeId) -> Cleanup:
        """Inject the fault, and return a function that ends it."""
        processes = context.cluster.processes
        await context.inject_under_load(active)
        active.effects = int(node in processes.running and await processes.pause(node))

        async def end() -> None:
            if node in processes.running:
                processes.resume(node)

        return end
