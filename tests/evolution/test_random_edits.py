"""A random edit is refused with the name of a command, or changes nothing that was acknowledged.

Each seed picks a program, an edit, a history, a state of 1 KB or 20 MB, and a way to deploy. The
nodes run in this process, on real data directories. A copy of a directory between two iterations of
its running node is what SIGKILL would leave.
"""

from __future__ import annotations

import shutil
from random import Random

import pytest
import trio

import paxos
from paxos import service
from paxos.core.errors import MachineIncompatible, StatesDiffer
from tests.disk_snapshots import take_disk_snapshot
from tests.evolution.random_programs import (
    HARMLESS_KINDS,
    contents,
    encode,
    first_difference,
    random_edit,
    random_requests,
)
from tests.replay.shop import create_cluster
from tests.waiting import HANG_GUARD_S, until

CATALOGS = {"1 KB": (10, 100), "20 MB": (2000, 10_000)}
BARRIER = ("Cancel", (99,))
"""Changes nothing, but its slot fires a timer that is due."""


class Deployment:
    """A cluster whose nodes are started with either code.

    Attributes:
        requests: The commands so far, except the one that fills the catalog.
        errors: Why each node has refused to start or has stopped.
    """

    def __init__(self, file, edit, nursery):
        self.file, self.edit, self._nursery = file, edit, nursery
        self.nodes, self.machines, self.errors, self._scopes = {}, {}, {}, {}
        self.requests = []
        self.snapshot_position = self.last_slot = 0

    async def start(self, number, module):
        async def run(task_status):
            machine = self.machines[number] = module.machine()
            started = False
            try:
                with trio.CancelScope() as self._scopes[number]:
                    async with paxos.open_node(self.file, number, machines={"shop": machine}) as n:
                        self.nodes[number], started = n, True
                        task_status.started()
                        await trio.sleep_forever()
            except (MachineIncompatible, StatesDiffer) as error:
                self.errors[number] = str(error)
            self.nodes.pop(number, None)
            if not started:
                task_status.started()

        await self._nursery.start(run)

    async def stop(self, numbers, *, kill):
        directories = [self.file.data_directory(number) for number in numbers]
        for each in directories if kill else ():
            take_disk_snapshot(each, each.with_suffix(".killed"))
        for number in numbers:
            self._scopes[number].cancel()
        await until(lambda: not self.nodes.keys() & numbers)
        for each in directories if kill else ():
            shutil.rmtree(each)
            each.with_suffix(".killed").rename(each)

    async def submit(self, client, requests):
        """Submit commands all at once, so that they share slots."""
        keyed = enumerate(requests, len(self.requests))
        outcomes = await client.submit_many(
            "shop", [encode(self.edit.old, request, str(key)) for key, request in keyed]
        )
        self.requests += requests
        self.last_slot = outcomes[-1].slot

    async def settled_contents(self, number):
        """Wait until a node may reveal every result, or has stopped. Return what it holds."""
        await until(
            lambda: (
                number in self.errors
                or self.nodes[number].replica.confirmation.released_through >= self.last_slot
            )
        )
        return contents(self.machines[number])

    def assert_refusal_names_the_first_difference(self, number):
        assert self.edit.kind not in HARMLESS_KINDS, self.errors
        found = first_difference(self.edit, self.requests, self.snapshot_position)
        assert found is not None, self.errors
        if found == "timer":
            assert "a timer or migration" in self.errors[number]
        else:
            name, arguments = self.requests[found]
            assert repr(getattr(self.edit.new, name)(*arguments)) in self.errors[number]


async def write_history(deployment, client, rng, catalog):
    await client.submit("shop", encode(deployment.edit.old, ("Stock", catalog), "stock"))
    history = random_requests(
        rng, rng.choice((2, 6, 20)), ("Buy", "Buy", "Pay", "Cancel", "Remind")
    )
    snapshot_at = rng.choice([None, rng.randrange(len(history))])
    for position, request in enumerate(history):
        if position == snapshot_at:
            await deployment.submit(client, [BARRIER])
            for number, url in deployment.file.urls.items():
                await deployment.settled_contents(number)
                await service.take_snapshot(url)
            deployment.snapshot_position = len(deployment.requests)
        await deployment.submit(client, [request])
    if history[-1][0] == "Remind":
        await deployment.submit(client, [BARRIER])


