"""A large downloaded snapshot is restored off the event loop, with the same result."""

import threading
from contextlib import AsyncExitStack

import pytest
import trio

import paxos
from paxos import typed
from paxos.core.errors import MachineIncompatible
from paxos.runtime.disk.snapshots import store
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log import TaskLog
from statemachines.task_log.requests import task_spec
from tests.replay import shop


async def catch_up(made):
    """Restart node 3 after the others have compacted their logs, and wait for equal states."""

    def opening(node):
        machines = {"shop": shop.machine(version=2), "config": EdgeConfig(), "tasks": TaskLog()}
        return paxos.open_node(made, node, machines=machines)

    with trio.fail_after(shop.WAIT_S):
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(opening(node)) for node in (1, 2)]
            async with opening(3) as third:
                await shop.submit([*nodes, third])
            await nodes[0].client.config.put("k", b"v")
            await nodes[0].client.tasks.log.submit([task_spec("t", "echo")])
            missed = nodes[0].applied_through
            while min(node.status()["compacted_through"] for node in nodes) <= missed:
                await shop.submit(nodes)
            nodes.append(await stack.enter_async_context(opening(3)))
            await shop.submit(nodes)
            statuses = [node.status() for node in nodes]
            assert len({each["digest"] for each in statuses}) == 1
            assert statuses[0]["digest"]


@pytest.fixture
def made(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "INLINE_RESTORE_BYTES_MAX", 0)
    return shop.create_cluster(tmp_path, 3, snapshot_entries=25, kept_entries=0)


@pytest.mark.slow
@pytest.mark.parametrize("state", [shop.TransactionalShop, shop.Shop])
def test_only_a_transactional_state_is_restored_in_another_thread(made, monkeypatch, state):
    threads, restore = [], typed.Machine._restore

    def recording(*arguments):
        threads.append(threading.current_thread())
        restore(*arguments)

    monkeypatch.setattr(shop, "STATE", state)
    monkeypatch.setattr(typed.Machine, "_restore", recording)
    trio.run(catch_up, made)
    assert (threads[-1] is threading.current_thread()) == (state is shop.Shop)


@pytest.mark.slow
def test_failed_restore_stops_the_node_with_its_cause(made, monkeypatch):
    monkeypatch.setattr(shop, "STATE", shop.TransactionalShop)
    monkeypatch.setattr(TaskLog, "restore", lambda *_: 1 / 0)
    with pytest.raises(MachineIncompatible, match=r"'tasks' cannot restore.*ZeroDivisionError"):
        trio.run(catch_up, made)
