"""Keys and values that etcd clients can write, and a scenario runner."""

from __future__ import annotations

from typing import Any

import trio

import paxos
from statemachines.edge_config.kv.client import KvClient
from tests.client.flavors import MACHINES

KEYS = sorted(
    [
        b"/",
        b"/a",
        b"/a/",
        b"a",
        b"a//b",
        b"\x00",
        b"a\n\x1b[2J",
        b"\xff",
        b"/x/\xc3",
        b"caf\xe9/\x00",
        b"bytes://%41",
        "\U0010ffff\U0010ffff".encode(),
        b"\xff" * 1024,
    ]
)
LARGE = b"x" * (3 * 2**19 - 100)


def run(scenario: Any) -> None:
    async def main() -> None:
        with trio.fail_after(120):
            async with paxos.open_local(MACHINES, replicas=1) as client:
                await scenario(client, KvClient(client))

    trio.run(main)
