"""Three ``paxos serve`` processes whose state machine code is replaced node by node, under load."""

from __future__ import annotations

import itertools
import secrets
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import ModuleType

import pytest
import trio

import paxos
from paxos import cluster, service, typed
from paxos.testing.processes import (
    ReplicaProcesses,
    ReplicaProcessFailed,
    free_base_port,
    replica_processes,
    serve_command,
)
from tests.evolution import shop
from tests.waiting import until

NODES = (1, 2, 3)
ORIGINAL = Path(shop.__file__).read_text(encoding="utf-8")
TIMEOUT_S = 120.0
WRITE_PAUSE_S = 0.005
WRITES_PER_STEP = 10


def edited(replacements: Mapping[str, str]) -> str:
    """Return the source of ``shop`` with each text replaced."""
    source = ORIGINAL
    for old, new in replacements.items():
        assert old in source, old
        source = source.replace(old, new)
    return source


def with_state_class(source: str, is_large: bool) -> str:
    return source.replace("class Shop:", "class Shop(typed.State):") if is_large else source


def module_of(source: str) -> ModuleType:
    """Import a source text, for a client that runs the edited code."""
    module = ModuleType(f"shop_{secrets.token_hex(4)}")
    sys.modules[module.__name__] = module  # annotations are resolved through this entry
    exec(compile(source, module.__name__, "exec", dont_inherit=True), module.__dict__)
    return module


class Rollout:
    """The cluster, and a client that keeps running the original code.

    Attributes:
        stock: The stock according to the acknowledged writes.
        is_large: Whether the state is a ``typed.State`` of 20 MB, and not a small plain dataclass.
    """

    def __init__(
        self, file: cluster.ClusterFile, processes: ReplicaProcesses, client, is_large
    ) -> None:
        self.file, self.processes, self.client = file, processes, client
        self.is_large = is_large
        self.shop = typed.Client(client, "shop")
        self.stock: dict[str, int] = {}
        self._written = trio.Event()

    async def write_forever(self) -> None:
        """Submit accepted and rejected commands. Any other outcome fails the test."""
        for number in itertools.count():
            sku, count = f"item-{number}", 1 + number % 3
            assert await self.shop.submit(shop.Restock(sku, count)) == count
            self.stock[sku] = count
            with pytest.raises(paxos.CommandFailed, match="positive"):
                await self.shop.submit(shop.Restock(sku, 0))
            self._written.set()
            await trio.sleep(WRITE_PAUSE_S)  # leaves CPU time for the node that is starting

    async def more_writes(self) -> None:
        for _ in range(WRITES_PER_STEP):
            self._written = trio.Event()
            await self._written.wait()

    async def deploy(self, node: int, source: str) -> str:
        """Restart a node with other code. Return its output if it exits, or "" if it catches up."""
        if node in self.processes.running:
            assert await self.processes.stop(node) == 0, self.processes.log_tail(node)
        log = self.file.path.parent / f"node-{node}.log"
        log.write_bytes(b"")
        install(self.file, node, with_state_class(source, self.is_large))
        with suppress(ReplicaProcessFailed):
            await self.processes.start(node)
            await self.more_writes()
            if await self._catches_up(node):
                return ""
            await self.processes.wait_for_exit(node)
        output = " ".join(log.read_text(encoding="utf-8").split())
        assert output, f"node {node} exited without a message"
        return output

    async def _catches_up(self, node: int) -> bool:
        slot, _ = await self.client.query("shop", typed.request_bytes(shop.Stock()))

        async def outcome() -> str | None:
            if self.processes.exit_status(node) is not None:
                return "exited"
            with suppress(paxos.PaxosError):  # the node is exiting
                if (await self.status(node))["applied_through"] >= slot:
                    return "caught up"
            return None

        return await until(outcome, f"node {node} catches up or exits") == "caught up"

    async def status(self, node: int) -> dict:
        return await service.node_status(self.file.urls[node])

    async def wait_for(self, condition, nodes=NODES) -> dict:
        """Return the machine's status on one of the nodes, once it meets the condition."""

        async def matching_status() -> dict | None:
            for node in nodes:
                if condition(found := (await self.status(node))["machines"]["shop"]):
                    return found
            return None

        return await until(matching_status)

    async def leader(self) -> int:
        while not (leader := (await self.status(1))["leader"]):
            await self.more_writes()
        return leader

    async def version(self, node: int) -> int:
        return (await self.status(node))["machines"]["shop"]["version"]

    async def snapshot(self) -> None:
        for node in NODES:
            assert await self._catches_up(node)
            await service.take_snapshot(self.file.urls[node])

    async def assert_intact(self) -> None:
        """Check that every node runs, agrees with its peers and has every acknowledged write."""
        await self.more_writes()
        acknowledged = dict(self.stock)
        for node in NODES:
            assert await self._catches_up(node), self.processes.log_tail(node)
            async with paxos.open_client(self.file, near=node) as client:
                found = await typed.Client(client, "shop").read(shop.Stock(), level="local")
            assert {sku: found.get(sku) for sku in acknowledged} == acknowledged
            assert len(found) <= len(self.stock) + 1  # one write may be in flight
            assert not (await self.status(node))["differs"]


def code_directory(file: cluster.ClusterFile, node: int) -> Path:
    return file.path.parent / f"code-{node}"


def install(file: cluster.ClusterFile, node: int, source: str) -> None:
    code_directory(file, node).mkdir(exist_ok=True)
    (code_directory(file, node) / "shop.py").write_text(source, encoding="utf-8")


@asynccontextmanager
async def under_load(directory: Path, *, is_large: bool = False) -> AsyncIterator[Rollout]:
    """Run the original code, with every command in the log. At the end, check the data."""
    machines = {"shop": "shop:machine"}
    file = cluster.bootstrap_cluster(
        directory, replicas=3, machines=machines, base_port=free_base_port(3)
    )
    # A plain state stands for a cluster of an earlier release. A new cluster would refuse it.
    first = edited({"Discard, Stock)": f"Discard, Stock, check_determinism={is_large})"})
    for node in NODES:
        install(file, node, with_state_class(first, is_large))

    def command(node: int) -> list[str]:
        # Cached bytecode would hide an edit of the same size within the same second.
        variables = [f"PYTHONPATH={code_directory(file, node)}", "PYTHONDONTWRITEBYTECODE=1"]
        return ["env", *variables, *serve_command(file.path)(node)]

    with trio.fail_after(TIMEOUT_S):
        async with replica_processes(command, directory) as processes:
            await processes.start_all(NODES)
            async with (
                paxos.open_client(file, timeout=TIMEOUT_S) as client,
                trio.open_nursery() as nursery,
            ):
                rollout = Rollout(file, processes, client, is_large)
                if is_large:
                    await rollout.shop.submit(shop.Upload(20_000))
                    await rollout.snapshot()
                await rollout.shop.submit(shop.Restock("old"))
                await rollout.shop.submit(shop.Discard("old"))
                nursery.start_soon(rollout.write_forever)
                await rollout.more_writes()
                yield rollout
                await rollout.assert_intact()
                nursery.cancel_scope.cancel()
