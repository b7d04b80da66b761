"""Whole nodes on model disks for two snapshots and a short log."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest
import trio

from jepsen_like.node_sim import hosts, votes
from jepsen_like.node_sim.nodes import context, nemesis, plan
from jepsen_like.node_sim.nodes.simulation import simulate
from paxos.testing.disk import ModelDisk

STATE_BYTES = 2 * votes.SEGMENT_BYTES
CAPACITY = 2 * STATE_BYTES + 3 * votes.SEGMENT_BYTES + 100_000


class SmallDisk(ModelDisk):
    """A disk that never has more than ``CAPACITY``, and honors preallocated space."""

    copies_on_write = False

    def __init__(self):
        super().__init__(CAPACITY)

    @ModelDisk.capacity.setter
    def capacity(self, capacity):
        ModelDisk.capacity.fset(self, CAPACITY if capacity is None else min(capacity, CAPACITY))


def generate_plan(seed):
    usual = plan.generate_plan(seed)
    limits = replace(usual.cluster.limits, snapshot_chunk_bytes=32 * 1024)
    if seed % 2:  # no snapshot comes due before the log has filled the disk
        limits = replace(limits, snapshot_entries=1000)
    # With the slowest transfers, a download of this state would outlast the run.
    cluster = replace(
        usual.cluster,
        limits=limits,
        serving=replace(usual.cluster.serving, snapshot_bytes_per_s=STATE_BYTES),
    )
    return replace(
        usual, cluster=cluster, ballast_bytes=STATE_BYTES, large_share=0.6, disk_fault="none"
    )


@pytest.fixture(
    params=[pytest.param(4, marks=pytest.mark.slow), pytest.param(40, marks=pytest.mark.nightly)]
)
def count(request, monkeypatch):
    monkeypatch.setattr(hosts, "ModelDisk", SmallDisk)
    monkeypatch.setattr(context, "generate_plan", generate_plan)
    return request.param


def test_nodes_keep_accepting_writes_and_restart_after_a_power_cut(count, monkeypatch):
    async def inject_no_faults(_):
        await trio.sleep(3)

    monkeypatch.setattr(nemesis.Nemesis, "run", inject_no_faults)
    hits = Counter()
    for outcome in map(simulate, range(count)):
        assert not outcome.name, outcome
        hits.update(outcome.hits)
    assert hits["snapshot_saved"]


def test_nodes_lose_nothing_under_faults(count, first_seed):
    # Each start takes a segment, so a series of crashes without a snapshot can still fill a disk.
    for outcome in map(simulate, range(first_seed, first_seed + count)):
        assert outcome.name in ("", "progress"), outcome
