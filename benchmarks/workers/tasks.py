"""One worker process of the task benchmark: ``python -m benchmarks.workers.tasks NODE URL...``.

It runs empty tasks until it is killed, to measure claims, leases and fenced completions alone.
"""

from __future__ import annotations

import sys

import trio

from paxos import service
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import node_spec
from statemachines.worker.handlers import Work
from statemachines.worker.worker import ANY_KIND, SLOTS, TaskWorker

LEASE = 30_000_000
"""In microseconds. Long enough that a busy machine does not make a lease expire."""


async def nothing(_work: Work) -> bytes:
    """Return immediately."""
    return b""


async def main(node: str, urls: list[str]) -> None:
    """Work until the process is ended."""
    async with service.open_client(urls, timeout=60) as client:
        # As many claims as it has slots, so that its capacity is what bounds it.
        spec = node_spec(node, "cloud", lease=LEASE, capacity=SLOTS * 1_000_000)
        await TaskWorker(TaskLogClient(client), spec, {ANY_KIND: nothing}).run()


if __name__ == "__main__":
    trio.run(main, sys.argv[1], sys.argv[2:])
