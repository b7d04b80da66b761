"""Each kind of bounded read under a bookmark, in each client flavor."""

import asyncio
import threading
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass

import pytest
import trio

import paxos
from paxos import typed
from paxos.client.bookmark import CURRENT, Bookmark, Claim
from paxos.embedding.node_thread import BlockingNode
from paxos.testing.processes import free_base_port
from tests.client.flavors import FLAVORS, Awaited
from tests.waiting import until, wait_until
from tests.web.counter import Counter
from tests.web.lagging_cluster import NODES, LaggingCluster

flavors = pytest.mark.parametrize("flavor", FLAVORS)

SHORT = {"timeout": 0.05}
BOUNDED = {"max_age": 600}


@contextmanager
def request(claim=None):
    token = CURRENT.set(bookmark := Bookmark(claim))
    try:
        yield bookmark
    finally:
        CURRENT.reset(token)


def client_of(open_node):
    """Return what ``FLAVORS`` takes to open a node's client. ``open_node`` is async."""

    @asynccontextmanager
    async def in_loop():
        async with open_node() as node:
            yield node.client

    @contextmanager
    def in_thread():
        with BlockingNode(open_node) as node:
            yield node.client

    return lambda module: in_loop() if module is paxos else in_thread()


async def wait_for(client, condition):
    if isinstance(client, Awaited):
        return wait_until(condition)
    return await until(condition)


async def read_nowait(client, **options):
    outcomes = []
    if started := client.read_nowait("m", [b""], lambda _, each: outcomes.append(each), **options):
        await started
    return (await wait_for(client, lambda: outcomes))[0]


async def read_all_kinds(client, **options):
    """Return the count that each kind of read has seen, or None if it was refused."""

    async def count(call):
        with suppress(paxos.RequestRefused):
            try:
                result = await call()
            except paxos.CommandFailed:
                return 0
            result = result[0] if isinstance(result, list) else result
            return None if isinstance(result, paxos.Refused) else int(result.data)

    calls = [
        lambda: client.read("m", b"", **BOUNDED, **options),
        lambda: client.read("m", b"nonzero", **BOUNDED, **options),
        lambda: client.read("m", b"", level="session", **options),
        lambda: client.read_many("m", [b""], **BOUNDED, **options),
        lambda: client.read_many("m", [b""], level="session", **options),
        lambda: read_nowait(client, **BOUNDED, **options),
        lambda: read_nowait(client, level="session", **options),
        lambda: client.watch_once("m", b"", **options),
    ]
    return [await count(call) for call in calls]


@pytest.mark.slow
@flavors
@pytest.mark.parametrize("is_embedded", [False, True])
def test_replica_that_is_behind_the_bookmark_gives_no_stale_result(tmp_path, flavor, is_embedded):
    async def scenario(client):
        await client.read("m", b"", **BOUNDED)
        with cluster.paused(3):
            with request() as first:
                writer.submit("m", b"")
            assert set(await read_all_kinds(client)) == {0}
            with request(first.next_claim()):
                # A client with ``near=`` may reach another replica meanwhile.
                assert set(await read_all_kinds(client, **SHORT)) <= {None, 1}
        with request(first.next_claim()):
            assert set(await read_all_kinds(client)) == {1}

    with closing(LaggingCluster(tmp_path)) as cluster:
        cluster.start(*NODES[:2])
        writer = cluster.nodes[cluster.leader()].client
        if is_embedded:
            FLAVORS[flavor](scenario, client_of(cluster.opener(3)))
        else:
            cluster.start(3)
            cluster.nodes[3].wait_leader()
            FLAVORS[flavor](scenario, lambda module: module.open_client(cluster.file, near=3))


def local(module):
    return module.open_local({"m": Counter}, replicas=1, builtins=True)


async def check_unmet_claims(client, barriers):
    with request() as first:
        await client.submit("m", b"")
    good = first.next_claim()
    for claim in (Claim(), Claim(b"0badc0de", 1), Claim(good.tag, 10**19)):
        barriers.clear()
        with request(claim) as bookmark:
            for _ in range(2):
                assert (await client.read("m", b"", **BOUNDED)).data == b"1"
        assert len(barriers) == 1
        replacement = bookmark.next_claim()
        assert replacement.tag == good.tag and good.slot <= replacement.slot < 100
        assert client.seen_through < 100
        with request(claim):
            assert (await client.watch_once("m", b"")).data == b"1"
        assert len(barriers) == 2


@flavors
def test_unknown_foreign_or_forged_claim_costs_one_barrier_and_is_replaced(flavor, barriers):
    FLAVORS[flavor](lambda client: check_unmet_claims(client, barriers), local)


@pytest.mark.slow
@flavors
@pytest.mark.parametrize("is_host", [False, True])
def test_same_holds_in_each_worker_of_a_shared_node(paxos_node, flavor, is_host, barriers):
    def open_node():
        return paxos.open_node(machines={"m": Counter}, shared=True)

    with BlockingNode(open_node, shared=True) as other:
        if is_host:
            other.close()
        FLAVORS[flavor](lambda client: check_unmet_claims(client, barriers), client_of(open_node))


@flavors
def test_claim_that_the_replica_has_applied_costs_no_barrier(flavor, barriers, paxos_node):
    async def scenario(client):
        await client.read("m", b"", **BOUNDED)
        with request() as first:
            node.client.submit("m", b"")
        assert client.seen_through < first.next_claim().slot
        with request(first.next_claim()):
            assert (await client.read("m", b"", **BOUNDED)).data == b"1"
        assert not barriers

    node = paxos_node.start({"m": Counter})
    FLAVORS[flavor](scenario, lambda module: module.open_client())


