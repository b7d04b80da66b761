"""One simulated run of edges: a period of faults, then a period in which everything must settle."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final
from unittest import mock

import trio
from trio.testing import MockClock

from jepsen_like.edge_sim import etcd_writer, send_scenario
from jepsen_like.edge_sim.program import SHARED_KEYS, SiteWorkload, Violation
from jepsen_like.edge_sim.world import Cluster, Edge, RunContext
from jepsen_like.outcome import Outcome
from jepsen_like.sim.rng import stream
from jepsen_like.trio_scheduling import seeded_scheduling
from paxos.core.state_machine import CommandFailed
from paxos.edge import staleness
from paxos.edge.conflicts import RULES
from statemachines.common.quota import quota_command
from statemachines.edge_config.client import compact_command, delete_command, put_command

EDGE_FAULTS: Final = ("link down", "lossy link", "lossy link", "disk full", "bad certificate")

STORE_SEED_STEP: Final = 5
"""Multiples of this are seeds of the store's workload, which is slower than sending commands."""

ETCD_WRITER_PROBABILITY: Final = 0.3
BULK_WRITE_PROBABILITY: Final = 0.04
"""The fractions of seeds with an etcd client, and with a large revision from that client."""

CONVERGENCE_TIMEOUT_S: Final = 600.0
"""How long edges may take after the last fault, while unrelated keys keep being written."""

REQUIRED_EVENTS: Final = (
    *("write acknowledged", "read checked", "equal writes in one batch", "crash", "compaction"),
    *("answer lost", "command arrived late", "upload postponed", "copy brought up to date"),
    *("a write of this site was refused", "a write of this site was put aside"),
    *("odd key written", "age checked while behind", "history of a lost batch compacted"),
    "certificate unusable: this edge cannot connect to the cluster",
    "data directory not writable: this edge cannot update its copy",
    *send_scenario.REQUIRED_EVENTS,
)
"""The events that a range of seeds must reach. Most are log events of the production code."""


def summary(hits: Counter[str]) -> str:
    """Describe what a range of seeds did."""
    return (
        f"{hits['write acknowledged']} writes, {hits['read checked']} reads,"
        f" {hits['command sent']} sent commands, {hits['answer lost']} lost answers,"
        f" {hits['crash']} crashes"
    )


def simulate(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. The same seed gives the same run."""
    is_store_run = seed % STORE_SEED_STEP == 0
    run_seed = seed // STORE_SEED_STEP if is_store_run else seed
    run, name, text = RunContext(run_seed, trace), "", ""
    scenario = partial(_run_scenario, etcd_rng=stream(run_seed, "etcd"))
    try:
        with _deterministic_scheduler(run_seed):
            trio.run(
                scenario if is_store_run else send_scenario.run_scenario,
                run,
                clock=MockClock(autojump_threshold=0),
            )
    except* Violation as group:
        first: Any = group
        while isinstance(first, BaseExceptionGroup):
            first = first.exceptions[0]
        name, text = first.name, first.text
    return Outcome(seed, name, text, dict(run.hits))


@contextmanager
def _deterministic_scheduler(seed: int) -> Iterator[None]:
    """Seed trio's scheduler, and hide suspensions."""
    with seeded_scheduling(seed), mock.patch.object(staleness, "read_suspended_us", lambda: 0):
        yield


async def _run_scenario(run: RunContext, etcd_rng: random.Random) -> None:
    rng = run.rng
    cluster = Cluster(keep_revisions=rng.choice([10, 100, 10_000]), lag_s=run.lag_s)
    cluster.apply(put_command("elsewhere/key", b""))
    for number in range(rng.choice([1, 25])):
        cluster.apply(put_command(f"defaults/{number}", b"x" * 1000))
    workloads = [
        SiteWorkload(Edge(run, cluster, f"site-{number}", rng.choice(sorted(RULES))))
        for number in range(rng.choice([1, 1, 2]))
    ]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_write_unrelated_keys, run, cluster)
        for workload in workloads:
            nursery.start_soon(_serve, workload)
        async with trio.open_nursery() as etcd_nursery:
            if (sample := etcd_rng.random()) < ETCD_WRITER_PROBABILITY:
                etcd_nursery.start_soon(
                    etcd_writer.write, run, cluster, etcd_rng, sample < BULK_WRITE_PROBABILITY
                )
            await _inject_faults(run, cluster, workloads)
            etcd_nursery.cancel_scope.cancel()
        for workload in workloads:
            workload.is_writing = False
        with trio.move_on_after(CONVERGENCE_TIMEOUT_S) as timeout:
            while not all(workload.has_converged() for workload in workloads):  # noqa: ASYNC110
                await trio.sleep(2)
        if timeout.cancelled_caught:
            raise Violation(
                "progress",
                f"an edge has not caught up {CONVERGENCE_TIMEOUT_S:.0f} s after all faults",
            )
        await trio.sleep(30)  # commands that are still in flight must have no effect
        for workload in workloads:
            workload.check_uploads()
            etcd_writer.check_reads(workload.edge)
        nursery.cancel_scope.cancel()


async def _inject_faults(run: RunContext, cluster: Cluster, workloads: list[SiteWorkload]) -> None:
    rng = run.rng
    async with trio.open_nursery() as faults:
        for _ in range(rng.randint(5, 25)):
            await trio.sleep(rng.random() * rng.choice([1, 20]))
            faults.start_soon(_inject_fault, run, cluster, rng.choice(workloads).edge)


async def _serve(workload: SiteWorkload) -> None:
    try:
        await workload.edge.serve(workload.run)
    except* Violation:
        raise
    except* Exception as errors:
        raise Violation("progress", f"{workload.edge.site} stopped: {errors!r}") from errors


async def _write_unrelated_keys(run: RunContext, cluster: Cluster) -> None:
    """Advance the history, with writes that no edge follows and that the quota never refuses."""
    while True:
        cluster.apply(put_command("elsewhere/key", b""))
        await trio.sleep(run.rng.random() * 1.5)


async def _inject_fault(run: RunContext, cluster: Cluster, edge: Edge) -> None:
    """Inject one fault or concurrent change, and return when it has ended."""
    rng = run.rng
    kind = rng.choice([*EDGE_FAULTS, "crash", "crash", "compaction", "quota", "change", "change"])
    run.record(edge.site, kind)
    if kind == "crash":
        edge.crash()
    elif kind == "compaction":
        cluster.apply(compact_command(len(cluster.revisions) - 1))
    elif kind == "change":
        key = rng.choice([*SHARED_KEYS, "defaults/0"])
        try:
            cluster.apply(rng.choice([put_command(key, b"cluster"), delete_command(key)]))
        except CommandFailed as failure:
            run.record("cluster", "change refused", why=failure)
    elif kind == "quota":
        cluster.apply(quota_command(1, None))
        await trio.sleep(rng.random() * 20)
        cluster.apply(quota_command(2**30, None))
    else:
        edge.faults.add(kind)
        await trio.sleep(rng.random() * 40)
        edge.faults.discard(kind)
