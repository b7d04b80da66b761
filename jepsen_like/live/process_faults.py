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

from jepsen_like.live.fault import End, OfOneNode, Spell, Stage, Target
from paxos.core.ids import NodeId


@dataclass(frozen=True, slots=True)
class Kill:
    """Sends SIGKILL to nodes, and restarts them when the fault ends."""

    target: Target = "any"
    count: int = 1
    kind: ClassVar[str] = "kill"

    async def begin(self, stage: Stage) -> Spell | None:
        """Inject the fault."""
        return await _killed(stage, await stage.hold(self.kind, self.target, self.count))


@dataclass(frozen=True, slots=True)
class KillAll:
    """Sends SIGKILL to all nodes at once, so acknowledged writes survive only if on disk."""

    kind: ClassVar[str] = "kill-all"

    async def begin(self, stage: Stage) -> Spell | None:
        """Inject the fault."""
        return await _killed(stage, await stage.hold_all(self.kind))


@dataclass(frozen=True, slots=True)
class KillGateway:
    """Sends SIGKILL to an etcd gateway, and restarts it when the fault ends."""

    kind: ClassVar[str] = "kill-gateway"

    async def begin(self, stage: Stage) -> Spell | None:
        """Inject the fault."""
        gateways = stage.cluster.gateways
        if gateways is None:
            return None
        gateway = stage.rng.choice(gateways.processes.running)
        spell = Spell(self.kind, f"gateway {gateway}", ())
        await stage.strike_under_load(spell)
        spell.effects = int(await gateways.kill(gateway))

        async def end() -> None:
            await gateways.processes.start(gateway)

        spell.end = end
        return spell


async def _killed(stage: Stage, spell: Spell | None) -> Spell | None:
    if spell is None:
        return None
    nodes, processes = spell.parties, stage.cluster.processes
    await stage.strike_under_load(spell)
    spell.effects = await _kill(stage, nodes)

    async def end() -> None:
        # A membership change may have removed a node in the meantime.
        there = [node for node in nodes if node in stage.cluster.nodes]
        await processes.start_all([node for node in there if node not in processes.running])

    spell.end = end
    return spell


async def _kill(stage: Stage, nodes: Sequence[NodeId]) -> int:
    """Kill nodes, and return the number whose exit status confirms the SIGKILL."""
    killed, processes = 0, stage.cluster.processes
    nodes = [node for node in nodes if node in processes.running]
    for node, status in zip(nodes, await processes.kill(*nodes), strict=True):
        if status == -signal.SIGKILL:
            killed += 1
        else:
            stage.cluster.note_lost(node, status)
    return killed


@dataclass(frozen=True, slots=True)
class RestartStorm(OfOneNode):
    """Repeatedly kills one node during startup, to interrupt recovery at random points."""

    target: Target = "any"
    times: int = 4
    kind: ClassVar[str] = "restart-storm"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        processes = stage.cluster.processes
        await stage.strike_under_load(spell)
        for _ in range(self.times):
            spell.effects += await _kill(stage, spell.parties)
            with trio.move_on_after(stage.rng.uniform(0.1, 0.6)):
                await processes.start(node)

        async def end() -> None:
            # The last start may be incomplete, so restart once more and wait for it.
            await _kill(stage, spell.parties)
            await processes.start(node)

        return end


@dataclass(frozen=True, slots=True)
class Pause(OfOneNode):
    """Sends SIGSTOP, then SIGCONT when the fault ends. The node resumes with stale state."""

    target: Target = "any"
    kind: ClassVar[str] = "pause"

    async def strike(self, stage: Stage, spell: Spell, node: NodeId) -> End:
        """Inject the fault, and return a function that ends it."""
        processes = stage.cluster.processes
        await stage.strike_under_load(spell)
        spell.effects = int(node in processes.running and await processes.pause(node))

        async def end() -> None:
            if node in processes.running:
                processes.resume(node)

        return end
