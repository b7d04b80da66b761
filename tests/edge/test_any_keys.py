"""Replication of non-path keys, leases and large revisions, also into an old copy."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager
from functools import partial, wraps
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from paxos.core.state_machine import CommandFailed, Stamp
from paxos.edge import digest_check, follower, resync
from paxos.edge.formats import detect_query_format
from paxos.support.exception_groups import unwrap_groups
from statemachines.config_copy.machine import (
    INCOMPLETE_COPY_ERROR,
    MODE_REPLACE,
    UPLOAD_BYTES_MAX,
    ConfigCopy,
)
from statemachines.config_copy.requests import (
    CopyPosition,
    apply_changes_commands,
    switch_state_commands,
)
from statemachines.edge_config import client
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import (
    Compare,
    DeleteRange,
    KeyCompacted,
    OutOfScope,
    Put,
    Range,
    ReadOnlyEdge,
    Txn,
)
from statemachines.edge_config.machine import EdgeConfig
from tests.edge import virtual_network

ALL = Range(b"a/", b"a0")
ODD_KEYS = (b"a/", b"a//b", b"a/\xff\xfe", b"a/\0", b"a/" + b"k" * 60_000)


class Cluster(virtual_network.Cluster):
    def __init__(self):
        super().__init__(keep=1)
        self.machine = EdgeConfig()

    def apply(self, command):
        self.slot += 1
        at = Stamp(self.slot, 0, 1, 1)
        try:
            return self.machine.apply(command, at)
        finally:
            self.changed.set()
            self.changed = trio.Event()


@asynccontextmanager
async def following_in_format_1(*edges):
    """Make copies like those that release 0.5.0 has stored."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (follower, resync, digest_check):
            patch.setattr(module, "FORMAT_WITH_LEASES", fmt.FORMAT)
        patch.setattr(follower.Follower, "_complete_copy", AsyncMock(return_value=None))
        async with following(*edges):
            yield


def client_of(place):
    return virtual_network.FakeClient(place, None, random.Random(0))


def kv_of(place):
    return KvClient(client_of(place))


def with_virtual_time(test):
    @wraps(test)
    def run(**arguments):
        trio.run(partial(test, **arguments), clock=MockClock(autojump_threshold=0))

    return run


@asynccontextmanager
async def following(*edges):
    with unwrap_groups():
        async with trio.open_nursery() as nursery:
            for edge in edges:
                nursery.start_soon(edge.run)
            await settle()
            yield
            nursery.cancel_scope.cancel()


async def settle():
    await trio.sleep(150)  # virtual time, which covers a restart and a digest check


async def events_after(place, after):
    events, kv = [], kv_of(place)
    while (changes := await kv.changes(ALL.key, ALL.end, after, wait=False)).through > after:
        events += changes.events
        after = changes.through
    return [event for event in events if b".edge" not in event.kv.key]


async def same_keys(edge, cluster):
    return (await kv_of(edge).range(ALL)).kvs == (await kv_of(cluster).range(ALL)).kvs


@pytest.mark.parametrize("is_relayed", [False, True])
@with_virtual_time
async def test_keys_leases_and_large_values_replicate_by_full_and_incremental_sync(is_relayed):
    cluster, rng = Cluster(), random.Random(1)
    relay = virtual_network.Edge(cluster, rng)
    edge = virtual_network.Edge(cluster, rng, relay) if is_relayed else relay
    kv = kv_of(cluster)
    _, lease, _ = await kv.grant(600, -7)

    async def write():
        for key in ODD_KEYS:
            await kv.put(Put(key, key[:9], lease))
        return (await kv.put(Put(b"a/large", bytes(1536 * 1024)))).revision

    downloaded = await write()
    async with following(*{relay: 0, edge: 0}):
        assert await same_keys(edge, cluster)
        start = (await kv_of(edge).status()).revision
        assert await write() > start >= downloaded
        await kv.put(Put(ODD_KEYS[0], b"no lease"))
        await settle()
        edge.crash()
        await settle()
        assert await same_keys(edge, cluster)
        assert await events_after(edge, start) == await events_after(cluster, start)
    assert edge.errors == []


@pytest.mark.slow
@with_virtual_time
async def test_large_revision_is_applied_atomically_and_keeps_its_events():
    cluster, rng = Cluster(), random.Random(2)
    relay = virtual_network.Edge(cluster, rng)
    edge = virtual_network.Edge(cluster, rng, relay)
    kv = kv_of(cluster)
    async with following(relay, edge):
        for first in range(0, 1200, 100):
            await kv.txn(Txn(success=[Put(b"a/k/%d" % n) for n in range(first, first + 100)]))
        await settle()
        start, counts = (await kv_of(edge).status()).revision, set()
        edge.look = lambda edge: counts.add(
            sum("/k/" in k for k in virtual_network.state_of(edge.machine))
        )
        await kv.delete(DeleteRange(b"a/k/", b"a/k0"))
        await settle()
        assert counts == {1200, 0}
        assert len(await events_after(edge, start)) == 1200


