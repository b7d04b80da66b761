"""The faults that strike reads with ``max_age``, and the reports of workers."""

import asyncio
import re

import pytest

import paxos
from jepsen_like.harness import ClusterTestWarning, InsufficientCoverage
from jepsen_like.harness.apps.plan import FAULTS, Workload, draw_plan
from jepsen_like.harness.cluster_warnings import defer_warnings
from paxos import typed
from paxos.tasks import task
from tests.jepsen_like.harness.apps.programs.bank import Add, Balance, machine
from tests.jepsen_like.harness.apps.support import report_of, run

slow = pytest.mark.slow


def test_plan_has_only_faults_that_can_strike_the_workload():
    def draw_kinds(workload):
        return {
            each.kind for seed in range(99) for each in draw_plan(seed, FAULTS, workload).faults
        }

    assert draw_kinds(Workload(9, 1, 1)) == set(FAULTS)
    assert draw_kinds(Workload(9)) == set(FAULTS) - {"stale read", "lost lease"}


@slow
def test_stale_answer_is_the_oldest_that_the_bound_and_the_client_allow():
    answers = set()

    async def scenario(world):
        async with paxos.open_client() as first, paxos.open_client() as second:
            writer, reader = typed.Client(first, "bank"), typed.Client(second, "bank")
            for _ in range(3):
                await asyncio.sleep(2)
                await writer.submit(Add(1))
            async with world.faults():
                await writer.submit(Add(1))
                seen = [await reader.read(Balance(), max_age=age) for age in (3, 1, 3, 0, 3)]
                answers.add((*seen, await writer.read(Balance(), max_age=9)))

    tally = run(scenario, machines={"bank": machine}, faults=["stale read"], examples=6)
    assert (1, 2, 2, 4, 4, 4) in answers and tally.effects["stale read"]
    for each in answers:
        assert each[0] >= 1 and each[1] >= 2 and each[3] == 4 and list(each) == sorted(each)


async def read_after_write(world):
    async with paxos.open_client() as first, paxos.open_client() as second, world.faults():
        await first.config.put("key", 1)
        assert (await second.config.get("key", max_age=5)).value == 1


@slow
def test_stale_read_is_marked_in_the_report_and_replays():
    options = {"machines": {}, "faults": ["stale read"], "examples": 9}
    report = report_of(read_after_write, **options)
    assert "stale answers" in report and ", stale" in report and "differs" not in report
    token = re.search("--paxos-replay (.+)", report)[1]
    assert ", stale" in report_of(read_after_write, replay=token, **options)


@slow
def test_state_machine_that_is_an_instance_is_never_replayed_and_gets_a_warning():
    async def scenario(world):
        async with (
            paxos.open_node(machines={"bank": machine()}) as node,
            paxos.open_client() as client,
            world.faults(),
        ):
            await typed.Client(node.client, "bank").submit(Add(1))
            assert await typed.Client(client, "bank").read(Balance(), max_age=5) == 1

    with (
        pytest.warns(ClusterTestWarning, match="'bank' is an instance"),
        defer_warnings(),
        pytest.raises(InsufficientCoverage, match="no fault had an effect"),
    ):
        run(scenario, faults=["stale read"], examples=4)


@task
async def deposit(key: str | None) -> None:
    async with paxos.open_client() as client:
        await typed.Client(client, "bank").submit(Add(1), key=key)


@slow
@pytest.mark.parametrize("key", [None, "payment"])
def test_task_runs_again_after_a_lost_lease(key):
    async def work():
        async with paxos.open_client() as client, client.tasks.worker(deposit, lease=2):
            await asyncio.Event().wait()

    async def scenario(world):
        world.start(work)
        async with paxos.open_client() as client:
            async with world.faults():
                await (await client.tasks.submit(deposit, key)).result(timeout=99)
            assert await typed.Client(client, "bank").read(Balance()) == 1

    options = {"machines": {"bank": machine}, "faults": ["lost lease"], "examples": 2}
    if key:
        assert run(scenario, **options).effects["lost lease"] == 1
    else:
        report = report_of(scenario, **options)
        assert "assert 2 == 1" in report and "loses its lease" in report
        assert "has run the task" in report and "differs" not in report
