"""``paxos.open_node`` with a peer list: the three APIs, bad arguments and bad directories."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

import paxos
from paxos import cluster as cluster_file
from paxos import service
from paxos.cluster.credentials import transports_of
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.formation import probes
from paxos.formation.messages import Probe, ProbeResponse
from paxos.net import handshake
from paxos.net.peer_identity import Identity, Role
from paxos.storage.base import DataDamaged, DirectoryInUse
from paxos.testing.processes import free_base_port
from statemachines.edge_config import EdgeConfig
from tests.waiting import until

TIMEOUT_S = 60


@pytest.fixture
def urls() -> list[str]:
    port = free_base_port(3)
    return [f"tcp://127.0.0.1:{port + offset}" for offset in range(3)]


@pytest.fixture
def alone(tmp_path: Path, urls: list[str]) -> dict[str, Any]:
    """The arguments of a single node that has run once."""
    arguments = {"data": tmp_path / "data", "url": urls[0]}
    with paxos.blocking.open_node(**arguments) as node:
        node.client.config.put("key", "kept")
    return arguments


class Nodes:
    """Nodes in tasks of one trio run."""

    def __init__(self, root: Path, urls: list[str], nursery: trio.Nursery) -> None:
        self._root, self._urls, self._nursery = root, urls, nursery
        self._stop: dict[int, tuple[trio.Event, trio.Event]] = {}
        self.open: dict[int, paxos.Node] = {}

    async def start(self, *numbers: int) -> None:
        async with trio.open_nursery() as starting:
            for number in numbers:
                starting.start_soon(self._nursery.start, self._run, number)

    async def stop(self, *numbers: int) -> None:
        for number in numbers:
            must_stop, stopped = self._stop.pop(number)
            must_stop.set()
            await stopped.wait()

    async def _run(self, number: int, *, task_status: Any) -> None:
        must_stop, stopped = self._stop[number] = trio.Event(), trio.Event()
        async with paxos.open_node(
            data=self._root / str(number),
            url=self._urls[number],
            peers=self._urls,
            machines={"config": EdgeConfig()},
            rng=Random(number),
        ) as self.open[number]:
            task_status.started()
            await must_stop.wait()
        stopped.set()


@pytest.mark.slow
async def test_wiped_node_with_a_seeded_generator_gets_a_new_identity(
    tmp_path: Path, urls: list[str]
) -> None:
    with trio.fail_after(TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            nodes = Nodes(tmp_path, urls, nursery)
            await nodes.start(0, 1, 2)
            await nodes.open[0].client.config.put("key", "kept")
            await nodes.stop(0)
            shutil.rmtree(tmp_path / "0")
            await nodes.start(0)
            assert (nodes.open[0].id, nodes.open[0].status()["part"]) == (4, "voter")
            assert (await nodes.open[0].client.config.get("key")).value == "kept"
            await nodes.stop(0, 1, 2)


@pytest.mark.slow
async def test_replaced_node_on_its_old_directory_fails_once_and_then_rejoins(
    tmp_path: Path, urls: list[str]
) -> None:
    with trio.fail_after(TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            nodes = Nodes(tmp_path, urls, nursery)
            await nodes.start(0, 1, 2)
            await nodes.stop(0)
            (tmp_path / "0").rename(tmp_path / "away")
            await nodes.start(0)
            await nodes.stop(0)
            shutil.rmtree(tmp_path / "0")
            (tmp_path / "away").rename(tmp_path / "0")
            with pytest.raises(paxos.StorageError, match=r"was replaced.*Restart it"):
                async with paxos.open_node(
                    data=tmp_path / "0", url=urls[0], peers=urls, machines={"config": EdgeConfig()}
                ):
                    await trio.sleep_forever()
            await nodes.start(0)
            assert nodes.open[0].id == 5
            await nodes.stop(0, 1, 2)


@pytest.mark.slow
def test_asyncio_nodes_form_a_cluster_over_websocket(tmp_path: Path, urls: list[str]) -> None:
    peers = [url.replace("tcp", "ws") for url in urls]

    async def run(number: int, all_wrote: asyncio.Barrier) -> int:
        data = tmp_path / str(number)
        async with paxos.open_node(data=data, url=peers[number], peers=peers) as node:
            await node.client.config.put(f"from/{number}", number)
            await all_wrote.wait()
            return node.id

    async def main() -> list[int]:
        barrier = asyncio.Barrier(3)
        async with asyncio.timeout(TIMEOUT_S):
            return await asyncio.gather(*(run(number, barrier) for number in range(3)))

    assert asyncio.run(main()) == [1, 2, 3]


def test_asyncio_wait_for_peers_can_be_canceled(tmp_path: Path, urls: list[str]) -> None:
    async def main() -> None:
        opening = paxos.open_node(data=tmp_path, url=urls[0], peers=urls)
        task = asyncio.ensure_future(AsyncExitStack().enter_async_context(opening))
        await until((tmp_path / "candidate").exists)
        task.cancel()
        await until(lambda: not (tmp_path / "lock").exists())

    asyncio.run(main())


@pytest.mark.slow
def test_single_node_reopens_from_environment_variables(
    alone: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_DATA", str(alone["data"]))
    monkeypatch.setenv("PAXOS_URL", alone["url"])
    with paxos.blocking.open_node() as node:
        assert (node.client.config.get("key")).value == "kept"
        with pytest.raises(DirectoryInUse):
            paxos.blocking.open_node()


@pytest.mark.slow
def test_custom_state_machine_names_are_recorded_and_required_on_reopen(
    tmp_path: Path, urls: list[str]
) -> None:
    paxos.blocking.open_node(data=tmp_path, url=urls[0], machines={"shop": EdgeConfig()}).close()
    assert cluster_file.load(tmp_path / "cluster.toml").machines == {"shop": ""}
    with pytest.raises(paxos.MachineInvalid, match="--machine shop=MODULE:CLASS"):
        paxos.blocking.open_node(data=tmp_path, url=urls[0])


@pytest.mark.parametrize(
    ("arguments", "fact"),
    [
        ({"data": None}, "PAXOS_DATA"),
        ({"url": None}, "PAXOS_URL"),
        ({"url": "localhost:7001"}, "tcp://127.0.0.1:7001"),
        ({"url": "tcp://0.0.0.0:7001"}, "listen"),
        ({"peers": "tcp://127.0.0.1"}, "port"),
        ({"peers": [f"tcp://127.0.0.1:{port}" for port in range(1, 10)]}, "at most 9"),
        ({"cluster": "shop"}, "32 lowercase hex"),
        ({"cluster": "c/cluster.toml"}, "node ID"),
        ({"node": 1}, "either"),
        ({"http": "9101"}, "host and a port"),
        ({"machines": {"config": lambda: EdgeConfig}}, "instance"),
        ({"machines": {}}, "no state machine"),
    ],
)
def test_invalid_argument_is_reported_and_nothing_is_created(
    tmp_path: Path, urls: list[str], arguments: dict[str, Any], fact: str
) -> None:
    with pytest.raises(paxos.ConfigurationInvalid, match=fact):
        paxos.blocking.open_node(**{"data": tmp_path / "data", "url": urls[0], **arguments})
    assert not (tmp_path / "data").exists()


def _contents(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in directory.rglob("*") if path.is_file()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "fact"),
    [
        (lambda data: (data / "cluster.toml").unlink(), "put that file back"),
        (lambda data: shutil.rmtree(data / "node-1"), "its log is gone"),
        (lambda data: (data / "node-1" / "identity").write_text("x"), "corrupt"),
        (lambda data: (data / "candidate").write_text("x"), "delete it"),
    ],
)
def test_corrupt_single_node_directory_is_rejected_and_unmodified(
    alone: dict[str, Any], damage: Callable[[Path], object], fact: str
) -> None:
    damage(alone["data"])
    before = _contents(alone["data"])
    with pytest.raises(paxos.PaxosError, match=fact):
        paxos.blocking.open_node(**alone)
    assert _contents(alone["data"]) == before


@pytest.mark.slow
def test_other_clusters_directory_or_a_log_subdirectory_is_rejected(alone: dict[str, Any]) -> None:
    with pytest.raises(paxos.ConfigurationInvalid, match=f"not to {'a' * 32}"):
        paxos.blocking.open_node(cluster="a" * 32, **alone)
    with pytest.raises(paxos.ConfigurationInvalid, match="parent directory"):
        paxos.blocking.open_node(data=alone["data"] / "node-1", url=alone["url"])


def test_directory_with_several_logs_is_refused(tmp_path: Path, urls: list[str]) -> None:
    cluster_file.bootstrap_cluster(tmp_path, replicas=3, machines=DEFAULT_MACHINES)
    with pytest.raises(paxos.ConfigurationInvalid, match="node-1, node-2, node-3"):
        paxos.blocking.open_node(data=tmp_path, url=urls[0], peers=urls)


async def _start_waiting(data: Path, urls: list[str]) -> None:
    async with trio.open_nursery() as nursery:
        opening = paxos.open_node(data=data, url=urls[0], peers=urls)
        nursery.start_soon(AsyncExitStack().enter_async_context, opening)
        await until((data / "candidate").exists)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
def test_waiting_node_does_not_overwrite_restored_data(
    alone: dict[str, Any], tmp_path: Path, urls: list[str]
) -> None:
    trio.run(_start_waiting, tmp_path / "waiting", urls)
    shutil.copy(tmp_path / "waiting" / "candidate", alone["data"])
    with pytest.raises(paxos.ConfigurationInvalid, match="delete that file"):
        paxos.blocking.open_node(**alone)
    (alone["data"] / "candidate").unlink()
    with paxos.blocking.open_node(**alone) as node:
        assert (node.client.config.get("key")).value == "kept"


def test_third_log_corruption_stops_the_node_instead_of_replacing_it(
    alone: dict[str, Any], urls: list[str]
) -> None:
    for name in ("node-7.old", "node-8.old"):
        (alone["data"] / name).mkdir()
    (alone["data"] / "node-1" / "identity").write_text("x")
    with pytest.raises(DataDamaged, match=r"delete node-7\.old and node-8\.old"):
        paxos.blocking.open_node(**alone, peers=urls)


def test_unreadable_log_does_not_trigger_node_replacement(
    alone: dict[str, Any], urls: list[str]
) -> None:
    identity = alone["data"] / "node-1" / "identity"
    identity.unlink()
    identity.mkdir()
    with pytest.raises(paxos.StorageError, match="cannot be read"):
        paxos.blocking.open_node(**alone, peers=urls)
    assert not (alone["data"] / "candidate").exists()


async def test_tls_probe_is_answered_for_a_node_and_for_the_administrator(tmp_path: Path) -> None:
    file = cluster_file.bootstrap_cluster(
        tmp_path, replicas=2, machines=DEFAULT_MACHINES, base_port=free_base_port(2), secure=True
    )
    async with service.run_from_file(file, 1) as node:
        answer = await probes.probe(node.url, transports_of(file, 2), Probe())
        assert isinstance(answer, ProbeResponse)
        answer = await probes.probe(node.url, transports_of(file), Probe())
        assert isinstance(answer, ProbeResponse)


@pytest.mark.parametrize("role", [role for role in Role if role is not Role.NODE])
def test_oversized_probe_response_still_requires_a_node_certificate(role: Role) -> None:
    frame = handshake.encode_probe_response(bytes(2 * handshake.HANDSHAKE_BYTES_MAX))
    assert "is not a node" in handshake.identity_mismatch(frame, Identity(role, "x", 0))
    assert not handshake.identity_mismatch(frame, Identity(Role.NODE, "1", 0))
