"""The simulated administrator at the end of the faults."""

from __future__ import annotations

from functools import partial

import pytest

from jepsen_like.sim.admin.administrator import Administrator, AdminTask
from jepsen_like.sim.cluster import Cluster
from jepsen_like.sim.faults.fault_budget import FaultBudget
from jepsen_like.sim.runs.plan import generate_plan
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import make_machines
from paxos.core.config import Configuration
from paxos.core.replica import Replica


@pytest.mark.parametrize(("faults_end", "changes"), [(False, 1), (True, 0)])
def test_administrator_that_is_dialing_begins_a_change_unless_the_faults_end(faults_end, changes):
    world = World(1, generate_plan(1), None)
    cluster = Cluster(world, Replica, partial(make_machines, False, False))
    for node in cluster.nodes:
        node.start()
    administrator = Administrator(cluster, lambda _: FaultBudget(cluster.nodes, list, False))
    begun: list[Configuration] = []

    def change() -> AdminTask:
        yield begun.append

    administrator.enqueue(change, lambda: None)
    while administrator.link is None:
        world.step()
    assert not administrator.link.open
    if faults_end:
        administrator.finish(cluster.nodes)
    world.advance(world.now + 1.0)
    assert len(begun) == changes
