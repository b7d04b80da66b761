"""Released clients and edges with keys that only etcd clients write, and the reverse pairing."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos.testing.processes import (
    ReplicaProcesses,
    free_base_port,
    replica_processes,
    serve_command,
)
from statemachines.edge_config.client import KeysUnavailable
from statemachines.edge_config.json_client import ConfigStore
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import DeleteRange, Put, Txn
from tests.golden import release
from tests.upgrade import mirror_program
from tests.upgrade.rolling import NODES, WAIT_S, bootstrap_with_old_release, in_release

pytestmark = pytest.mark.slow

SCOPE = "site/"
FOLLOWING, LATE = 1, 2
"""An edge that runs from the start, and one that bootstraps afterwards."""

ETCD_ONLY_KEYS = [
    b"site//a",
    b"site/dir/",
    b"site/\x00",
    b"site/\n\xff",
    b"/site/a",
    SCOPE.encode(),
]
LARGE = b"x" * (3 * 2**19 - 100)


class Released:
    """A client and edges of a recorded release, around a cluster of this one."""

    clients: ReplicaProcesses
    edges: ReplicaProcesses

    def __init__(self, old: Path, config: Path) -> None:
        self._old, self._config = old, config
        self._urls: dict[int, str] = {}

    def _client_command(self, _client: int) -> Sequence[str]:
        program = [sys.executable, "-P", mirror_program.__file__, str(self._config), SCOPE]
        return in_release(self._old, program)

    def _edge_command(self, edge: int) -> Sequence[str]:
        command = release.command(
            *("edge", "--upstream", str(self._config), "--scope", SCOPE, "--rate", "64MiB"),
            *("--data", str(self._config.parent / f"edge-{edge}")),
            *("--listen", f"tcp://127.0.0.1:{free_base_port(1)}"),
        )
        return in_release(self._old, command)

    @asynccontextmanager
    async def started(self) -> AsyncIterator[None]:
        client_logs, edge_logs = self._config.parent / "clients", self._config.parent / "edges"
        client_logs.mkdir()
        edge_logs.mkdir()
        async with (
            replica_processes(
                self._client_command, client_logs, accepts_requests=True
            ) as self.clients,
            replica_processes(self._edge_command, edge_logs) as self.edges,
        ):
            await self.clients.start(1)
            yield

    async def start_edge(self, edge: int) -> str:
        self._urls[edge] = (await self.edges.start(edge))["listen"]
        return self._urls[edge]

    async def ask(self, **question: object) -> dict[str, Any]:
        answer = await self.clients.send_request(1, question)
        logs = [self.clients.log_tail(1), *map(self.edges.log_tail, self.edges.running)]
        assert answer is not None, "\n".join(logs)
        return answer

    async def check(self, expected: dict[str, list[object]], last: str) -> int:
        """Compare every copy with ``expected``. Return how often the watcher had to list."""
        seen = await self.ask(last=last)
        assert settings(seen["listed"]) == settings(seen["watched"]) == expected
        for url in self._urls.values():
            copy = await self.ask(edge=url, last=last)
            assert (settings(copy["keys"]), copy["fault"]) == (expected, "")
        return int(seen["listings"])


def settings(keys: dict[str, list[object]]) -> dict[str, list[object]]:
    return {key: found for key, found in keys.items() if "/.edge/" not in key}


@pytest.mark.parametrize("recorded", [release.V0_3, release.V0_5], ids=lambda each: each.version)
def test_released_clients_and_edges_keep_working_with_etcd_keys(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], recorded: release.Release
) -> None:
    port = str(free_base_port(1))
    init = ["init", str(tmp_path / "cluster"), "--replicas", "1", "--base-port", port]
    made = release.run(unpacked(recorded), init)
    assert made.returncode == 0, made.stderr.decode()
    config = tmp_path / "cluster" / "cluster.toml"
    released = Released(unpacked(recorded), config)
    expected: dict[str, list[object]] = {}

    async def put(kv: KvClient, key: str, value: bytes = b"v", lease: int = 0) -> str:
        done = await kv.put(Put(key.encode(), value, lease))
        expected[key] = [done.revision, mirror_program.fingerprint(value)]
        return key

    async def put_many(kv: KvClient, keys: Sequence[bytes], lease: int = 0) -> None:
        for start in range(0, len(keys), 100):
            await kv.txn(Txn((), [Put(key, b"v", lease) for key in keys[start : start + 100]], ()))

    async def scenario(client: Any) -> None:
        kv = KvClient(client)
        # The watcher started at revision 0, and revision 1 is skipped.
        await put(kv, "site/first")
        assert expected["site/first"][0] == 2
        await released.start_edge(FOLLOWING)
        assert await released.check(expected, "site/first") == 1

        # Whole pages of unnameable keys, with the page boundaries among them.
        await put_many(kv, [*ETCD_ONLY_KEYS, *(b"site/hidden/\x01%d" % n for n in range(2500))])
        mixed = await kv.txn(Txn((), [Put(b"site/a/", b"v"), Put(b"site/mixed", b"v")], ()))
        expected["site/mixed"] = [mixed.revision, mirror_program.fingerprint(b"v")]
        assert await released.check(expected, await put(kv, "site/unnameable")) == 1

        # The released client's own lease must not collide with a chosen ID.
        chosen = [1, 2, -5, 2**63 - 1]
        for lease in chosen:
            await kv.grant(3600, lease)
            await put(kv, f"site/leased/{lease}", lease=lease)
        assert (await released.ask(lock="it"))["lease"] not in chosen
        await kv.revoke(-5)
        del expected["site/leased/-5"]
        assert await released.check(expected, await put(kv, "site/chosen")) == 1

        for number in range(3):
            large = await put(kv, f"site/large/{number}", LARGE)
        assert (await released.ask(get=large))[large] == expected[large]
        await released.check(expected, await put(kv, "site/large-values"))

        # A small request can make one revision of 4.5 MiB.
        touch = [Put(b"site/large/%d" % number, ignore_value=True) for number in range(3)]
        touched = await kv.txn(Txn((), touch, ()))
        for number in range(3):
            expected[f"site/large/{number}"][0] = touched.revision
        await released.check(expected, await put(kv, "site/large-revision"))

        for count in (1500, 12_000):
            await put_many(kv, [b"site/many/%d" % number for number in range(count)])
            deleted = await kv.delete(DeleteRange(b"site/many/", b"site/many0"))
            assert deleted.deleted == count
            await released.check(expected, await put(kv, f"site/deleted-{count}"))

        url = await released.start_edge(LATE)
        await released.check(expected, await put(kv, "site/bootstrapped"))

        # This release's client at a released edge.
        async with paxos.open_client([url], timeout=WAIT_S) as at_edge:
            listing = await at_edge.config.list(SCOPE)
            assert settings(mirror_program.contents(listing)) == expected
            with pytest.raises(KeysUnavailable, match="upgrade all nodes and edges"):
                await at_edge.config.get("site//a")
            with pytest.raises(paxos.RequestFailed, match=r"\.schemas"):  # it never skips them
                await at_edge.config.put("site/uploaded", "v")
            assert (await ConfigStore(at_edge).put("site/uploaded", "v")).pending
        async for change in client.config.watch("site/uploaded", after=listing.revision):
            expected[change.key] = [change.revision, mirror_program.fingerprint("v")]
            break
        await released.check(expected, await put(kv, "site/last"))
        assert [released.edges.exit_status(edge) for edge in (FOLLOWING, LATE)] == [None, None]

        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.barrier, "together", 2)
            await released.ask(barrier="together", size=2)

    async def main() -> None:
        async with replica_processes(serve_command(config), tmp_path) as nodes:
            await nodes.start(1)
            await trio.run_process(release.command("upgrade", "--config", str(config)))
            async with paxos.open_client(config, timeout=WAIT_S) as client, released.started():
                with trio.fail_after(5 * WAIT_S):
                    await scenario(client)

    trio.run(main)


def test_watch_started_on_release_0_5_reports_etcd_keys_after_the_upgrade(
    tmp_path: Path, unpacked: Callable[[release.Release], Path]
) -> None:
    rolling = bootstrap_with_old_release(tmp_path, unpacked(release.V0_5), "segments", feature=6)
    seen: list[str] = []

    async def watch(client: Any) -> None:
        async for change in client.config.watch(after=0):
            seen.append(change.key)
            if change.key == "/a":
                return

    async def use_below_level_7(client: Any, key: str) -> None:
        await client.config.put(key, 1)
        assert [entry.key for entry in await client.config.list(key)] == [key]
        for write in (client.config.put("/a", 1), client.config.delete("a/")):
            with pytest.raises(KeysUnavailable, match="run `paxos upgrade`"):
                await write

    async def main() -> None:
        async with (
            replica_processes(rolling.command_for, rolling.logs) as rolling.processes,
            paxos.open_client(rolling.config, timeout=WAIT_S) as rolling.client,
        ):
            client = rolling.client
            await rolling.processes.start_all(NODES)
            with trio.fail_after(5 * WAIT_S):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(watch, client)
                    await use_below_level_7(client, "old")
                    with pytest.raises(KeysUnavailable):
                        await client.config.get("/a")
                    for node in NODES:
                        await rolling.upgrade(node)
                        await use_below_level_7(client, f"node-{node}")
                    await rolling.leader()
                    upgrade = release.command("upgrade", "--config", str(rolling.config))
                    await trio.run_process(upgrade)
                    await rolling.wait_raised()
                    await client.config.put("/a", 1)

    trio.run(main)
    assert seen == ["old", "node-1", "node-2", "node-3", "/a"]
