"""``simulate --profile edges``, which runs ``jepsen_like.edge_sim`` over a range of seeds."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor

import click

from jepsen_like.cli.exits import Exit
from jepsen_like.edge_sim.simulation import EXPECTED, Outcome, simulate

CHUNK = 5
"""Seeds per work item."""


def simulate_edges(
    seeds: range, jobs: int, as_json: bool, advance: Callable[[object], None]
) -> int:
    """Run the seeds, print each violation and a summary, and return the exit status."""
    began = time.perf_counter()
    marks: Counter[str] = Counter()
    violations = 0
    for outcome in _outcomes(seeds, jobs):
        advance(outcome)
        marks.update(outcome.marks)
        if outcome.name:
            violations += 1
            _print_violation(outcome, as_json)
    shortfalls = [f"never reached: {event}" for event in EXPECTED if not marks[event]]
    status = Exit.NO if violations else Exit.UNKNOWN if shortfalls else Exit.YES
    seconds = round(time.perf_counter() - began, 1)
    if as_json:
        totals = {"seeds": len(seeds), "violations": violations, "seconds": seconds}
        coverage = {"marks": dict(sorted(marks.items())), "shortfalls": shortfalls}
        click.echo(json.dumps({"event": "summary", "status": status, **totals, **coverage}))
    else:
        for text in () if violations else shortfalls:
            click.echo(f"insufficient coverage: {text}")
        verdict = f"{violations} seeds violate a property" if violations else "no violation"
        click.echo(
            f"{verdict}: {len(seeds)} seeds in {seconds} s, {marks['write acknowledged']} writes,"
            f" {marks['read checked']} reads, {marks['answer lost']} lost answers,"
            f" {marks['crash']} crashes"
        )
    return status


def _outcomes(seeds: range, jobs: int) -> Iterator[Outcome]:
    if jobs == 1 or len(seeds) <= CHUNK:
        yield from map(simulate, seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        try:
            yield from pool.map(simulate, seeds, chunksize=CHUNK)
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            raise


def _print_violation(outcome: Outcome, as_json: bool) -> None:
    seed = outcome.seed
    line = f"python -m jepsen_like simulate --profile edges --seeds {seed}:{seed + 1} --trace FILE"
    if as_json:
        fields = {"seed": seed, "name": outcome.name, "text": outcome.text, "replay": line}
        click.echo(json.dumps({"event": "violation", **fields}))
    else:
        click.echo(f"seed {seed} violates {outcome.name}\n  {outcome.text}\nreplay it: {line}")
