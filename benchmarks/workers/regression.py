"""One process of ``benchmarks.regression``, with an embedded replica: ``CODE CONFIG NODE``.

It answers JSON lines on standard input. It also runs on earlier releases, so it uses only their
public API and imports nothing from ``benchmarks``.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path

import paxos

VALUE = "x" * 64


async def load(client: paxos.Client, in_flight: int, seconds: float) -> float:
    """Write in a closed loop, and return the writes per second."""
    writes, began = 0, time.monotonic()

    async def write(key: str) -> None:
        nonlocal writes
        while time.monotonic() < began + seconds:
            await client.config.put(key, VALUE)
            writes += 1

    await asyncio.gather(*(write(f"key-{number}") for number in range(in_flight)))
    return writes / (time.monotonic() - began)


async def main(config: Path, node: int) -> None:
    """Run the replica, and a load for each request."""
    async with paxos.open_node(config, node) as replica:
        print(json.dumps({"event": "ready"}), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            response = {"number": request["number"], "leads": replica.status()["role"] == "leader"}
            if "in_flight" in request:
                rate = await load(replica.client, request["in_flight"], request["seconds"])
                response["writes_per_s"] = rate
            print(json.dumps(response), flush=True)


if __name__ == "__main__":
    if not Path(paxos.__file__).is_relative_to(sys.argv[1]):
        raise SystemExit(f"imported {paxos.__file__} instead of the package in {sys.argv[1]}")
    asyncio.run(main(Path(sys.argv[2]), int(sys.argv[3])))
