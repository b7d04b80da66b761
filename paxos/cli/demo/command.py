"""``paxos demo``: setup and cleanup for the failover demo.

Manages the temporary directory, ports and client, and prints the final result. The steps and their
checks are in ``scenario``.
"""

from __future__ import annotations

import signal
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from importlib import resources
from pathlib import Path

import click
import trio

from paxos import cluster, service
from paxos.cli.connect import fetch_statuses, translate_request_errors
from paxos.cli.demo.reporter import DemoReporter
from paxos.cli.demo.scenario import STEPS, DemoState, ScenarioFailed, Step, run_scenario
from paxos.cli.exits import Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import Target, target_from_cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.exception_groups import unwrap_groups
from paxos.testing.processes import (
    ReplicaProcessFailed,
    free_base_port,
    replica_processes,
    serve_command,
)
from statemachines.edge_config.client import EdgeConfigClient, Put
from statemachines.edge_config.import_export import parse_document

REPLICA_COUNT = 3
SCENARIO_TIMEOUT_S = 90.0
"""Overall timeout, far above the normal duration, so that the demo always terminates."""

REQUEST_TIMEOUT_S = 20.0
"""Longer than a failover, so that a write survives the crash of the leader it was sent to."""

EXAMPLES = [
    ("run the demo over TCP", "paxos demo"),
    ("run it over WebSocket", "paxos demo --transport ws"),
]


class Interrupted(Exception):
    """The demo was stopped by a signal."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number = number


@click.command(cls=CommandWithExamples, examples=EXAMPLES)
@click.option(
    "--transport",
    type=click.Choice(["tcp", "ws"]),
    default="tcp",
    show_default=True,
    help="Transport for the replicas and the client.",
)
def demo(transport: str) -> None:
    """Run a demo: three replicas survive a leader crash.

    Starts three replica processes in a temporary directory and imports a sample configuration. It
    then kills the leader with SIGKILL while clients are writing, restarts it, and verifies that all
    replicas have the same state and that no acknowledged write is missing.

    Takes less than a minute and cleans up after itself. Exits with status 1 if a check fails.
    """
    if not run_demo(transport):
        raise SystemExit(Exit.REFUSED)


def run_demo(transport: str, steps: Sequence[Step] = STEPS) -> bool:
    """Run the scenario on a temporary cluster.

    Args:
        transport: The URL scheme of the replicas.
        steps: The steps to run. Tests insert a step that makes a check fail.

    Returns:
        Whether all checks passed.

    Raises:
        CommandError: The scenario could not be completed.
        SystemExit: The demo was interrupted.
    """
    reporter = DemoReporter()
    start = time.monotonic()
    try:
        with (
            tempfile.TemporaryDirectory(prefix="paxos-demo-") as directory,
            translate_request_errors(),
            unwrap_groups(),
        ):
            passed = trio.run(_run_demo, reporter, Path(directory), transport, steps)
    except (ReplicaProcessFailed, ScenarioFailed) as error:
        reporter.failed(str(error))
        passed = False
    except Interrupted as error:
        reporter.end("Interrupted; everything is cleaned up.", success=False)
        raise SystemExit(128 + error.number) from None
    elapsed = time.monotonic() - start
    if passed:
        reporter.end(f"All checks passed ({elapsed:.0f} s). Next: paxos init --help", success=True)
    else:
        reporter.end(f"Some checks FAILED ({elapsed:.0f} s).", success=False)
    return passed


async def _run_demo(
    reporter: DemoReporter, directory: Path, transport: str, steps: Sequence[Step]
) -> bool:
    cluster_file = cluster.bootstrap_cluster(
        directory / "cluster",
        replicas=REPLICA_COUNT,
        machines=DEFAULT_MACHINES,
        transport=transport,
        base_port=free_base_port(REPLICA_COUNT),
    )
    reporter.info(f"temporary cluster of {REPLICA_COUNT} replicas in {cluster_file.path.parent}")
    target = target_from_cluster(cluster_file, REQUEST_TIMEOUT_S)
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_stop_on_signal, signals)
            try:
                with trio.fail_after(SCENARIO_TIMEOUT_S):
                    passed = await _run_on_cluster(reporter, target, cluster_file.path, steps)
            except trio.TooSlowError:
                raise ScenarioFailed(
                    f"the demo did not finish within {SCENARIO_TIMEOUT_S:.0f} s"
                ) from None
            nursery.cancel_scope.cancel()
    return passed


async def _run_on_cluster(
    reporter: DemoReporter, target: Target, config_file: Path, steps: Sequence[Step]
) -> bool:
    assert target.file is not None
    async with (
        replica_processes(serve_command(config_file), config_file.parent) as processes,
        service.open_client(target.file, timeout=target.timeout_s) as client,
    ):
        state = DemoState(
            reporter=reporter,
            processes=processes,
            store=EdgeConfigClient(client),
            statuses=lambda: fetch_statuses(target),
            fleet_config=sample_config(),
            nodes=tuple(target.urls),
        )
        return await run_scenario(state, steps)


async def _stop_on_signal(signals: AsyncIterator[int]) -> None:
    async for number in signals:
        raise Interrupted(number)


def sample_config() -> list[Put]:
    """Return the sample configuration that ships with the package."""
    text = resources.files("paxos.cli.demo").joinpath("fleet.json").read_text(encoding="utf-8")
    return parse_document(text)
