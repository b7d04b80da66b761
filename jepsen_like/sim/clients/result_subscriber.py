"""A simulated client's second connection, on which a follower sends its results."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from jepsen_like.sim.net.client_link import ClientLink
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.rng import stream
from jepsen_like.sim.world import World
from paxos.core.ids import SessionId
from paxos.core.messages import ClientAnswer, Results, SubscribeResults


class ResultSubscriber:
    """Subscribes at a random node, and at another one if the connection breaks.

    It avoids the replicas that only read.

    Args:
        world: The simulation's clock and event queue.
        number: The client's number.
        nodes: All nodes, by endpoint.
        on_results: Receives the results.
    """

    corruptor = None

    def __init__(
        self,
        world: World,
        number: int,
        nodes: Mapping[str, SimNode],
        on_results: Callable[[Results], None],
    ) -> None:
        self.link: ClientLink | None = None
        self.name = ""
        self.corruption_rng = self._rng = stream(world.seed, "subscription", number)
        self._world = world
        self._nodes = nodes
        self._on_results = on_results
        self._session: SessionId = 0

    def update(self, session: SessionId, name: str) -> None:
        """Subscribe to the results of ``session``, authenticated as ``name``."""
        is_new, self._session, self.name = session != self._session, session, name
        if self.link is None:
            endpoints = sorted(self._nodes.keys() - self._world.plan.read_replica_endpoints)
            node = self._nodes[self._rng.choice(endpoints)]
            self.link = ClientLink(self._world, self._rng, self, node)
            self.link.dial(True)
        elif is_new and self.link.open:
            self.connected(self.link)

    def connected(self, link: ClientLink) -> None:
        """Handle an established connection."""
        link.transmit(SubscribeResults(self._session))

    def on_disconnect(self, link: ClientLink) -> None:
        """Handle a broken connection or a failed connection attempt."""
        self.link = None

    def receive(self, link: ClientLink, message: ClientAnswer) -> None:
        """Handle a response."""
        if isinstance(message, Results):
            self._on_results(message)
