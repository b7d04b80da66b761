"""The oldest answer that a read with ``max_age`` may get.

Replicas rarely lag, and one that is cut off also fails the writes that follow a stale read. So the
run keeps all decided values, and replays them on spare state machines up to the oldest slot that
the read allows. That state is one which a real replica has had, and could have answered from.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from jepsen_like.harness.apps.nodes import Nodes
from jepsen_like.world.process import Process
from jepsen_like.world.simulation import Simulation
from paxos import codec
from paxos.cluster import ClusterFile
from paxos.core.config import FEATURE
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.messages import FreshAnswer, FreshRead
from paxos.core.serving.executor import Executor
from paxos.service import StartOptions


class PastStates:
    """The earlier states of a run's cluster.

    Attributes:
        instances: The names of the state machines that have prevented a stale answer, because
            their node was given an instance instead of a factory.
    """

    def __init__(self, simulation: Simulation, nodes: Nodes) -> None:
        self.instances: dict[str, None] = {}
        self._simulation, self._nodes = simulation, nodes
        # For each slot, its value and feature level, and when the first node has applied it.
        self._values: list[tuple[Value, int]] = []
        self._applied_at: list[float] = []
        self._spares: dict[Process, Executor] = {}

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Keep the values that the nodes apply during the block."""
        real = Executor.apply

        def apply(executor: Executor, slot: Slot, value: Value, feature: int = FEATURE) -> Any:
            if slot == len(self._values) + 1 and self._simulation.current.name in self._nodes.hosts:
                self._values.append((value, feature))
                self._applied_at.append(self._simulation.now)
            return real(executor, slot, value, feature)

        with mock.patch.object(Executor, "apply", apply):
            yield

    def find_oldest(
        self, host: str, read: FreshRead, sent_at: float, answer: FreshAnswer
    ) -> FreshAnswer | None:
        """Return the oldest answer that a node could have given instead, if there is an older."""
        # No write is acknowledged before a node has applied it.
        slot = max(1, read.at_least, bisect_right(self._applied_at, sent_at - read.max_age / 1e6))
        if slot >= answer.slot:
            return None
        node, cluster, options = self._nodes.setups[host]
        with self._simulation.acting_as(node):  # the state machines need its modules
            spare = self._spares.get(node)
            if spare is None or spare.applied_through > slot:
                if (spare := self._make_spare(cluster, options)) is None:
                    return None
                self._spares[node] = spare
            for value, feature in self._values[spare.applied_through : slot]:
                spare.apply(spare.applied_through + 1, value, feature)
            status, data = spare.query(read.machine, read.query)
        age_us = round(max(0, sent_at - self._applied_at[slot]) * 1e6)
        return FreshAnswer(read.number, status, slot, data, age_us)

    def _make_spare(self, cluster: ClusterFile, options: StartOptions) -> Executor | None:
        instances = [
            name
            for name, each in (options.machines or {}).items()
            if hasattr(each, "apply") and not isinstance(each, type)
        ]
        if instances:
            self.instances |= dict.fromkeys(instances)
            return None
        machines, limits = options.make_machines(cluster.machines), cluster.limits
        spare = Executor(
            machines, codec.unpack_batch, limits.sessions_max, limits.session_requests_max
        )
        spare.bootstrap(cluster.configurations().at(1))
        return spare
