"""An etcd client of the cluster.

It uses keys that are not paths, leases, and sometimes one revision that needs several responses.
"""

from __future__ import annotations

import random
from typing import Final, cast

import trio

from jepsen_like.node_sim.edges.edge import Edge
from jepsen_like.node_sim.edges.run import EdgeRun
from jepsen_like.outcome import Violation
from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed
from paxos.edge.follower import CONFIG_MACHINE
from statemachines.edge_config.kv import calls, requests
from statemachines.edge_config.kv.types import DeleteRange, Put, Range, RangeResult, Txn, TxnResult
from statemachines.edge_config.machine import EdgeConfig

NON_PATH_KEYS: Final = (
    b"defaults/",
    b"defaults//a",
    b"defaults/a/",
    b"defaults/\0",
    b"defaults/\xff\xfe",
)
LEASE_ID: Final = -7
BULK_PREFIX: Final = b"defaults/b/"
BULK_TRANSACTION_COUNT: Final = 9
"""With 128 keys each, their deletion exceeds the 1,024 items of one response or command."""


async def write(run: EdgeRun, client: Client, rng: random.Random, with_bulk_keys: bool) -> None:
    """Write until cancelled. If ``with_bulk_keys``, also create many keys once and delete them."""

    async def apply(command: bytes, event: str) -> None:
        try:
            await client.submit(CONFIG_MACHINE, command)
        except CommandFailed as failure:
            run.record("cluster", "etcd request refused", failure)
        else:
            run.record("cluster", event)

    while True:
        await trio.sleep(rng.random() * 10)
        if with_bulk_keys and rng.random() < 0.3:
            with_bulk_keys = False
            for number in range(BULK_TRANSACTION_COUNT):
                puts = [Put(BULK_PREFIX + bytes((number, each))) for each in range(128)]
                await apply(calls.write_command(Txn(success=puts)), "odd key written")
            await trio.sleep(rng.choice([0, 30]))
            await apply(
                calls.write_command(DeleteRange(BULK_PREFIX, b"defaults/b0")), "large revision"
            )
        key, value = rng.choice(NON_PATH_KEYS), rng.randbytes(2)
        await apply(
            calls.write_command(Put(key, value, rng.choice([0, LEASE_ID]))), "odd key written"
        )
        others = [
            *[calls.encode(requests.GRANT, 3600, LEASE_ID)] * 3,
            calls.encode(requests.REVOKE, LEASE_ID),
            calls.write_command(DeleteRange(rng.choice(NON_PATH_KEYS))),
        ]
        await apply(rng.choice(others), "etcd request applied")


def check_reads(edge: Edge, store: EdgeConfig) -> None:
    """Check that an etcd client reads the same keys, values and leases at a settled edge."""
    query = calls.read_query(Txn(success=[Range(key) for key in NON_PATH_KEYS]))

    def read(machine: EdgeConfig) -> object:
        try:
            result = calls.decode_result(machine.query(query))
        except CommandFailed as failure:
            return failure
        return [cast(RangeResult, each).kvs for each in cast(TxnResult, result).results]

    found, expected = read(edge.machine), read(store)
    if found != expected:
        raise Violation("exact copy", f"etcd clients read {found} at {edge.site}, not {expected}")
