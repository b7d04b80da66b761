"""Membership changes from asyncio, trio and blocking code."""

from __future__ import annotations

import asyncio
import threading
from contextlib import ExitStack

import pytest
import trio

import paxos
from paxos import cluster
from paxos.operations.changes import CatchUpTimeout, Changes, JoinRequest, NullWatcher
from paxos.operations.live import LiveCluster
from paxos.support.event_loops import asyncio_compatible
from paxos.testing.processes import free_base_port

MACHINES = {"config": "statemachines.edge_config:EdgeConfig"}


def run_asyncio(function):
    asyncio.run(function())


@pytest.mark.slow
@pytest.mark.parametrize("run", [run_asyncio, trio.run], ids=["asyncio", "trio"])
def test_member_is_added_and_removed(tmp_path, run):
    port = free_base_port(3)
    file = cluster.bootstrap_cluster(tmp_path / "c", replicas=1, machines=MACHINES, base_port=port)
    live = LiveCluster(tuple(file.urls.values()), file.cluster, timeout_s=60)
    joining = JoinRequest(f"tcp://127.0.0.1:{port + 1}", tmp_path / "new")

    class Starter(NullWatcher):
        def joined(self, node):
            assert threading.current_thread() is threading.main_thread()
            path = joining.directory / "cluster.toml"
            nodes.enter_context(paxos.blocking.open_node(path, node.entry.id))

    async def change():
        added = await Changes(live, Starter(), patience_s=60).add(file, [joining])
        assert [member.node for member in added.members] == [1, 2]
        await live.barrier()
        await live.take_snapshot(joining.url)
        removed = await Changes(live).remove([2])
        assert [member.node for member in removed.members] == [1]
        absent = added.members[1]._replace(url=f"tcp://127.0.0.1:{port + 2}")
        with pytest.raises(CatchUpTimeout, match="has not responded"):
            await Changes(live, patience_s=0.3).wait_caught_up([absent])

    with ExitStack() as nodes:
        nodes.enter_context(paxos.blocking.open_node(file, 1))
        run(change)


def test_canceling_the_asyncio_task_ends_the_trio_call():
    started, ended = threading.Event(), threading.Event()

    @asyncio_compatible
    async def wait():
        try:
            started.set()
            await trio.sleep_forever()
        finally:
            ended.set()

    async def cancel():
        task = asyncio.create_task(wait())
        await asyncio.to_thread(started.wait)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    run_asyncio(cancel)
    assert ended.is_set()
