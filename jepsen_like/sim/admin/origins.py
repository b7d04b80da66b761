"""The origin of each chosen value: its first proposer, and what that node knew of its peers."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from jepsen_like.sim.invariants.ledger import ConsensusLedger
from jepsen_like.sim.nodes.node import SimNode
from paxos.core.consensus.value import Value
from paxos.core.effects import Effect, Send
from paxos.core.events import Event, PeerConnected, PeerDisconnected, Received
from paxos.core.ids import Slot, Voter
from paxos.core.messages import Accept, Supports


class ProposalOrigin(NamedTuple):
    """A proposer, its release, and the peers that had reported their code on a live connection."""

    node: SimNode
    release: int
    reporting_peers: frozenset[Voter]


class ProposalOriginTracker:
    """Derives the origins from the messages that the nodes receive and send."""

    def __init__(self, ledger: ConsensusLedger) -> None:
        self._consensus_ledger = ledger
        self._origins: dict[Slot, list[tuple[Value, ProposalOrigin]]] = {}

    def origin_of(self, slot: Slot) -> ProposalOrigin | None:
        """Return the origin of a chosen slot, or None if its proposer was the only voter."""
        chosen = self._consensus_ledger.chosen[slot]
        return next((each for value, each in self._origins.get(slot, ()) if value == chosen), None)

    def make_observer(self, node: SimNode, release: int) -> Callable[[Event, list[Effect]], None]:
        """Return ``SimNode.on_step`` for a process that has just started."""
        reporting_peers: set[Voter] = set()

        def on_step(event: Event, effects: list[Effect]) -> None:
            if isinstance(event, (PeerConnected, PeerDisconnected)):
                reporting_peers.discard(event.peer)
            elif isinstance(event, Received) and isinstance(event.message, Supports):
                reporting_peers.add(event.sender)
            for effect in effects:
                if isinstance(effect, Send) and isinstance(accept := effect.message, Accept):
                    origin = ProposalOrigin(node, release, frozenset(reporting_peers))
                    self._origins.setdefault(accept.slot, []).append((accept.value, origin))

        return on_step
