"""Answers of any size: the caller gets the result or a final error, and the node keeps running."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

import paxos
from paxos import cluster as cluster_file
from paxos import service
from paxos.client.admin.node_connection import NodeConnection, connect_to_node
from paxos.core.client.events import Done, Failed
from paxos.core.messages import Level, OpenSession, Read, Results, SessionOpened, Status, Submit
from paxos.edge.site import open_edge
from paxos.runtime.network import large_answers
from paxos.runtime.options import NodeOptions
from paxos.transport import FRAME_BYTES_MAX, Transport
from statemachines.edge_config.machine import EdgeConfig
from tests.runtime.sized import MB, Sized
from transports import transport_for
from transports.memory import MemoryNetwork

ANY_PORT = "tcp://127.0.0.1:0"
LIMIT = FRAME_BYTES_MAX - 64


@asynccontextmanager
async def replica(directory: Path, machine: Sized, **options: float) -> AsyncIterator[paxos.Node]:
    """Run a cluster of one; a second call with the same directory restarts it."""
    if not (directory / "c").exists():
        cluster_file.bootstrap_cluster(directory / "c", replicas=1, machines={"sized": "a:B"})
    file = replace(
        cluster_file.load(directory / "c" / "cluster.toml"), serving=NodeOptions(**options)
    )
    machines = {"sized": machine, "config": EdgeConfig()}
    async with service.run_from_file(
        file, 1, service.StartOptions(machines=machines), url=ANY_PORT
    ) as node:
        await node.wait_leader()
        yield node


@asynccontextmanager
async def client_of(where: str, directory: Path, machine: Sized) -> AsyncIterator[paxos.Client]:
    """Open a client of a replica, or of an edge that forwards to one."""
    async with replica(directory, machine) as node:
        if where == "replica":
            async with paxos.open_client([node.url], timeout=40) as client:
                yield client
            return
        async with (
            open_edge([node.url], directory / "edge", scope=["s/"], listen=ANY_PORT) as edge,
            paxos.open_client([edge.url], timeout=40) as client,
        ):
            yield client


via_replica_and_edge = pytest.mark.parametrize("where", ["replica", "edge"])


@via_replica_and_edge
async def test_oversized_result_error_states_whether_the_command_was_applied(
    where: str, short_lived_path: Path
) -> None:
    machine, size = Sized(), b"%d" % (LIMIT + 1)
    async with client_of(where, short_lived_path, machine) as client:
        with pytest.raises(paxos.PaxosError, match=f"WAS applied.*{LIMIT + 1} bytes") as caught:
            await client.submit("sized", size)
        assert isinstance(caught.value, paxos.ResultTooLarge)
        assert caught.value.applied
        for ask in (
            lambda: client.read("sized", size),
            lambda: client.read("sized", size, level="local"),
            lambda: client.read("sized", size, max_age=5),
            lambda: client.watch_once("sized", size),
        ):
            with pytest.raises(paxos.ResultTooLarge, match=f"nothing was changed.*{LIMIT}") as read:
                await ask()
            assert not read.value.applied
        assert (machine.applied, machine.answered) == (1, 5)  # nothing was retried
        assert len((await client.submit("sized", b"%d" % LIMIT)).data) == LIMIT
        assert len((await client.read("sized", b"%d" % LIMIT, max_age=5)).data) == LIMIT


@via_replica_and_edge
async def test_oversized_error_text_is_truncated(where: str, short_lived_path: Path) -> None:
    async with client_of(where, short_lived_path, Sized()) as client:
        for ask in (client.submit, client.read, client.watch_once):
            with pytest.raises(paxos.CommandFailed, match=r"^too bad: x+\.\.\. .*9000000 bytes"):
                await ask("sized", b"-9000000")


@pytest.mark.slow
@via_replica_and_edge
async def test_batch_of_large_results_arrives_whole_over_one_connection(
    where: str, short_lived_path: Path
) -> None:
    machine, sizes = Sized(), [*[MB] * 60, 9 * MB, 5, *[3 * MB] * 10]
    asked = [b"%d" % size for size in sizes]
    with capture_logs() as logs:
        async with client_of(where, short_lived_path, machine) as client:
            for ask in (client.submit_many, client.read_many):
                outcomes = await ask("sized", asked)
                assert isinstance(outcomes.pop(60), Failed)
                got = [len(each.data) for each in outcomes if isinstance(each, Done)]
                assert got == [size for size in sizes if size < LIMIT]
    assert (machine.applied, machine.answered) == (len(sizes), 2 * len(sizes))
    assert "client cut off" not in [line["event"] for line in logs]


@via_replica_and_edge
async def test_oversized_request_is_refused_and_the_client_stays_usable(
    where: str, short_lived_path: Path
) -> None:
    async with client_of(where, short_lived_path, Sized()) as client:
        for ask in (client.submit, client.read, client.watch_once):
            with pytest.raises(paxos.RequestRefused, match=f"not {9 * MB}"):
                await ask("sized", bytes(9 * MB))
        assert (await client.read("sized", b"2")).data == bytes(2)


async def status_of(talk: NodeConnection, submit: Submit) -> tuple[int, bytes]:
    talk.send(submit)
    answer = await talk.receive()
    assert isinstance(answer, Results)
    return answer.results[0].status, answer.results[0].data


@pytest.mark.slow
async def test_retry_of_an_oversized_result_gets_the_same_error_after_restart(
    short_lived_path: Path,
) -> None:
    async with replica(short_lived_path, Sized()) as node:
        async with connect_to_node(node.url, transport_for) as talk:
            talk.send(OpenSession(1))
            opened = await talk.receive()
            assert isinstance(opened, SessionOpened)
            submit = Submit(opened.session, 1, 0, "sized", (b"9000000",))
            first = await status_of(talk, submit)
            assert await status_of(talk, submit) == first
        assert (await service.take_snapshot(node.url)).size > 9 * MB
    machine = Sized()
    async with (
        replica(short_lived_path, machine) as node,
        connect_to_node(node.url, transport_for) as talk,
    ):
        assert await status_of(talk, submit) == first
    assert first[0] == Status.FAILED
    assert (machine.applied, machine.answered) == (1, 0)


async def test_client_that_does_not_read_is_throttled_and_disconnected(
    short_lived_path: Path,
) -> None:
    machine = Sized()
    async with (
        replica(short_lived_path, machine, frame_timeout_s=0.2) as node,
        connect_to_node(node.url, transport_for) as talk,
    ):
        for number in range(1, 201):
            talk.send(Read(number, Level.LINEARIZABLE, "sized", b"1000000", 0))
        await node.wait_status(lambda _: node.metrics().runtime.connections == 0)
    assert 0 < machine.answered < 40


async def test_status_that_quotes_a_huge_exception_is_shortened(short_lived_path: Path) -> None:
    class Unsavable(Sized):
        def snapshot(self) -> Iterable[bytes]:
            raise ValueError("x" * 9 * MB)

    with capture_logs():
        async with replica(short_lived_path, Unsavable()) as node:
            async with paxos.open_client([node.url]) as client:
                await client.submit("sized", b"1")
            with trio.fail_after(30), pytest.raises(paxos.PaxosError):
                await service.take_snapshot(node.url)
            assert "xxx" in (await service.node_status(node.url))["snapshot_trouble"]


async def test_edge_resynchronizes_past_a_revision_that_is_too_large_to_send(
    short_lived_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A relay that resynchronizes applies its whole scope as one revision, of any size."""
    monkeypatch.setattr(large_answers, "RESULT_BYTES_MAX", 300_000)
    async with (
        replica(short_lived_path, Sized()) as node,
        paxos.open_client([node.url]) as client,
        open_edge(
            [node.url], short_lived_path / "e", scope=["s/"], listen=ANY_PORT, rate=10**9
        ) as e,
    ):
        await client.config.transaction({}, put={f"s/{n}": "x" * 10_000 for n in range(40)})
        with trio.fail_after(20):
            while True:
                applied = e.applied_through
                if len(await e.client.config.list("s/3")) == 11:
                    break
                await e.wait_applied(applied + 1)


async def test_frame_over_the_limit_of_a_custom_transport_closes_only_that_connection() -> None:
    file, network = paxos.memory_cluster(1), MemoryNetwork()

    def small_frames(_: str) -> Transport:
        return network.transport("here", frame_bytes_max=1000)

    async with (
        service.run_from_file(
            file, 1, service.StartOptions(machines={"sized": Sized()}, transport_for=small_frames)
        ),
        paxos.open_client(file, transport_for=small_frames) as client,
    ):
        with pytest.raises(paxos.RequestRefused):
            await client.read("sized", b"2000", level="local", timeout=0.2)
        assert (await client.read("sized", b"2")).data == bytes(2)
