"""An embedded node's client bypasses the socket, with the same outcomes."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import count

import pytest
import trio
import trio.testing

import paxos
import transports
from paxos import cluster as cluster_file
from paxos.client.access import Access
from paxos.client.connector import EmbeddedNodeChannel
from paxos.core.acl import Grant
from paxos.core.client.events import Done
from paxos.net.peer_identity import Role
from paxos.runtime.lifecycle import Lifecycle
from paxos.security import credentials
from paxos.security.authority import Authority
from paxos.storage.base import StorageFailed
from paxos.storage.memory import MemoryStorage
from tests.embedding.flavors import FLAVORS, each_flavor
from tests.runtime.conftest import NAME, Ledger, _local_cluster
from transports.memory import RECEIVE_WINDOW_BYTES


@pytest.fixture
def found(short_lived_path, free_ports):

    def make(replicas=1, **options):
        file = cluster_file.bootstrap_cluster(
            short_lived_path / "c",
            replicas=replicas,
            machines={NAME: "tests.runtime.conftest:Ledger"},
            base_port=free_ports[0],
            **options,
        )
        timing = replace(file.timing, heartbeat_interval_s=0.02, election_timeout_s=0.1)
        return replace(file, timing=timing) if replicas == 1 else file

    return make


@pytest.fixture
def dialed(monkeypatch):
    """The addresses that this process has connected a socket to."""
    addresses, connect = [], socket.socket.connect

    def record(sock, address):
        addresses.append(address)
        return connect(sock, address)

    monkeypatch.setattr(socket.socket, "connect", record)
    return addresses


def is_direct(node):
    return isinstance(node.client._connector.connection.channel, EmbeddedNodeChannel)


@pytest.mark.parametrize(
    ("way", "transport", "secure"),
    [
        ("trio", "tcp", False),
        ("asyncio", "tcp", False),
        ("blocking", "tcp", False),
        ("asyncio", "tcp", True),
        ("trio", "ws", False),
        ("blocking", "ws", True),
    ],
)
def test_requests_to_the_embedded_node_use_no_socket(way, transport, secure, found, dialed):
    file = found(transport=transport, secure=secure)

    async def main(open_node):
        async with open_node(file, 1) as node:
            assert (await node.client.submit(NAME, b"a")).data == b"1"
            assert all(await node.client.submit_many(NAME, [b"b", b"c"]))
            with pytest.raises(paxos.RequestFailed, match="bad is bad"):
                await node.client.submit(NAME, b"bad")
            assert (await node.client.read(NAME, b"all")).data == b"a b c"
            assert (await node.client.watch_once(NAME, b"2")).data == b"3"

    FLAVORS[way](main)
    assert dialed == []


async def test_custom_transport_is_not_bypassed(found, dialed, free_ports):
    def custom(url):
        return transports.transport_for(url)

    async with paxos.open_node(found(), 1, transport_for=custom) as node:
        await node.client.submit(NAME, b"a")
    assert dialed == [("127.0.0.1", free_ports[0])]


async def test_embedded_client_is_subject_to_the_acl_of_its_node(found):
    file = found(secure=True)
    async with paxos.open_node(file, 1) as node, paxos.open_client(file) as admin:
        await node.client.submit(NAME, b"before")
        await Access(admin).grant(Grant("admin", "administer"))
        with pytest.raises(paxos.RequestForbidden, match="node 1"):
            await node.client.submit(NAME, b"denied")
        with pytest.raises(paxos.RequestForbidden, match="node 1"):
            await node.client.read(NAME, b"all")
        await Access(admin).grant(Grant("node 1", "write", NAME), Grant("node 1", "read", NAME))
        await node.client.submit(NAME, b"allowed")
        assert (await node.client.read(NAME, b"all")).data == b"before allowed"
        assert is_direct(node)


async def test_embedded_client_without_tls_is_anonymous(found):
    file, errors = found(), []
    async with paxos.open_node(file, 1) as node, paxos.open_client(file) as other:
        for client in (node.client, other):
            with pytest.raises(paxos.PaxosError) as caught:
                await Access(client).grant(Grant("node 1", "administer"))
            errors.append((caught.type, str(caught.value)))
    assert errors[0] == errors[1]


async def test_revoked_node_certificate_ends_the_direct_connection(found, monkeypatch):
    monkeypatch.setattr(credentials, "RELOAD_INTERVAL_S", 0)
    file, ledger = found(secure=True), Ledger()
    async with paxos.open_node(file, 1, machines={NAME: ledger}) as node:
        await node.client.submit(NAME, b"before")
        channel = node.client._connector.connection.channel
        Authority(file.path.parent, file.cluster).revoke(Role.NODE, "1")
        credentials.listener_credentials[node.url].end_revoked()
        assert channel.closed
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(paxos.RequestRefused):
            await node.client.submit(NAME, b"after", timeout=0.3)
    assert ledger.commands == [b"before"]


class SlowDisk(MemoryStorage):
    def __init__(self, identity):
        super().__init__(identity)
        self.entered, self.released = threading.Event(), threading.Event()
        self.released.set()

    def sync(self):
        self.entered.set()
        self.released.wait()
        super().sync()


async def test_write_during_a_slow_fsync_is_not_acknowledged_and_times_out(found):
    file = found()
    file = replace(file, serving=replace(file.serving, sync="thread"))
    disk, outcomes = SlowDisk(file.identity(1)), []
    async with paxos.open_node(file, 1, storage=disk) as node:
        await node.client.submit(NAME, b"a")
        disk.released.clear()
        disk.entered.clear()
        try:
            node.client.submit_nowait(NAME, [b"b"], lambda _, outcome: outcomes.append(outcome))
            await trio.to_thread.run_sync(disk.entered.wait)
            with pytest.raises(paxos.OutcomeUnknown):
                await node.client.submit(NAME, b"c", timeout=0.05)
            assert outcomes == []
        finally:
            disk.released.set()
        await node.client.submit(NAME, b"d")
        assert [outcome.data for outcome in outcomes] == [b"2"]


async def test_in_process_request_times_out_at_its_deadline(found, autojump_clock):
    async with paxos.open_node(found(), 1) as node:
        await node.client.read(NAME, b"")
        began = trio.current_time()
        with pytest.raises(paxos.RequestRefused):
            await node.client.watch_once(NAME, b"0", timeout=0.01)
        assert trio.current_time() - began == pytest.approx(0.01)


async def test_write_whose_fsync_fails_has_an_unknown_outcome(found):
    file = found()
    disk, outcomes = MemoryStorage(file.identity(1)), []

    async def main():
        async with paxos.open_node(file, 1, storage=disk) as node:
            await node.client.submit(NAME, b"a")
            disk.fails_next_sync = True
            node.client.submit_nowait(NAME, [b"b"], lambda _, outcome: outcomes.append(outcome))
            await trio.sleep_forever()

    with pytest.raises(StorageFailed):
        await main()
    assert [type(outcome) for outcome in outcomes] == [paxos.Unknown]


async def test_storage_failure_in_two_tasks_is_raised_once():
    lifecycle = Lifecycle()

    async def fail():
        raise StorageFailed("the disk failed")

    with pytest.raises(ExceptionGroup) as caught:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lifecycle.guard, fail)
            nursery.start_soon(lifecycle.guard, fail)
    assert caught.value.exceptions == (lifecycle.failure,)


async def test_endless_callback_chain_starves_neither_tasks_nor_other_clients(found):
    file, acknowledged = found(), count()
    async with paxos.open_node(file, 1) as node, paxos.open_client(file) as other:

        def again(_, outcome):
            if type(outcome) is Done:
                next(acknowledged)
                node.client.submit_nowait(NAME, [b"x"], again)

        await node.client.submit(NAME, b"first")
        node.client.submit_nowait(NAME, [b"x"], again)
        counts = [int((await other.submit(NAME, b"y")).data) for _ in range(20)]
        assert counts[-1] - counts[0] >= len(counts)  # the chain advanced in between
        node.client.close()
    assert next(acknowledged) > 0


async def test_error_of_a_callback_stops_the_client_and_is_not_a_node_failure(found):
    nodes = []

    async def main():
        async with paxos.open_node(found(), 1) as node:
            nodes.append(node)
            await node.client.submit(NAME, b"a")
            node.client.submit_nowait(NAME, [b"b"], lambda *_: 1 / 0)
            await trio.sleep_forever()

    with pytest.raises(ZeroDivisionError):
        await main()
    assert nodes[0].failure is None


@each_flavor
def test_messages_larger_than_the_flow_control_window_arrive_intact(run, found):
    file, commands = (
        found(),
        [bytes([65 + each]) * (RECEIVE_WINDOW_BYTES // 2) for each in range(12)],
    )

    async def main(open_node):
        async with open_node(file, 1) as node:
            assert all(await node.client.submit_many(NAME, commands))
            answers = await node.client.read_many(NAME, [b"all"] * 3)
            assert [answer.data for answer in answers] == [b" ".join(commands)] * 3

    run(main)


def test_threads_that_share_the_client_each_get_their_own_result(found):
    with paxos.blocking.open_node(found(), 1) as node, ThreadPoolExecutor(16) as pool:
        results = list(pool.map(lambda each: node.client.submit(NAME, b"%d" % each), range(400)))
        order = node.client.read(NAME, b"all").data.split()
    assert len(order) == 400
    assert [int(order[int(done.data) - 1]) for done in results] == list(range(400))


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True], ids=["plaintext", "TLS"])
async def test_writes_across_failovers_are_applied_exactly_once(secure, found, acknowledged):
    async with _local_cluster(found(3, secure=secure)) as cluster:
        await cluster.start()
        node, numbers, is_done = cluster.nodes[1], count(), False

        async def write():
            while not is_done:
                command = b"%d" % next(numbers)
                await node.client.submit(NAME, command, timeout=30)
                acknowledged.add(command)

        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(write)
            for leader in (1, 2, 1, 3):
                await node.client.transfer_leader(leader)
                await acknowledged.more(50)
                assert is_direct(node) is (leader == 1)
            await cluster.kill(3)
            await acknowledged.more(50)
            await node.client.transfer_leader(1)
            await acknowledged.more(50)
            assert is_direct(node)
            is_done = True
        await cluster.caught_up()
        assert sorted(cluster.ledgers[2].commands) == sorted(acknowledged.commands)


def test_read_from_another_thread_does_not_wake_the_writing_client(found, monkeypatch):
    with paxos.blocking.open_node(found(), 1) as node:
        slot = node.client.submit(NAME, b"a").slot
        connector, wakes = node.client._client_thread().client._connector, []
        wake = connector.wake
        monkeypatch.setattr(connector, "wake", lambda: (wakes.append(1), wake()))
        assert node.client.read(NAME, b"").slot >= slot
        assert not wakes
