"""The faults of an edge's process, disk and link."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import trio

from jepsen_like.node_sim.edges.edge import Edge
from jepsen_like.node_sim.edges.run import EdgeRun
from jepsen_like.sim.rng import stream
from jepsen_like.world.network import Channel, Outage
from paxos import codec
from paxos.core.messages import Submit

LATE_COMMANDS_S: Final = 45.0
"""The time after which no request is still in flight."""

_SUBMIT_TAG: Final = codec.encode(Submit(1, 1, 0, "", (b"",)))[:1]


class EdgeFaults:
    """Injects the faults, and delays frames on the links.

    A client repeats a request until its timeout, so a brief loss does not reach the edge's code. A
    lossy link therefore fails for some seconds at the moment when commands are sent.

    Args:
        run: The run.
        lag_s: The delay from the cluster's voter to its learner.

    Attributes:
        on_lost_answer: Called when commands are on their way, and their response will be lost.
    """

    def __init__(self, run: EdgeRun, lag_s: float = 0.0) -> None:
        self.on_lost_answer: Callable[[], None] = lambda: None
        self._run, self._lag_s, self._rng = run, lag_s, stream(run.seed, "faults")
        self._lossy_hosts: list[str] = []
        run.network.extra_delay_s = self._on_transmit

    async def inject(self, edge: Edge, kind: str, duration_s: float) -> None:
        """Inject one fault, and return when it has ended."""
        rng = self._rng
        edge.faults.add(kind)
        if kind == "crash":
            edge.crash(rng.choice(("kill", "power cut")), rng.random() * 5)
        elif kind == "disk full":
            edge.fill_disk(0)
        elif kind == "lossy link":
            self._lossy_hosts.append(edge.name)
        elif kind in ("link down", "bad certificate"):
            self._cut(edge.name, duration_s, resets=kind != "link down" or rng.random() < 0.5)
        await trio.sleep(duration_s)
        edge.faults.discard(kind)
        if kind == "disk full":
            edge.free_disk()
        elif kind == "lossy link":
            self._lossy_hosts.remove(edge.name)

    def _cut(self, host: str, seconds: float, *, resets: bool = False) -> None:
        self._begin(Outage(lambda *ends: host in ends and _has_cloud(ends), resets), seconds)

    def _begin(self, outage: Outage, seconds: float) -> None:
        self._run.network.begin(outage)
        self._run.timers.call_later(seconds, partial(self._run.network.end, outage))

    def _on_transmit(self, channel: Channel, frames: list[Any]) -> float:
        """Return the additional delay of some frames."""
        run, rng, host = self._run, self._rng, channel.own_host
        if not _has_cloud((channel.other_host,)):
            return 0.0
        if _has_cloud((host,)):
            return self._lag_s if host < channel.other_host else 0.0
        if host not in self._lossy_hosts:
            return 0.0
        if not any(frame[:1] == _SUBMIT_TAG for frame in frames) or rng.random() < 0.5:
            if rng.random() < 0.05:
                run.timers.call_later(0, partial(self._cut, host, 0.1, resets=True))
            return 0.0
        if rng.random() < 0.6:
            run.record(host, "answer lost")
            outage = Outage(lambda source, target: target == host and _has_cloud((source,)))
            self._begin(outage, rng.uniform(5, 25))
            self.on_lost_answer()
            return 0.0
        run.record(host, "command delayed")
        self._cut(host, rng.uniform(5, 20))
        return rng.random() * (LATE_COMMANDS_S - 5)


def _has_cloud(hosts: tuple[str, ...]) -> bool:
    return any(each.startswith("cloud") for each in hosts)
