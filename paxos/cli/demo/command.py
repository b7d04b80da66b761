"""``paxos demo``: setup and cleanup for the failover demo.

Manages the temporary directory, ports and client, and prints the final result. The steps and their
checks are in ``scenario``.
"""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from importlib import resources
from pathlib import Path

import click
import trio

from paxos.cli.connect import fetch_statuses, open_client, translate_request_errors
from paxos.cli.demo.reporter import DemoReporter
from paxos.cli.demo.scenario import STEPS, DemoState, ScenarioFailed, Step, run_scenario
from paxos.cli.exits import Exit
from paxos.cli.help_examples import CommandWithExamples
from paxos.cli.options import resolve_target
from paxos.support.exception_groups import unwrap_groups
from paxos.testing.processes import ReplicaProcessFailed, free_base_port, replica_processes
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
            _without_paxos_variables(),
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
        reporter.end(f"All checks passed ({elapsed:.0f} s). Next: paxos serve --help", success=True)
    else:
        reporter.end(f"Some checks FAILED ({elapsed:.0f} s).", success=False)
    return passed


@contextmanager
def _without_paxos_variables() -> Iterator[None]:
    """Hide the settings of a real cluster, such as its archive, from the demo's processes."""
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("PAXOS_")}
    try:
        yield
    finally:
        os.environ.update(hidden)


async def _run_demo(
    reporter: DemoReporter, directory: Path, transport: str, steps: Sequence[Step]
) -> bool:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_stop_on_signal, signals)
            try:
                with trio.fail_after(SCENARIO_TIMEOUT_S):
                    passed = await _run_on_cluster(reporter, directory, transport, steps)
            except trio.TooSlowError:
                raise ScenarioFailed(
                    f"the demo did not finish within {SCENARIO_TIMEOUT_S:.0f} s"
                ) from None
            nursery.cancel_scope.cancel()
    return passed


async def _run_on_cluster(
    reporter: DemoReporter, directory: Path, transport: str, steps: Sequence[Step]
) -> bool:
    base_port = free_base_port(REPLICA_COUNT)
    peers = tuple(f"{transport}://127.0.0.1:{base_port + n}" for n in range(REPLICA_COUNT))
    urls = dict(enumerate(peers, 1))  # a new cluster numbers its nodes in the order of their URLs
    target = resolve_target(None, peers, REQUEST_TIMEOUT_S, as_json=False)
    reporter.info(f"temporary cluster of {REPLICA_COUNT} replicas in {directory}:")
    reporter.info(f"PEERS={','.join(peers)}")
    for node, url in urls.items():
        reporter.info(f"paxos serve --data {node} --url {url} --peers $PEERS")

    def serve_command(node: int) -> list[str]:
        program = [sys.executable, "-m", "paxos.cli", "serve", "--peers", ",".join(peers)]
        return [*program, "--data", str(directory / str(node)), "--url", urls[node]]

    async with (
        replica_processes(serve_command, directory) as processes,
        open_client(target) as client,
    ):
        state = DemoState(
            reporter=reporter,
            processes=processes,
            store=EdgeConfigClient(client),
            statuses=lambda: fetch_statuses(target),
            fleet_config=sample_config(),
            nodes=tuple(urls),
        )
        return await run_scenario(state, steps)


async def _stop_on_signal(signals: AsyncIterator[int]) -> None:
    async for number in signals:
        raise Interrupted(number)


def sample_config() -> list[Put]:
    """Return the sample configuration that ships with the package."""
    text = resources.files("paxos.cli.demo").joinpath("fleet.json").read_text(encoding="utf-8")
    return parse_document(text)
