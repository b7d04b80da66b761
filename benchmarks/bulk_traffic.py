"""Locks, watches and paged reads during bursts of 1 MB writes: python -m benchmarks.bulk_traffic.

Three replicas, a gateway and an edge run as processes. The native client and the gateway each carry
half of the writes, and also hold and hand over locks with 2 s leases. All three paths carry watches
and paged reads. The run fails if a lease is lost, a watch misses an event, or a read fails.
"""

from __future__ import annotations

import argparse
import json
import re
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any

import trio

import paxos
from benchmarks.peers.ours import PAXOS
from benchmarks.support.children import ClusterFailed, free_ports
from benchmarks.support.cluster import load_average, temporary_cluster

LEASE_S = 2
PAGED_KEYS = 24
RUN_S_MAX = 600
VALUE = b"x" * 1_000_000


def require(condition: object, failure: str) -> None:
    """End the run unless ``condition`` holds."""
    if not condition:
        raise ClusterFailed(failure)


def encode(**fields: object) -> bytes:
    """Return a request of etcd's JSON API."""
    return json.dumps(fields, default=lambda data: b64encode(data).decode()).encode()


class Native:
    """The operations of a run, through a client of the cluster or of an edge."""

    def __init__(self, client: Any) -> None:
        self._client = client

    async def write(self) -> None:
        """Overwrite the large key."""
        await self._client.config.put("site/big", VALUE)

    async def read(self) -> None:
        """Read a range of many pages."""
        require(len(await self._client.config.list("site/paged/")) == PAGED_KEYS, "keys missing")

    async def watch(self, key: str, after: int, count: int) -> None:
        """Receive the first ``count`` versions of a key."""
        changes = self._client.config.watch(key, after=after)
        revisions = {(await anext(changes)).revision for _ in range(count)}
        require(len(revisions) == count, f"a watch of {key} repeated an event")

    async def locked(self, name: str, body: Callable[[], Awaitable[object]]) -> None:
        """Run ``body`` under a lock."""
        async with self._client.lock(name, seconds=LEASE_S):
            await body()


