"""How long each command, query and migration takes in simulated time.

A command's cost is a hash of the seed and the command, so every node finds the same commands slow.
The election protocol relies on that; see ``paxos.core.consensus.failure_detector``.
"""

from __future__ import annotations

from hashlib import blake2b

from jepsen_like.sim.clients.load_machine import LOAD_MACHINE, declared_seconds
from jepsen_like.sim.rng import stream
from jepsen_like.sim.world import World
from paxos.core.ids import NodeId, Slot

SPEED_RATIO_MAX = 1.25
"""A node takes up to this multiple of the nominal time, or down to its inverse."""

BURST_SLOTS, BURST_PROBABILITY, BURST_FACTOR = 6, 0.1, 10
"""In a tenth of all runs of six slots, every command takes ten times as long."""

SLOW_COMMAND_PROBABILITY = 0.005
SLOW_QUERY_PROBABILITY = 0.04


class CodeCosts:
    """The durations of user code on one node, in seconds.

    Attributes:
        hang_s: If not 0, the duration of the next command on this node alone.
    """

    def __init__(self, world: World, node: NodeId) -> None:
        self.hang_s = 0.0
        self._world = world
        self._plan = world.plan
        self._slowdown: float = SPEED_RATIO_MAX ** stream(world.seed, "speed", node).uniform(-1, 1)

    def command(self, machine: str, command: bytes, slot: Slot) -> float:
        """Return the duration of a command."""
        if self.hang_s:
            seconds, self.hang_s = self.hang_s, 0.0
            return seconds
        if machine == LOAD_MACHINE:
            return self._slowdown * declared_seconds(command)
        plan = self._plan
        seconds = self._duration(command, plan.slow_command_s, SLOW_COMMAND_PROBABILITY)
        is_burst = self._sample(b"burst %d" % (slot // BURST_SLOTS)) < BURST_PROBABILITY
        if is_burst and seconds < BURST_FACTOR * plan.command_s:
            seconds *= BURST_FACTOR
        return seconds

    def query(self, query: bytes) -> float:
        """Return the duration of a query or watch. It is slow or fast for a second at a time."""
        key = b"%d %b" % (int(self._world.now), query)
        return self._duration(key, self._plan.slow_query_s, SLOW_QUERY_PROBABILITY)

    def migration(self) -> float:
        """Return the duration of a migration."""
        return self._slowdown * self._plan.slow_command_s * self._sample(b"migration") ** 2

    def _duration(self, key: bytes, slow_s: float, slow_probability: float) -> float:
        sample = self._sample(key)
        seconds = 2 * self._plan.command_s * sample
        if sample < slow_probability:
            seconds += slow_s * (sample / slow_probability) ** 2
        return self._slowdown * seconds

    def _sample(self, key: bytes) -> float:
        digest = blake2b(b"%d %b" % (self._world.seed, key), digest_size=4).digest()
        return int.from_bytes(digest) / 2**32
