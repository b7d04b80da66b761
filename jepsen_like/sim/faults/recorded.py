"""Faults replayed from a real incident, with fixed targets and no randomness."""

from __future__ import annotations

from jepsen_like.sim.faults.links import cut
from jepsen_like.sim.faults.targets import Begin, Strike, Undo
from jepsen_like.sim.node import SimNode
from jepsen_like.sim.partitions import every_link

DOWN = "recorded end"
PAUSE = "recorded pause"
CUT = "recorded cut"


def _struck(strike: Strike) -> list[SimNode]:
    wanted = strike.episode.spell.nodes
    found = [node for node in strike.site.nodes if node.voter.node in wanted]
    strike.aim(*found)
    return found


def down(strike: Strike) -> Undo | None:
    """Crash the target nodes, and restart them when the fault ends."""
    struck = [node for node in _struck(strike) if node.up]
    for node in struck:
        node.crash(False)
        strike.effect("kill")

    def undo() -> None:
        for node in struck:
            strike.site.restart(node, node.life)

    return undo


def pause(strike: Strike) -> Undo | None:
    """Pause the target nodes."""
    struck = [(node, node.life) for node in _struck(strike) if node.up and not node.paused]
    for node, _ in struck:
        node.pause()
        strike.effect("pause")

    def undo() -> None:
        for node, life in struck:
            if node.life == life:
                node.resume()

    return undo


def apart(strike: Strike) -> Undo | None:
    """Drop all messages between the two target nodes."""
    return cut(strike, every_link([node.voter.node for node in _struck(strike)]), "drop")


KINDS: dict[str, Begin] = {DOWN: down, PAUSE: pause, CUT: apart}
