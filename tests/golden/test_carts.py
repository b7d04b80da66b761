"""The directories that ``make_carts.py`` recorded, opened by this tree."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port, replica_processes, serve_command
from tests.golden import carts, release
from tests.golden.carts import Add, Carts, Stock
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.slow, pytest.mark.gate]


@pytest.fixture(params=release.SINCE_0_10, ids=lambda each: each.version)
def root(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    release.extract(release.GOLDEN / f"carts-{request.param.version}.tar.gz", tmp_path)
    return tmp_path / "carts"


def recorded(root: Path, name: str) -> Any:
    return json.loads((root / "contents.json").read_text())[name]


def open_node(root: Path, *arguments: Any, **options: Any) -> Any:
    """Open a node with its clock at the time of the recording, so that no key expires."""
    offset_us = recorded(root, "time_us") - time.time_ns() // 1000
    return paxos.open_node(
        *arguments, wall_clock_us=lambda: time.time_ns() // 1000 + offset_us, **options
    )


async def assert_carts_and_keys_remain(
    client: paxos.Client, expected: dict[str, list[str]]
) -> None:
    shop = typed.Client(client, "shop")
    assert await shop.read(Carts(), timeout=HANG_GUARD_S) == expected
    for user, items in expected.items():
        assert await shop.submit(Add(user, "pen"), key=user) == items
    assert await shop.read(Carts()) == expected


@pytest.mark.parametrize("mode", ["dev", "shared"])
def test_embedded_node_keeps_its_state_keys_and_store(root: Path, mode: str) -> None:
    url = f"tcp://127.0.0.1:{free_base_port(1)}"

    async def scenario(expected: int) -> None:
        async with open_node(
            root, data=root / mode, url=url, machines=carts.MACHINES, builtins=True, **{mode: True}
        ) as node:
            await assert_carts_and_keys_remain(node.client, recorded(root, mode))
            assert (await node.client.config.get("currency")).value == "EUR"
            assert await typed.Client(node.client, "shop").submit(Stock(10)) == expected

    trio.run(scenario, 2)
    trio.run(scenario, 3)


def test_node_with_the_index_cache_of_a_release_indexes_its_snapshot_and_log(root: Path) -> None:
    made = release.move_to_free_ports(root / "indexed" / "cluster.toml")
    assert list(made.data_directory(1).glob("*.cache"))

    async def scenario() -> None:
        async with open_node(root, made, 1) as node:
            await assert_carts_and_keys_remain(node.client, recorded(root, "indexed"))
            assert await typed.Client(node.client, "shop").submit(Stock(10)) == 1002

    trio.run(scenario)


@pytest.mark.parametrize("nodes", [(1, 2), (2, 3)], ids=str)
def test_majority_with_the_overruled_node_confirms_the_kept_results(
    root: Path, nodes: tuple[int, int]
) -> None:
    made = release.move_to_free_ports(root / "disputed" / "cluster.toml")
    assert all((made.data_directory(node) / "results.vote.log").exists() for node in nodes)

    async def scenario() -> None:
        async with (
            open_node(root, made, nodes[0]) as first,
            open_node(root, made, nodes[1]) as second,
        ):
            await assert_carts_and_keys_remain(first.client, recorded(root, "disputed"))
            assert await typed.Client(second.client, "shop").submit(Stock(10)) == 2

    trio.run(scenario)


def test_items_that_0_10_leaked_and_acknowledged_stay_through_an_upgrade(tmp_path: Path) -> None:
    release.extract(release.GOLDEN / "carts-0.10.0.tar.gz", tmp_path)
    made = release.move_to_free_ports(tmp_path / "carts" / "leak" / "cluster.toml")
    expected = recorded(tmp_path / "carts", "leak")
    assert expected["bob"] == ["piano", "pen"]

    async def scenario() -> None:
        # In its own process, because the replay changes the constant.
        async with (
            replica_processes(serve_command(made.path), tmp_path) as processes,
            paxos.open_client(made, timeout=HANG_GUARD_S) as client,
        ):
            await processes.start(1)
            assert await typed.Client(client, "shop").read(Carts()) == expected
            await trio.run_process(release.command("upgrade", "--config", str(made.path)))
            await processes.kill(1)
            await processes.start(1)
            assert await typed.Client(client, "shop").read(Carts()) == expected

    trio.run(scenario)
