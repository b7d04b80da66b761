"""Clusters in this process that archive to a directory."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import trio

import paxos
from paxos import cluster, typed
from paxos.archive.files import ClusterArchive
from paxos.monitoring.metrics import PrometheusCollector
from paxos.testing.processes import free_base_port
from tests.archive import bank
from tests.cli.replicas import paxos as run_command
from tests.waiting import until


def create(directory: Path, replicas: int = 1, **limits):
    made = cluster.bootstrap_cluster(
        directory,
        replicas=replicas,
        machines={"bank": "tests.archive.bank:machine", "config": "paxos:EdgeConfig"},
        base_port=free_base_port(replicas),
    )
    timing = replace(made.timing, election_timeout_s=0.3, heartbeat_interval_s=0.03)
    made = replace(made, timing=timing, limits=replace(made.limits, **limits))
    made.path.write_text(cluster.dump(made))
    return made


@asynccontextmanager
async def running(made, archive, make=bank.machine, nodes=None, **options):
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                paxos.open_node(
                    made,
                    node,
                    machines={"bank": make(), "config": paxos.EdgeConfig()},
                    archive=archive,
                    **options,
                )
            )
            for node in nodes or made.urls
        ]


async def add(node, account: str, amount: int) -> int:
    """Submit one command, and return its slot."""
    command = typed.request_bytes(bank.Add(account, amount))
    (outcome,) = await node.client.submit_many("bank", [command])
    await node.wait_applied(outcome.slot)
    return outcome.slot


def status(node) -> dict:
    return node.extensions.archiver.status(trio.current_time())


async def archived(node) -> None:
    """Wait until the node has seen all its commands in the archive."""
    slot = node.applied_through  # it enters the backlog only once it is confirmed to this node
    await until(lambda: node.replica.confirmation.released_through >= slot)
    # The status rounds the lag, so a command that was just applied would not count.
    backlog = node.extensions.archiver.writer.backlog
    await until(lambda: not backlog.lag(trio.current_time() + 1) and not status(node)["error"])


async def add_files(node, amounts) -> list[int]:
    """Submit commands for ann, each of which ends a log file. Return their slots."""
    slots = []
    for amount in amounts:
        slots.append(await add(node, "ann", amount))
        await archived(node)
    return slots


def files_of(made, archive) -> ClusterArchive:
    return ClusterArchive(str(archive), made.cluster)


def restore(source, directory: Path, *options: str):
    port = str(free_base_port(1))
    words = [str(source), str(directory), "--replicas", "1", "--base-port", port]
    return run_command("restore", *words, *options)


def restored_money(source, directory: Path, *options: str) -> dict[str, int]:
    """Run ``paxos restore``, and return the accounts of the new cluster."""
    result = restore(source, directory, *options)
    assert result.exit_code == 0, result.output
    dumped = run_command("inspect", str(directory), "--state", "bank", *_machine_options(options))
    assert dumped.exit_code == 0, dumped.output
    return json.loads(dumped.stdout)["money"]


def _machine_options(options) -> list[str]:
    return list(options[options.index("--machine") :]) if "--machine" in options else []


def gauge(node, name):
    lines = PrometheusCollector(None).text(node.metrics()).decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))
