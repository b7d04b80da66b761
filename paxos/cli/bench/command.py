"""``paxos bench``: options and output of the closed-loop benchmark."""

from __future__ import annotations

from random import Random
from typing import Any

import click

from paxos.cli.bench.load import PREBUILT_COMMAND_COUNT, Workload, run_load
from paxos.cli.bench.measure import LoadParameters, report
from paxos.cli.connect import run
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import DurationParam, Target, client_options
from paxos.cli.output import print_json, print_line
from paxos.cli.screen import progress_bar
from statemachines.edge_config.client import get_query, put_command

KEY_COUNT = 1000
"""Number of keys written round-robin, so that the state stays small in a long run."""

EXAMPLES = [
    ("measure latency with one write in flight", "paxos bench --outstanding 1 --duration 5"),
    ("measure throughput", "paxos bench --connections 8 --outstanding 1024 --duration 10"),
    ("use 50% linearizable reads, and print JSON", "paxos bench --read-ratio 0.5 --json"),
]


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option(
    "--connections",
    type=click.IntRange(1, 256),
    default=1,
    show_default=True,
    metavar="N",
    help="Number of client connections, each with its own session.",
)
@click.option(
    "--outstanding",
    type=click.IntRange(1, 65_536),
    default=64,
    show_default=True,
    metavar="N",
    help="Total operations in flight across all connections.",
)
@click.option(
    "--value-size",
    type=click.IntRange(0, 1024 * 1024),
    default=100,
    show_default=True,
    metavar="BYTES",
    help="Size of each value written.",
)
@click.option(
    "--duration",
    type=DurationParam(min=0, min_open=True),
    default=10.0,
    show_default=True,
    metavar="DURATION",
    help="Length of the measurement.",
)
@click.option(
    "--warmup",
    type=DurationParam(min=0),
    default=1.0,
    show_default=True,
    metavar="DURATION",
    help="How long to run the load before measuring.",
)
@click.option(
    "--read-ratio",
    type=click.FloatRange(0, 1),
    default=0.0,
    show_default=True,
    metavar="R",
    help="Fraction of operations that are linearizable reads, 0 to 1.",
)
@click.option(
    "--machine",
    default="config",
    show_default=True,
    metavar="NAME",
    help="Name of the configuration store.",
)
@click.option(
    "--awaiting",
    is_flag=True,
    help="Use one async task per in-flight operation, like a program that awaits each call.",
)
@client_options
def bench(
    target: Target,
    *,
    connections: int,
    outstanding: int,
    value_size: int,
    duration: float,
    warmup: float,
    read_ratio: float,
    machine: str,
    awaiting: bool,
) -> None:
    """Benchmark a running cluster's throughput and latency.

    The load is a closed loop: each completed operation starts the next. It repeatedly overwrites
    1,000 keys below bench/, so use a test cluster.

    Only operations that complete during the measurement are counted. "errors" counts refused
    operations, and "unknown" those with an unknown outcome.
    """
    if outstanding < connections:
        raise click.UsageError("--outstanding is a total and must be at least --connections")
    load = LoadParameters(connections, outstanding, value_size, duration, warmup, read_ratio)
    workload = _edge_config_workload(machine, value_size)
    total = warmup + duration

    async def execute() -> dict[str, Any]:
        with progress_bar("measuring", total) as progress:
            measurement = await run_load(
                target, load, workload, task_per_operation=awaiting, progress=progress
            )
        return report(load, *measurement)

    result = run(execute)
    if target.json:
        print_json(result)
    else:
        _print_text(result)


def _edge_config_workload(machine: str, value_size: int) -> Workload:
    value = Random(value_size).randbytes(value_size)
    keys = [f"bench/{number % KEY_COUNT:010d}" for number in range(PREBUILT_COMMAND_COUNT)]
    commands = [put_command(key, value) for key in keys]
    return Workload(machine, commands, [get_query(key) for key in keys])


def _print_text(result: dict[str, Any]) -> None:
    print_line(
        f"{result['ops']} operations in {result['seconds']} s: {result['ops_s']:,.0f} per second"
    )
    print_line(f"latency: p50 {result['p50_ms']} ms, p99 {result['p99_ms']} ms,")
    print_line(f"         p99.9 {result['p999_ms']} ms")
    print_line(f"CPU: client {result['client_cpu_s']} s,")
    print_line(f"     replicas together {result['srv_cpu_s_per_1000']} s per 1000 operations")
    if result["errors"] or result["unknown"]:
        print_line(f"not done: {result['errors']} refused, {result['unknown']} unknown")
