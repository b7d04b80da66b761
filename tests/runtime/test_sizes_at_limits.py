"""Random requests, results and error texts with sizes around every byte limit of the product.

The limits are found by name, so a new one joins the workload without a change here. The workload
does not know which limit applies to which call. It requires only that each call returns the exact
answer or a final error, that a command is applied as often as its caller is told, and that the
cluster keeps serving.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict

import pytest
import trio

import paxos
from paxos import service
from paxos.cluster import bootstrap_cluster
from paxos.core.limits import Limits
from paxos.edge.site import open_edge
from paxos.runtime.options import NodeOptions
from paxos.testing.processes import free_base_port
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from tests.runtime.sized import Sized

SIZES_THAT_WORK = 1_000_000
"""Requests and results up to this size must succeed, or refusing everything would pass."""


def byte_limits():
    modules = [module for name, module in sys.modules.items() if name.startswith("paxos.runtime.")]
    tables = [*map(asdict, (Limits(), EdgeConfigLimits(), NodeOptions())), *map(vars, modules)]
    return sorted(
        {
            value
            for table in tables
            for name, value in table.items()
            if "bytes" in name.lower() and type(value) is int and 1024 <= value <= 16 * 2**20
        }
    )


class Padded(Sized):
    """Like ``Sized``, but ignores the padding of a request."""

    def query(self, query):
        return super().query(query.partition(b" ")[0])


@asynccontextmanager
async def clients_of_cluster_and_edge(machines, directory):
    file = bootstrap_cluster(
        directory / "c", replicas=3, machines={"sized": "a:B"}, base_port=free_base_port(3)
    )
    urls = file.urls
    async with AsyncExitStack() as stack:
        for node, machine in zip(urls, machines, strict=True):
            hosted = {"sized": machine, "config": EdgeConfig()}
            await stack.enter_async_context(
                service.run_from_file(file, node, service.StartOptions(machines=hosted))
            )
        edge = await stack.enter_async_context(
            open_edge(
                list(urls.values()), directory / "e", scope=["s/"], listen="tcp://127.0.0.1:0"
            )
        )
        yield [
            await stack.enter_async_context(paxos.open_client(target, timeout=120))
            for target in (file, [edge.url])
        ]


async def call(client, kind, size, where, outcomes):
    answer = {"request": 5, "result": size, "error": -size}[where]
    request = (b"%d " % answer).ljust(size if where == "request" else 0)
    ask = {"submit": client.submit, "read": client.read, "watch": client.watch_once}[kind]
    try:
        done = await ask("sized", request)
    except paxos.RequestRefused as refusal:
        assert where == "request"
        assert size > SIZES_THAT_WORK
        assert str(size) in str(refusal)
        outcomes["refused"] += 1
        return
    except paxos.ResultTooLarge:
        assert where == "result"
        assert size > SIZES_THAT_WORK
        outcomes["too large"] += 1
    except paxos.CommandFailed as failure:
        assert where == "error"
        assert str(failure).startswith("too bad: xxx")
        outcomes["failed"] += 1
    else:
        assert (done[1] if kind == "watch" else done.data) == bytes(answer)
        outcomes["answered"] += 1
    outcomes["applied"] += kind == "submit"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_calls_near_size_limits_return_a_response_or_a_permanent_error(seed, short_path):
    rng, outcomes, machines = random.Random(seed), Counter(), [Padded() for _ in range(3)]
    calls = [
        (kind, limit + rng.choice([-100, -1, 0, 1, 100]), where)
        for limit in byte_limits()
        for kind in ("submit", "read", "watch")
        for where in ("request", "result", "error")
    ]
    rng.shuffle(calls)

    async def scenario():
        async with clients_of_cluster_and_edge(machines, short_path) as clients:
            while calls:
                async with trio.open_nursery() as together:
                    for _ in range(min(len(calls), rng.choice([1, 1, 4]))):
                        together.start_soon(call, rng.choice(clients), *calls.pop(), outcomes)
            for client in clients:
                assert (await client.read("sized", b"3")).data == bytes(3)
            assert max(machine.applied for machine in machines) == outcomes["applied"]

    trio.run(scenario)
    assert set(outcomes) == {"answered", "applied", "failed", "refused", "too large"}