class Gateway:
    """The operations of ``Native``, through a gateway."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._put = encode(key=b"site/big", value=VALUE)

    async def _responses(self, path: str, body: bytes) -> AsyncGenerator[Any]:
        async with await trio.open_tcp_stream("127.0.0.1", self._port) as stream:
            head = f"POST /v3/{path} HTTP/1.0\r\ncontent-length: {len(body)}\r\n\r\n"
            await stream.send_all(head.encode() + body)
            line = bytearray()
            while data := await stream.receive_some(2**20):
                for part in data.splitlines(keepends=True):
                    line += part
                    if part.endswith(b"\n"):
                        if line.startswith(b"{"):
                            yield json.loads(line)
                        line.clear()
            yield json.loads(line)

    async def _call(self, path: str, body: bytes) -> Any:
        async with aclosing(self._responses(path, body)) as responses:
            response = await anext(responses)
        require("error" not in response, f"{path} failed: {response.get('error')}")
        return response

    async def write(self) -> None:
        """See ``Native``."""
        await self._call("kv/put", self._put)

    async def read(self) -> None:
        """See ``Native``."""
        found = await self._call("kv/range", encode(key=b"site/paged/", range_end=b"site/paged0"))
        require(len(found["kvs"]) == PAGED_KEYS, "keys missing")

    async def watch(self, key: str, after: int, count: int) -> None:
        """See ``Native``."""
        request = encode(create_request={"key": key.encode(), "start_revision": after + 1})
        versions: list[int] = []
        async with aclosing(self._responses("watch", request)) as responses:
            while len(versions) < count:
                result = (await anext(responses))["result"]
                require(not result.get("canceled"), f"a watch of {key} was canceled")
                versions += [int(each["kv"]["version"]) for each in result.get("events", ())]
        require(versions == list(range(1, count + 1)), f"a watch of {key} missed an event")

    async def locked(self, name: str, body: Callable[[], Awaitable[object]]) -> None:
        """See ``Native``."""
        lease = (await self._call("lease/grant", encode(TTL=LEASE_S)))["ID"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_alive, lease)
            await self._call("lock/lock", encode(name=name.encode(), lease=lease))
            await body()
            nursery.cancel_scope.cancel()
        await self._call("lease/revoke", encode(ID=lease))

    async def _keep_alive(self, lease: str) -> None:
        while True:
            due = trio.current_time() + LEASE_S / 3
            renewed = await self._call("lease/keepalive", encode(ID=lease))
            require(renewed["result"].get("TTL"), "a lease of the gateway was lost")
            await trio.sleep_until(due)


async def run(cluster: Any, edge: Any, port: int, options: argparse.Namespace) -> None:
    """Run the traffic, and print the number and the longest duration of each operation."""
    writers: dict[str, Native | Gateway] = {"native": Native(cluster), "gateway": Gateway(port)}
    paths = {**writers, "edge": Native(edge)}
    counts, longest = Counter[str](), defaultdict[str, float](float)
    ended = trio.Event()

    async def timed(name: str, operation: Callable[[], Awaitable[object]]) -> None:
        began = trio.current_time()
        await operation()
        counts[name] += 1
        longest[name] = max(longest[name], trio.current_time() - began)

    async def repeat(name: str, operation: Callable[[], Awaitable[object]]) -> None:
        while not ended.is_set():
            await timed(name, operation)
            await trio.sleep(0.5)

    await edge.config.get("site/big")  # waits until the edge serves
    for number in range(PAGED_KEYS):
        after = (await cluster.config.put(f"site/paged/{number}", VALUE[:500_000])).revision
    await anext(edge.config.watch("site/", after=after - 1))
    idle = [f"site/idle/{number:06}" for number in range(options.watches)]
    async with trio.open_nursery() as nursery:
        for index, (name, path) in enumerate(paths.items()):
            nursery.start_soon(path.watch, "site/big", after, options.bursts * options.writes)
            for key in idle[index :: len(paths)]:
                nursery.start_soon(path.watch, key, after, 1)
            await path.read()
            nursery.start_soon(repeat, f"{name} read of 12 MB", path.read)
        for name, path in writers.items():
            for number in range(4):
                nursery.start_soon(path.locked, f"held/{number}", ended.wait)
            for _ in range(2):
                cycle = partial(path.locked, "contended", trio.lowlevel.checkpoint)
                nursery.start_soon(repeat, f"{name} lock and release", cycle)
        for _ in range(options.bursts):
            await trio.sleep(LEASE_S)
            async with trio.open_nursery() as burst:
                for number in range(options.writes):
                    name = "native" if number % 2 else "gateway"
                    burst.start_soon(timed, f"{name} write of 1 MB", writers[name].write)
        ended.set()
        for key in idle:
            nursery.start_soon(cluster.config.put, key, b"")
    for name in sorted(counts):
        print(f"{name:28}{counts[name]:5} times, longest {longest[name]:.2f} s")
    print(f"no lease was lost, and {len(idle) + len(paths)} watches received all their events")


def main() -> None:
    """Start the processes, run the traffic, and print their peak memory."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bursts", type=int, default=2)
    parser.add_argument("--writes", type=int, default=128, help="per burst")
    parser.add_argument("--watches", type=int, default=1000, help="of idle keys")
    options = parser.parse_args()
    with temporary_cluster("bulk", 3, None) as cluster:
        cluster.serve_all()
        port, edge_port = free_ports(2)
        config, edge_url = str(cluster.config), f"tcp://127.0.0.1:{edge_port}"
        data = cluster.owned.directory / "edge"
        pids = {f"replica {node}": pid for node, pid in enumerate(cluster.pids, 1)}
        for name, *argv in (
            ("gateway", f"--config={config}", f"--listen=127.0.0.1:{port}"),
            (
                "edge",
                f"--upstream={config}",
                "--scope=site/",
                f"--data={data}",
                f"--listen={edge_url}",
            ),
        ):
            pids[name] = cluster.owned.serve(name, [*PAXOS, name, *argv]).pid

        async def connect_and_run() -> None:
            async with (
                paxos.open_client(config, timeout=RUN_S_MAX) as client,
                paxos.open_client([edge_url], timeout=RUN_S_MAX) as edge,
            ):
                with trio.fail_after(RUN_S_MAX):
                    await run(client, edge, port, options)

        try:
            trio.run(connect_and_run)
        finally:
            for name, pid in pids.items():
                for peak in re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
                    print(f"peak memory of {name}: {int(peak) // 1024} MiB")
            print(f"load average: {load_average()}, ballot: {cluster.wait_for_leader()['ballot']}")


if __name__ == "__main__":
    main()