async def deploy_after_killing_all(deployment):
    """Kill every node at the moment of the last acknowledgment, and start the new code."""
    numbers = list(deployment.file.urls)
    leader = max(numbers, key=lambda n: deployment.nodes[n].replica.confirmation.released_through)
    before = contents(deployment.machines[leader])
    await deployment.stop(numbers, kill=True)
    for number in (leader, *(each for each in numbers if each != leader)):
        await deployment.start(number, deployment.edit.new)
        if deployment.errors:
            return deployment.assert_refusal_names_the_first_difference(number)
    for number in numbers:
        assert await deployment.settled_contents(number) == before
    assert not deployment.errors
    return None


async def deploy_node_by_node(deployment, client, rng, *, kill):
    numbers = sorted(deployment.file.urls, key=lambda number: deployment.nodes[number].is_leader)
    for number in numbers:
        before = await deployment.settled_contents(number)
        await deployment.stop([number], kill=kill)
        await deployment.start(number, deployment.edit.new)
        if deployment.errors:
            deployment.assert_refusal_names_the_first_difference(number)
            await deployment.start(number, deployment.edit.old)
            deployment.errors.clear()
            assert await deployment.settled_contents(number) == before
            assert not deployment.errors
            return
        assert await deployment.settled_contents(number) == before
        if number == numbers[0] and await diverges_under_load(deployment, client, rng, number):
            return
    assert not deployment.errors


async def diverges_under_load(deployment, client, rng, number):
    """Load a cluster in which one node has the new code. If it differs, it must be outvoted."""
    start = len(deployment.requests)
    await deployment.submit(client, random_requests(rng, 30))
    found = first_difference(deployment.edit, deployment.requests, start)
    if found is None:
        return False
    assert deployment.edit.kind not in HARMLESS_KINDS
    node = deployment.nodes[number]
    await node.wait_status(lambda s: s.confirmation.standing == "outvoted" and s.differences)
    # A garbage collection can pause all three nodes for an election timeout. A node that then hears
    # from the outvoted one first lacks a majority, and refuses too until its next heartbeat.
    nodes = deployment.nodes.items()
    await until(lambda: [n for n, each in nodes if each.replica.gate.refusal] == [number])
    assert not deployment.errors
    for difference in node.status()["differences"].values():
        # Requests count from 1, and one of them has filled the catalog.
        assert difference["request"].endswith(f".{found + 2}")
        assert deployment.requests[found][0] in difference["command"]
    return True


async def check_seed(seed, directory):
    rng = Random(seed)
    edit, catalog = random_edit(rng), list(CATALOGS.values())[seed % 2]
    way = ("rolling", "kill all", "rolling with kills", "kill the only node")[seed // 2 % 4]
    print(way, catalog, edit.description)
    file = create_cluster(directory, replicas=1 if way == "kill the only node" else 3)
    with trio.fail_after(HANG_GUARD_S):
        async with trio.open_nursery() as nursery, paxos.open_client(file, timeout=60) as client:
            deployment = Deployment(file, edit, nursery)
            for number in file.urls:
                await deployment.start(number, edit.old)
            if rng.random() < 0.5:  # a second deployment: no node is in its first run
                await deployment.submit(client, [BARRIER])
                for number in file.urls:
                    await deployment.stop([number], kill=False)
                    await deployment.start(number, edit.old)
            await write_history(deployment, client, rng, catalog)
            if way.startswith("rolling"):
                await deploy_node_by_node(deployment, client, rng, kill=way != "rolling")
            else:
                await deploy_after_killing_all(deployment)
            nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(16))
def test_edit_is_refused_or_changes_nothing_acknowledged(seed, tmp_path):
    trio.run(check_seed, seed, tmp_path)


@pytest.mark.nightly
@pytest.mark.parametrize("block", range(100))
def test_two_thousand_edits(block, tmp_path):
    for seed in range(20 * block, 20 * block + 20):
        print("seed", seed)
        trio.run(check_seed, seed, tmp_path / "run")
        shutil.rmtree(tmp_path / "run")
