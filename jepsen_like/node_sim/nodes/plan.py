"""The shape and the settings of one seed's cluster."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

from jepsen_like.sim.rng import stream
from jepsen_like.world.cluster import make_cluster
from paxos.cluster import ClusterFile
from paxos.core.limits import Limits
from paxos.runtime.disk.snapshots.store import INLINE_RESTORE_BYTES_MAX
from paxos.runtime.options import NodeOptions

Change = Literal["none", "add", "add witness", "remove", "shrink", "replace", "replace lost disk"]
"""``remove`` demotes a voter first. ``shrink`` removes one or two voters in a single step."""

DiskFault = Literal["none", "random damage", "decisive damage", "lasting full disk"]

LARGE_VALUE_BYTES = 40 * 1024
"""Enough for fragments, and for a batch that a power cut can tear in many places."""

_SHAPES = {"v": 1, "vv": 1, "vvv": 13, "vvw": 3, "vvvvv": 1}
"""The weights of the founding members, where ``v`` is a voter and ``w`` is a witness."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What a seed decides before its run.

    Attributes:
        cluster: The founders' cluster file.
        change: The membership change.
        disk_fault: What happens to one node's disk, in addition to the other faults.
        faults_s: How long random faults are injected.
        large_share: The share of writes with a large value.
        ballast_bytes: The size of an empty state, which decides how a snapshot is restored.
    """

    cluster: ClusterFile
    change: Change
    disk_fault: DiskFault
    faults_s: float
    large_share: float
    ballast_bytes: int

    def __str__(self) -> str:
        roles = ", ".join(each.part for each in self.cluster.nodes)
        limits = self.cluster.limits
        return (
            f"{roles}; change: {self.change}; disk: {self.disk_fault};"
            f" sync: {self.cluster.serving.sync};"
            f" snapshot_entries: {limits.snapshot_entries}; kept_entries: {limits.kept_entries};"
            f" snapshot_chunk_bytes: {limits.snapshot_chunk_bytes}; ballast: {self.ballast_bytes}"
        )


def generate_plan(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = stream(seed, "plan")
    [shape] = rng.choices(list(_SHAPES), list(_SHAPES.values()))
    is_large_state = rng.random() < 0.04
    limits = Limits(
        command_bytes_max=64 * 1024,
        submission_bytes_max=96 * 1024,
        batch_bytes_max=rng.choice((1024, 64 * 1024)),
        promise_bytes_max=rng.choice((200, 64 * 1024)),
        snapshot_entries=rng.choice((6, 12, 25, 1000)),
        kept_entries=rng.choice((0, 1, 4)),
        snapshot_chunk_bytes=64 * 1024 if is_large_state else rng.choice((512, 4096, 32 * 1024)),
    )
    serving = NodeOptions(
        sync=rng.choice(("inline", "thread")),
        disk_retry_s=0.2,
        # A slow transfer gives faults and newer snapshots the time to interrupt it.
        snapshot_bytes_per_s=10**8 if is_large_state else rng.choice((10**4, 10**8)),
        peer_unsent_bytes_max=rng.choice((1024, NodeOptions().peer_unsent_bytes_max)),
    )
    changes: list[Change] = ["none", "none", "none", "none", "none", "add", "replace"]
    if shape.count("v") >= 3:
        changes += ["add witness", "remove", "shrink", "shrink", "replace lost disk"]
    change = rng.choice(changes)
    disk_faults: list[DiskFault] = ["none", "none", "lasting full disk"]
    # The other voters must be able to replace a damaged node at any time.
    if len(shape) >= 3 and (
        change == "none" or (change in ("add", "replace") and "w" not in shape)
    ):
        disk_faults += ["random damage", "random damage", "decisive damage", "decisive damage"]
    disk_fault = rng.choice(disk_faults)
    return Plan(
        replace(make_cluster(shape), limits=limits, serving=serving),
        change,
        disk_fault,
        faults_s=rng.uniform(2, 5)
        if disk_fault in ("none", "random damage")
        else rng.uniform(1, 3),
        large_share=rng.choice((0, 0.03, 0.2)),
        ballast_bytes=INLINE_RESTORE_BYTES_MAX if is_large_state else rng.choice((0, 6000)),
    )