@flavors
def test_default_and_local_reads_take_no_barrier_and_keep_an_unmet_claim(flavor, barriers):
    async def scenario(client):
        with request(Claim(b"0badc0de", 1)) as bookmark:
            await client.read("m", b"")
            await client.read("m", b"", level="local")
        assert not barriers and bookmark.clients and bookmark.next_claim().tag is None
        with request(Claim(next(iter(bookmark.clients))._identity.tag, 10**6)) as bookmark:
            await client.read("m", b"", level="local")
        assert not barriers and bookmark.next_claim().slot == 10**6

    FLAVORS[flavor](scenario, local)


@dataclass
class Tally(typed.State):
    count: int = 0


@dataclass(frozen=True)
class Count(typed.Query[Tally, int]):
    def answer(self, tally):
        return tally.count


def test_typed_and_config_reads_obey_the_bookmark(barriers):
    machines = {"tally": lambda: typed.Machine(Tally, Count)}
    with paxos.blocking.open_local(machines, replicas=1, builtins=True) as client:
        tally = typed.BlockingClient(client, "tally")
        reads = [
            lambda: tally.read(Count(), **BOUNDED),
            lambda: tally.read(Count(), level="session", timeout=5),
            lambda: client.config.get("a", **BOUNDED),
            lambda: client.config.list("a", **BOUNDED),
            lambda: client.config.effective("a", **BOUNDED),
        ]
        for count, read in enumerate(reads, 1):
            with request(Claim()):
                read()
            assert len(barriers) == count


@pytest.mark.parametrize("has_connected", [False, True])
def test_read_includes_a_write_of_the_same_request_through_another_client(
    paxos_node, barriers, has_connected
):
    node = paxos_node.start({"m": Counter})
    with paxos.blocking.open_client() as reader:
        if has_connected:
            reader.read("m", b"", **BOUNDED)
        with request() as bookmark:
            slot = node.client.submit("m", b"").slot
            reader.read("m", b"", **BOUNDED)
    assert len(barriers) == 1 and bookmark.next_claim().slot >= slot


def test_request_that_uses_two_clusters_leaves_a_claim_that_costs_each_a_barrier():
    with local(paxos.blocking) as one, local(paxos.blocking) as other, request() as bookmark:
        one.submit("m", b"")
        other.submit("m", b"")
    assert one.cluster != other.cluster and bookmark.next_claim().tag is None


@pytest.mark.slow
def test_edge_takes_a_barrier_only_for_forwarded_reads_with_a_foreign_claim(tmp_path, barriers):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    options = {"url": url, "machines": {"m": Counter}, "builtins": True}
    with (
        paxos.blocking.open_node(data=tmp_path / "node", **options) as node,
        paxos.blocking.open_edge([url], tmp_path / "edge", scope=["site"]) as edge,
    ):
        node.client.config.put("site/fps", 30)
        next(edge.client.config.watch("site", after=0))
        with request() as at_cluster:
            node.client.submit("m", b"")
        with request(at_cluster.next_claim()) as at_edge:
            assert edge.client.config.get("site/fps", level="session").value == 30
            assert not barriers
            assert edge.client.read("m", b"", **BOUNDED).data == b"1"
            assert len(barriers) == 1
        with request(at_edge.next_claim()):
            node.client.read("m", b"", **BOUNDED)
            assert len(barriers) == 2
        node.close()
        with request(Claim(at_edge.next_claim().tag, 10**6)):  # offline, it keeps serving
            assert edge.client.config.get("site/fps", level="session").value == 30


class Stuck(Counter):
    released = threading.Event()

    def apply(self, command, at):
        if command:
            self.released.wait()
        return b""


@pytest.mark.slow
@flavors
def test_command_with_an_unknown_outcome_leaves_a_claim_that_costs_a_barrier(flavor, paxos_node):
    async def submit(client):
        with pytest.raises(paxos.OutcomeUnknown):
            await client.submit("m", b"wait", **SHORT)

    async def submit_many(client):
        assert isinstance((await client.submit_many("m", [b"wait"], **SHORT))[0], paxos.Unknown)

    async def execute_or_undo(client):
        with pytest.raises(paxos.OutcomeUnknown):
            await client.execute_or_undo("m", b"wait", lambda _: [], **SHORT)

    async def submit_nowait(client):
        if started := client.submit_nowait("m", [b"wait"], lambda *_: None):
            await started

    async def cancel(client):
        with suppress(TimeoutError):
            if flavor == "asyncio":
                await asyncio.wait_for(client.submit("m", b"wait"), 0.05)
            else:
                with trio.move_on_after(0.05):
                    await client.submit("m", b"wait")

    async def scenario(client):
        async_only = [] if flavor == "blocking" else [execute_or_undo, cancel]
        for send in (submit, submit_many, submit_nowait, *async_only):
            with request() as bookmark:
                await client.submit("m", b"")
                assert bookmark.next_claim().tag is not None
                Stuck.released.clear()
                try:
                    await send(client)
                finally:
                    Stuck.released.set()
                assert bookmark.next_claim().tag is None, send
                await client.read("m", b"", **BOUNDED)
                assert bookmark.next_claim().tag is not None

    paxos_node.start({"m": Stuck})
    FLAVORS[flavor](scenario, lambda module: module.open_client())