def test_commands_for_long_keys_fit_the_command_limit():
    items = [("\U0001f600" * 60_000 + str(n), None, "", 0, 1, 0, 0) for n in range(20)]
    commands = list(
        apply_changes_commands(CopyPosition("id", ("",), 0), 1, items, fmt.FORMAT_WITH_LEASES)
    )
    assert max(map(len, commands)) <= UPLOAD_BYTES_MAX


@with_virtual_time
async def test_old_copies_of_a_relay_and_its_edge_get_the_keys_that_they_lack():
    cluster, rng = Cluster(), random.Random(3)
    relay = virtual_network.Edge(cluster, rng)
    edge = virtual_network.Edge(cluster, rng, relay)
    kv = kv_of(cluster)
    _, lease, _ = await kv.grant(600)
    await kv.put(Put(b"a/path", b"1", lease))
    await kv.put(Put(b"a//hidden"))
    async with following_in_format_1(relay, edge):
        await settle()
    listing = client.range_query("a/p", any_key=True)
    assert client.decode_page(edge.machine.query(listing)).items
    with pytest.raises(CommandFailed, match=INCOMPLETE_COPY_ERROR):
        edge.machine.query(client.get_query("a//hidden"))
    with pytest.raises(CommandFailed, match=INCOMPLETE_COPY_ERROR):
        await kv_of(edge).range(ALL)
    async with following(relay, edge):
        await settle()
        assert await same_keys(edge, cluster)


@with_virtual_time
async def test_old_copy_that_lacks_no_key_keeps_its_history():
    cluster = Cluster()
    edge = virtual_network.Edge(cluster, random.Random(4))
    async with following_in_format_1(edge):
        cluster.apply(client.put_command("a/1", b"1"))
        await settle()
    assert await detect_query_format(client_of(edge), "config", virtual_network.SCOPE) == fmt.FORMAT
    watch = client.watch_query("a/1", edge.machine._store.oldest)
    async with following(edge):
        await settle()
        assert await same_keys(edge, cluster)
        assert client.decode_watch(edge.machine.watch(watch)).events
        with pytest.raises(KeyCompacted):  # that history could have lacked keys
            await events_after(edge, 0)


def copy_of(scope, number=fmt.FORMAT_WITH_LEASES):
    place = virtual_network.MachineHost(ConfigCopy())
    for command in switch_state_commands(CopyPosition("id", scope, 5), [], MODE_REPLACE, number):
        place.apply(command)
    return place


@pytest.mark.parametrize(
    ("scope", "key", "end", "is_served"),
    [
        (("/a/",), b"/a/", b"/a0", True),
        (("/a/",), b"/a/\xff", b"", True),
        (("/a/",), b"/a/", b"/a0\0", False),
        (("/a/",), b"/a", b"/a0", False),
        (("/a/",), b"/a/x", b"\0", False),
        (("/a/",), b"\0", b"\0", False),
        (("¿",), b"\xc2\xbf", b"\xc2\xc0", True),
        (("b", "a"), b"a1", b"b2", True),
        (("a", "c"), b"a1", b"c2", False),
        ((".schemas",), b".schemas/", b".schemas0", True),
        ((".schemas",), b".schemas-other", b"", False),
        (("",), b"\0", b"\0", True),
    ],
)
@with_virtual_time
async def test_read_is_refused_unless_the_scope_covers_its_whole_range(scope, key, end, is_served):
    kv = kv_of(copy_of(scope))
    for read in (
        partial(kv.range, Range(key, end)),
        partial(kv.txn, Txn(compare=[Compare(key, end)])),
        partial(kv.txn, Txn(failure=[Txn(success=[Range(key, end)])])),
        partial(kv.changes, key, end, 5, wait=False),
    ):
        if is_served:
            assert (await read()).revision == 5
        else:
            with pytest.raises(OutOfScope):
                await read()


@with_virtual_time
async def test_pending_writes_are_hidden_from_etcd_clients_and_from_old_clients():
    place = copy_of(("",))
    place.apply(client.put_command("/a", b"1"))
    for any_key in (True, False):
        page = client.decode_page(place.machine.query(client.range_query(any_key=any_key)))
        assert len(page.items) == any_key
    assert not (await kv_of(place).range(Range(b"/a"))).kvs
    with pytest.raises(ReadOnlyEdge, match="gateway of the cluster"):
        await kv_of(place).put(Put(b"/a"))


@with_virtual_time
async def test_replay_rejects_a_write_that_an_older_release_rejected():
    with pytest.raises(CommandFailed, match="unknown format"):
        copy_of(("",), fmt.FORMAT).apply(client.put_command("/a", b"1"))
