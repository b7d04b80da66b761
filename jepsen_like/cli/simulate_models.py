"""``simulate`` for the profiles that are separate simulators."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import click

from jepsen_like.cli.exits import ExitCode, format_verdict
from jepsen_like.deploy_sim import simulation as deployments
from jepsen_like.formation_sim import simulation as formation
from jepsen_like.node_sim.edges import simulation as edges
from jepsen_like.node_sim.feed import simulation as feed
from jepsen_like.node_sim.nodes import simulation as nodes
from jepsen_like.outcome import Outcome
from jepsen_like.time_limit import time_limit

SIMULATORS = {
    "deployments": deployments,
    "edges": edges,
    "feed": feed,
    "formation": formation,
    "nodes": nodes,
}
"""Each has ``simulate``, ``summary`` and ``REQUIRED_EVENTS``."""

SEEDS_PER_CHUNK = 5
"""Seeds per work item."""


def run_standalone_profile(
    profile: str, seeds: range, jobs: int, as_json: bool, advance: Callable[[object], None]
) -> int:
    """Run the seeds, print each violation and a summary, and return the exit status."""
    simulator = SIMULATORS[profile]
    started_at = time.perf_counter()
    hits: Counter[str] = Counter()
    violations = 0
    for outcome in _run_seeds(partial(_run_seed, profile), seeds, jobs):
        advance(outcome)
        hits.update(outcome.hits)
        if outcome.name:
            violations += 1
            _print_violation(profile, outcome, as_json)
    expected = simulator.REQUIRED_EVENTS if len(seeds) > 1 else ()
    gaps = [f"never reached: {event}" for event in expected if not hits[event]]
    status = (
        ExitCode.VIOLATION if violations else ExitCode.INCONCLUSIVE if gaps else ExitCode.PASSED
    )
    seconds = round(time.perf_counter() - started_at, 1)
    if as_json:
        totals = {"seeds": len(seeds), "violations": violations, "seconds": seconds}
        coverage = {"marks": dict(sorted(hits.items())), "shortfalls": gaps}
        click.echo(json.dumps({"event": "summary", "status": status, **totals, **coverage}))
    else:
        for text in () if violations else gaps:
            click.echo(f"insufficient coverage: {text}")
        verdict = format_verdict(violations, "a property", gaps)
        click.echo(f"{verdict}: {len(seeds)} seeds in {seconds} s, {simulator.summary(hits)}")
    return status


def _run_seed(profile: str, seed: int) -> Outcome:
    with time_limit(profile, seed):
        outcome: Outcome = SIMULATORS[profile].simulate(seed)
    return outcome


def _run_seeds(simulate: Callable[[int], Outcome], seeds: range, jobs: int) -> Iterator[Outcome]:
    if jobs == 1 or len(seeds) <= SEEDS_PER_CHUNK:
        yield from map(simulate, seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        try:
            yield from pool.map(simulate, seeds, chunksize=SEEDS_PER_CHUNK)
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            raise


def _print_violation(profile: str, outcome: Outcome, as_json: bool) -> None:
    seed = outcome.seed
    line = f"python -m jepsen_like simulate --profile {profile} --seeds {seed}:{seed + 1}"
    line += " --trace FILE"
    if as_json:
        fields = {"seed": seed, "name": outcome.name, "text": outcome.text, "replay": line}
        click.echo(json.dumps({"event": "violation", **fields}))
    else:
        click.echo(f"seed {seed} violates {outcome.name}\n  {outcome.text}\nreplay it: {line}")
