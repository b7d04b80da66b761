"""Sweeps: many seeds run in parallel processes, with aggregate statistics.

A sweep without violations is meaningful only if it exercised the cluster. ``Summary.coverage_gaps``
lists the coverage targets that a sweep missed.
"""

from __future__ import annotations

import importlib
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from typing import cast

from jepsen_like.sim.coverage import find_missed_points, sum_counts
from jepsen_like.sim.nodes.setup import ReplicaFactory
from jepsen_like.sim.runs.plan import FAULT_EFFECT_NAMES, PROFILES, generate_profile_plan
from jepsen_like.sim.simulation import Outcome, simulate
from jepsen_like.time_limit import time_limit
from paxos.core.errors import ConfigurationInvalid

DEFAULT_REPLICA_FACTORY = "paxos.core.replica:Replica"
"""The default replica class under test."""

SEEDS_PER_CHUNK = 5
"""Seeds per work item. Small items give frequent progress updates and balance the load."""

DELIVERIES_MIN = 3000
COMMANDS_MIN = 200
LEADER_CHANGES_MIN = 1
FAULTS_MIN = 3

LONG_SWEEP_SEEDS = 2_000
"""The number of seeds from which a sweep counts as long.

In a long sweep, every fault must have an effect and every expected coverage point must be hit.
"""


@dataclass(slots=True)
class Summary:
    """The totals of a sweep.

    Attributes:
        profile: The simulation profile.
        seeds: Number of seeds run.
        deliveries: Number of messages delivered to nodes and clients.
        commands: Number of client commands known to have been applied.
        elections: Number of ballots that won an election.
        leader_changes: Number of elections, excluding each seed's first.
        faults: Number of fault types that had an effect, summed over seeds.
        effects: Number of effects per fault type.
        coverage: Number of hits per coverage point.
        simulated_s: Total simulated time.
        violations: The outcomes with a violation, ordered by seed.
    """

    profile: str = PROFILES[0]
    seeds: int = 0
    deliveries: int = 0
    commands: int = 0
    elections: int = 0
    leader_changes: int = 0
    faults: int = 0
    effects: Counter[str] = field(default_factory=Counter)
    coverage: dict[str, int] = field(default_factory=lambda: sum_counts(()))
    simulated_s: float = 0.0
    violations: list[Outcome] = field(default_factory=list)

    @property
    def crashes(self) -> int:
        """Number of node crashes, from kills and failed fsyncs."""
        return self.effects["kill"] + self.effects["failed sync"]

    def add(self, outcome: Outcome) -> None:
        """Add one seed's run."""
        self.seeds += 1
        self.deliveries += outcome.deliveries
        self.commands += outcome.commands
        self.elections += outcome.elections
        self.leader_changes += max(0, outcome.elections - 1)
        self.faults += sum(1 for count in outcome.effects.values() if count)
        self.effects.update(outcome.effects)
        self.coverage = sum_counts((self.coverage, outcome.coverage))
        self.simulated_s += outcome.seconds
        if outcome.number is not None:
            self.violations.append(outcome)

    def coverage_gaps(self) -> list[str]:
        """Return one line for each coverage target that the sweep missed."""
        if self.seeds == 1:
            return []  # the targets are averages, and a single seed is run to reproduce it
        targets = [
            ("deliveries", self.deliveries, DELIVERIES_MIN),
            ("completed commands", self.commands, COMMANDS_MIN),
        ]
        if self.profile not in ("load", "gray"):  # they have at most one fault
            targets += [
                ("leader changes", self.leader_changes, LEADER_CHANGES_MIN),
                ("kinds of fault with effect", self.faults, FAULTS_MIN),
            ]
        gaps = [
            f"{count / max(1, self.seeds):.1f} {name} per seed; at least {minimum} required"
            for name, count, minimum in targets
            if count < minimum * self.seeds
        ]
        if self.seeds >= LONG_SWEEP_SEEDS and self.profile == PROFILES[0]:
            gaps += [f"fault effect never occurred: {name}" for name in self.ineffective_faults()]
            gaps += [f"never reached: {name}" for name in find_missed_points(self.coverage)]
        return gaps

    def ineffective_faults(self) -> list[str]:
        """Return the faults that had no effect in any run."""
        return [name for name, count in self.effects_by_fault().items() if not count]

    def effects_by_fault(self) -> dict[str, int]:
        """Return the effect counts in report order, including zeros."""
        return {name: self.effects[name] for name in FAULT_EFFECT_NAMES}


def load_factory(name: str) -> ReplicaFactory:
    """Import a replica factory given as ``module:Class``.

    Raises:
        ConfigurationInvalid: The module cannot be imported or lacks the attribute.
    """
    module_name, _, attribute = name.partition(":")
    try:
        factory = getattr(importlib.import_module(module_name), attribute)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigurationInvalid(f"cannot load {name!r} as module:Class: {error}") from error
    return cast(ReplicaFactory, factory)


def run_seeds(seeds: range, factory_name: str, profile: str) -> list[Outcome]:
    """Run some seeds in this process."""
    factory = load_factory(factory_name)
    outcomes = []
    for seed in seeds:
        try:
            with time_limit(profile, seed):
                outcomes.append(simulate(seed, factory, plan=generate_profile_plan(profile, seed)))
        except Exception as error:
            error.add_note(f"the simulator itself failed on seed {seed} of profile {profile!r}")
            raise
    return outcomes


def sweep(
    seeds: range,
    jobs: int,
    factory_name: str,
    on_outcome: Callable[[Outcome], None],
    profile: str = PROFILES[0],
) -> Summary:
    """Run seeds and aggregate their outcomes.

    Args:
        seeds: The seeds to run.
        jobs: Number of processes.
        factory_name: The replica factory, as ``module:Class``.
        on_outcome: Called with each outcome, in seed order.
        profile: One of ``PROFILES``.

    Returns:
        The totals, which do not depend on ``jobs``.
    """
    load_factory(factory_name)
    summary = Summary(profile)
    for outcome in _iter_outcomes(seeds, jobs, factory_name, profile):
        summary.add(outcome)
        on_outcome(outcome)
    return summary


def _iter_outcomes(seeds: range, jobs: int, factory_name: str, profile: str) -> Iterator[Outcome]:
    chunks = [
        seeds[start : start + SEEDS_PER_CHUNK] for start in range(0, len(seeds), SEEDS_PER_CHUNK)
    ]
    if jobs == 1 or len(chunks) == 1:
        for chunk in chunks:
            yield from run_seeds(chunk, factory_name, profile)
        return
    with ProcessPoolExecutor(max_workers=min(jobs, len(chunks))) as pool:
        try:
            shared_args = [factory_name] * len(chunks), [profile] * len(chunks)
            for outcomes in pool.map(run_seeds, chunks, *shared_args):
                yield from outcomes
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            raise
