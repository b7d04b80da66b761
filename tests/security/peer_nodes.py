"""Embedded nodes with a peer list, each with its own TLS options."""

import shutil
from contextlib import asynccontextmanager

import trio

import paxos
from paxos.testing.processes import free_base_port
from statemachines.edge_config import EdgeConfig

WAIT_S = 60


def peer_urls(scheme="tcp", count=3):
    port = free_base_port(count)
    return [f"{scheme}://127.0.0.1:{port + offset}" for offset in range(count)]


@asynccontextmanager
async def nodes(tmp_path, urls, tls_of_node):
    """Run a node per URL. Yield a function that wipes one of them, and returns its successor."""
    scopes, stopped = {}, {}

    async def run(index, task_status=trio.TASK_STATUS_IGNORED):
        stopped[index] = trio.Event()
        with trio.CancelScope() as scopes[index]:
            async with paxos.open_node(
                data=tmp_path / f"data-{index}",
                url=urls[index],
                peers=urls,
                machines={"config": EdgeConfig()},
                **tls_of_node(index),
            ) as node:
                task_status.started(node)
                await trio.sleep_forever()
        stopped[index].set()

    async def wipe(index):
        scopes[index].cancel()
        await stopped[index].wait()
        shutil.rmtree(tmp_path / f"data-{index}")
        return await running.start(run, index)

    with trio.fail_after(WAIT_S):
        async with trio.open_nursery() as running:
            async with trio.open_nursery() as starting:
                for index in range(len(urls)):
                    starting.start_soon(running.start, run, index)
            yield wipe
            running.cancel_scope.cancel()
