"""The Watch service on virtual time, with the real store and a stand-in for the connection."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import trio_test, wait_all_tasks_blocked

from paxos.core.state_machine import Stamp
from paxos.errors import ConnectionDenied, RequestForbidden, RequestRefused
from paxos.gateway import watch, watch_backlog, watch_feeds
from paxos.gateway.watch_ranges import KeyRange, RangeIndex
from paxos.gateway.wire import messages
from paxos.support.exception_groups import unwrap_groups
from statemachines.edge_config import EdgeConfig
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import DeleteRange, Put, Txn
from tests.gateway.gateways import running
from tests.gateway.virtual_time import with_virtual_time

DENIED = "etcdserver: permission denied"


class Store:
    """A ``MachineClient`` with latency, outages, an ACL and a limit on pending watches."""

    def __init__(self, rng=None, **limits):
        self.machine = EdgeConfig(EdgeConfigLimits(**limits))
        self.kv = KvClient(self)
        self.readable = None  # the paths that may be read; None allows all
        self.error = None  # what every query raises
        self.queries = self.pending = self.slot = 0
        self.pending_max = 1000
        self._rng = rng
        self._changed = trio.Event()

    def poll_watches(self):
        self._changed.set()
        self._changed = trio.Event()

    async def execute(self, machine, command):
        await self._travel()
        self.slot += 1
        at = Stamp(self.slot, 0, 1, 1)
        data = self.machine.apply(command, at)
        self.poll_watches()
        return self.slot, data

    async def query(self, machine, query, *_, **__):
        self.queries += 1
        await self._travel()
        if self.error or (self._rng and self._rng.random() < 0.05):
            raise self.error or RequestRefused("no leader")
        self._authorize(query)
        data = self.machine.query(query)
        await self._travel()
        return self.slot, data

    async def watch_once(self, machine, query):
        await self._travel()
        if self.pending >= self.pending_max:
            raise RequestRefused("too many watches")
        self.pending += 1
        try:
            while self._authorize(query) or (data := self.machine.watch(query)) is None:
                await self._changed.wait()
        finally:
            self.pending -= 1
        await self._travel()
        return self.slot, data

    def _authorize(self, query):
        for need in self.machine.query_needs(query) if self.readable is not None else ():
            if need.path is not None and not f"{need.path}/".startswith(self.readable):
                raise RequestForbidden("not allowed", self.slot)

    async def _travel(self):
        await trio.sleep(self._rng.random() / 100 if self._rng else 0)


class Stream:
    """One call of the handler. The handler blocks until the test receives each response."""

    def __init__(self, handler, nursery):
        self.requests, requests = trio.open_memory_channel(10_000)
        responses, self._responses = trio.open_memory_channel(0)
        nursery.start_soon(handler, None, requests, responses.send)

    def send(self, **fields):
        self.requests.send_nowait(messages.WatchRequest(**fields))

    async def receive(self):
        return await self._responses.receive()

    async def create(self, key, **fields):
        self.send(create_request={"key": key, **fields})
        response = await self.receive()
        assert response.created
        return response

    async def drain(self, quiet_s=1):
        responses = []
        while True:
            with trio.move_on_after(quiet_s) as quiet:
                responses.append(await self.receive())
            if quiet.cancelled_caught:
                return responses


@asynccontextmanager
async def service_of(store):
    """Yield a function that opens a stream."""

    @asynccontextmanager
    async def caller_of(call):
        yield store

    def header(revision):
        return messages.ResponseHeader(revision=revision)

    with unwrap_groups(), trio.fail_after(3600):
        async with trio.open_nursery() as nursery:
            (handler,) = watch.handlers(
                SimpleNamespace(authenticate=caller_of, lacks_credentials=lambda _: False),
                header,
                nursery,
            ).values()
            yield partial(Stream, handler, nursery)
            nursery.cancel_scope.cancel()


def events_of(responses, watch_id=0):
    mine = [each for each in responses if each.watch_id == watch_id]
    return [(event.kv.key, event.kv.mod_revision) for each in mine for event in each.events]


@trio_test
async def test_watch_keeps_delivering_after_the_client_half_closes():
    async with running() as gateway, gateway.stream("Watch") as stream:
        await stream.send(create_request={"key": b"/a", "range_end": b"/b", "prev_kv": True})
        await stream.finish()
        assert (await stream.receive()).header.revision == 1
        await gateway.call("Put", key=b"/a\xff", value=b"1")
        await gateway.call("DeleteRange", key=b"/a\xff")
        (put,), (deletion,) = (await stream.receive()).events, (await stream.receive()).events
    assert (put.type, put.kv.key, put.kv.value, put.HasField("prev_kv")) == (0, b"/a\xff", b"1", 0)
    assert (deletion.type, deletion.kv.mod_revision, deletion.prev_kv) == (1, 3, put.kv)


@with_virtual_time
async def test_watches_are_confirmed_or_refused_in_the_order_of_their_requests(monkeypatch):
    monkeypatch.setattr(watch, "WATCHES_MAX", 3)
    async with service_of(Store(random.Random(1))) as open_stream:
        stream = open_stream()
        for fields in ({"watch_id": 1}, {"watch_id": 1}, {"range_end": b"a"}, {}, {}, {}):
            stream.send(create_request={"key": b"a", **fields})
        stream.send(cancel_request={"watch_id": 7})
        stream.send(cancel_request={"watch_id": 2})
        responses = await stream.drain()
    assert [(each.watch_id, each.canceled, each.cancel_reason) for each in responses] == [
        (1, False, ""),
        (-1, True, "mvcc: duplicate watch ID provided on the WatchStream"),
        (-1, True, "mvcc: watcher range is empty"),
        (0, False, ""),
        (2, False, ""),
        (-1, True, "too many watches on one stream: the limit is 3"),
        (2, True, ""),
    ]


@with_virtual_time
async def test_watch_respects_start_revision_filters_and_cancellation():
    store = Store()
    async with service_of(store) as open_stream:
        stream = open_stream()
        await store.kv.put(Put(b"a"))
        for fields in ({"start_revision": 1}, {"start_revision": 4}, {"filters": [0]}):
            stream.send(create_request={"key": b"a", **fields})
        stream.send(create_request={"key": b"a", "filters": [1]})
        stream.send(create_request={"key": b"a"})
        stream.send(cancel_request={"watch_id": 4})
        responses = await stream.drain()
        await store.kv.delete(DeleteRange(b"a"))
        await store.kv.put(Put(b"a"))
        responses += await stream.drain()
    seen = [[revision for _, revision in events_of(responses, each)] for each in range(5)]
    assert seen == [[2, 3, 4], [4], [3], [4], []]


@with_virtual_time
async def test_compaction_cancels_only_the_watch_that_needs_the_lost_events():
    store = Store()
    async with service_of(store) as open_stream:
        stream = open_stream()
        await stream.create(b"idle")
        for _ in range(5):
            await store.kv.put(Put(b"a"))
        await store.kv.compact(4)
        assert not (await stream.create(b"a", start_revision=3)).canceled
        ended = await stream.receive()
        assert (ended.watch_id, ended.canceled, ended.compact_revision) == (1, True, 4)
        await stream.create(b"a", start_revision=ended.compact_revision)
        await store.kv.put(Put(b"idle"))
        responses = await stream.drain()
    assert events_of(responses, 2) == [(b"a", 4), (b"a", 5), (b"a", 6)]
    assert events_of(responses, 0) == [(b"idle", 7)]


@with_virtual_time
async def test_large_revision_is_one_response_unless_fragments_were_requested():
    store = Store()
    for key in (b"a1", b"a2", b"a3"):
        await store.kv.put(Put(key, bytes(700_000)))
    async with service_of(store) as open_stream:
        stream = open_stream()
        await stream.create(b"a", range_end=b"b", prev_kv=True)
        await stream.create(b"a", range_end=b"b", prev_kv=True, fragment=True)
        await store.kv.delete(DeleteRange(b"a", b"b"))
        responses = await stream.drain()
    shapes = [(each.watch_id, len(each.events), each.fragment) for each in responses]
    whole, fragments = [(0, 3, False)], [(1, 1, True), (1, 1, True), (1, 1, False)]
    assert shapes in (whole + fragments, fragments + whole)


@with_virtual_time
async def test_idle_watch_gets_progress_notifications_only_from_its_start_revision():
    store = Store()
    async with service_of(store) as open_stream:
        stream = open_stream()
        await stream.create(b"idle", progress_notify=True)
        await stream.create(b"busy", progress_notify=True)
        await stream.create(b"silent")
        await stream.create(b"future", progress_notify=True, start_revision=9)
        await store.kv.put(Put(b"busy"))
        assert events_of([await stream.receive()], 1) == [(b"busy", 2)]
        periodic = [await stream.receive(), *await stream.drain()]
        assert [(each.watch_id, each.header.revision) for each in periodic] == [(0, 2)]
        stream.send(progress_request={})
        assert [each.watch_id for each in await stream.drain()] == [0, 1, 2]
        stream.send(cancel_request={"watch_id": 3})
        await store.kv.put(Put(b"other"))
        stream.send(progress_request={})
        _, progress = await stream.drain()
    assert (progress.watch_id, progress.header.revision) == (-1, 3)


@with_virtual_time
async def test_slow_reader_has_a_bounded_backlog_and_does_not_delay_others(monkeypatch):
    monkeypatch.setattr(watch_backlog, "BACKLOG_BYTES_MAX", 10_000)
    store = Store()
    async with service_of(store) as open_stream:
        slow, stalled, fast = open_stream(), open_stream(), open_stream()
        for stream in (slow, stalled, fast):
            await stream.create(b"a")
        for revision in range(2, 102):
            await store.kv.put(Put(b"a", bytes(1000)))
            assert events_of([await fast.receive()]) == [(b"a", revision)]
        assert store.pending <= 1
        assert events_of(await slow.drain()) == [(b"a", each) for each in range(2, 102)]
        await store.kv.compact(101)
        *queued, ended = await stalled.drain()
    assert 1 <= len(events_of(queued)) <= 10
    assert ended.compact_revision == 101


@pytest.mark.slow
@pytest.mark.parametrize("readable", [None, ("a/",)], ids=["all keys", "one path"])
@with_virtual_time
async def test_watches_are_multiplexed_onto_few_long_polls(readable):
    store, count = Store(), 300
    store.readable = readable
    async with service_of(store) as open_stream:
        stream = open_stream()
        for number in range(count):
            await stream.create(b"a/%d" % number)
        await wait_all_tasks_blocked()
        assert store.pending <= watch_feeds.EXACT_RANGE_FEEDS_MAX + 2
        assert store.queries <= count + 5
        for number in range(count):
            await store.kv.put(Put(b"a/%d" % number))
        responses = await stream.drain()
        assert all(events_of(responses, n) == [(b"a/%d" % n, n + 2)] for n in range(count))
        for number in range(count):
            stream.send(cancel_request={"watch_id": number})
        await stream.drain()
        assert store.pending == 0


@with_virtual_time
async def test_watches_beyond_the_limit_of_the_connection_fall_back_to_queries():
    store = Store()
    store.pending_max = 0
    async with service_of(store) as open_stream:
        stream = open_stream()
        await stream.create(b"a")
        await store.kv.put(Put(b"a"))
        assert events_of(await stream.drain()) == [(b"a", 2)]


@with_virtual_time
async def test_revoked_grant_ends_only_the_watches_that_depended_on_it(monkeypatch):
    monkeypatch.setattr(watch_feeds, "EXACT_RANGE_FEEDS_MAX", 0)
    store = Store()
    async with service_of(store) as open_stream:
        stream = open_stream()
        await stream.create(b"a/1")
        await stream.create(b"b/1")
        await wait_all_tasks_blocked()
        assert store.pending == 1
        store.readable = ("a/",)
        await store.kv.txn(Txn(success=(Put(b"a/1"), Put(b"b/1"))))
        responses = await stream.drain()
        assert (await stream.create(b"b/1")).cancel_reason == DENIED
    assert (events_of(responses, 0), events_of(responses, 1)) == ([(b"a/1", 2)], [])
    assert [(r.watch_id, r.cancel_reason) for r in responses if r.canceled] == [(1, DENIED)]


@with_virtual_time
async def test_watch_creation_retries_during_an_outage_but_fails_on_bad_credentials():
    store = Store()
    with pytest.raises(ConnectionDenied):
        async with service_of(store) as open_stream:
            stream = open_stream()
            store.error = RequestRefused("no leader")
            stream.send(create_request={"key": b"a"})
            assert await stream.drain(60) == []
            store.error = None
            assert not (await stream.receive()).canceled
            store.error = ConnectionDenied("the token has expired")
            await stream.create(b"b")


KEYS = (b"a/1", b"a/2", b"a/\xff", b"b/1", b"c")
RANGES = [KeyRange(*each) for each in ((b"a/", b"a0"), (b"a/2", b"b/2"), (b"b", b"\0"))]
RANGES += [KeyRange(key, b"") for key in KEYS]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
@with_virtual_time
async def test_events_arrive_once_in_order_and_progress_reports_skip_none(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(watch_backlog, "BACKLOG_BYTES_MAX", rng.choice([600, 5000, 10**6]))
    monkeypatch.setattr(watch_feeds, "EXACT_RANGE_FEEDS_MAX", rng.choice([0, 2, 32]))
    monkeypatch.setattr(watch, "PROGRESS_INTERVAL_S", 0.3)
    store = Store(rng, answer_bytes_max=rng.choice([100, 10**6]))
    history, asked, responses = [], [], []

    async def write():
        for _ in range(120):
            keys = rng.sample(KEYS, rng.randint(1, 3))
            result = await store.kv.txn(Txn(success=tuple(map(Put, keys))))
            history.extend((key, result.revision) for key in keys)

    async def ask(stream):
        for _ in range(10):
            keys, start = rng.choice(RANGES), rng.choice([0, rng.randint(1, 100)])
            asked.append((keys, start))
            fields = {"key": keys.key, "range_end": keys.end, "start_revision": start}
            stream.send(create_request={**fields, "progress_notify": True})
            stream.send(progress_request={})
            await trio.sleep(rng.random() / 10)

    async def read(stream):
        finished = set()
        while not finished.issuperset(range(10)):
            responses.append(response := await stream.receive())
            if response.header.revision == 121 and not response.created:
                finished.add(response.watch_id)
            await trio.sleep(rng.choice([0, 0, 0, 0.01]))

    async with service_of(store) as open_stream, trio.open_nursery() as nursery:
        stream = open_stream()
        nursery.start_soon(read, stream)
        nursery.start_soon(write)
        nursery.start_soon(ask, stream)

    positions = {}
    for response in responses:
        revision = response.header.revision
        if response.created:
            start = asked[response.watch_id][1]
            positions[response.watch_id] = start - 1 if start else revision
            continue
        for watch_id in positions if response.watch_id == -1 else [response.watch_id]:
            after, keys = positions[watch_id], asked[watch_id][0]
            due = [
                (key, at) for key, at in history if after < at <= revision and keys.contains(key)
            ]
            assert revision >= after
            assert events_of([response], watch_id) == due
            positions[watch_id] = revision
    assert set(positions.values()) == {121}


_BYTES = st.lists(st.sampled_from(b"\0/0a\xff"), min_size=1, max_size=4).map(bytes)
_RANGE = st.builds(KeyRange, _BYTES, st.just(b"") | _BYTES) | st.builds(
    KeyRange.from_prefix, _BYTES
)


@pytest.mark.slow
@given(st.lists(_RANGE, unique=True, max_size=8), _BYTES)
def test_range_index_and_parent_ranges_match_a_linear_scan(ranges, key):
    index = RangeIndex()
    for keys in ranges:
        index.add(keys, "watch")
    for keys in ranges[::3]:
        index.remove(keys, "watch")
    matching = [keys for keys in ranges if keys.contains(key)]
    assert sorted(index.ranges_containing(key)) == sorted(set(matching) - set(ranges[::3]))
    assert all(
        parent.contains(key) for keys in matching for parent in keys.enclosing_prefix_ranges()
    )


@with_virtual_time
async def test_watch_on_a_shared_feed_receives_large_values(monkeypatch):
    monkeypatch.setattr(watch_feeds, "EXACT_RANGE_FEEDS_MAX", 0)
    store, values = Store(), [b"small", bytes(20_000), b"again", b"last"]
    async with service_of(store) as open_stream:
        stream = open_stream()
        await stream.create(b"a", prev_kv=True)
        for value in values:
            await wait_all_tasks_blocked()
            await store.kv.put(Put(b"a", value))
        events = [event for each in await stream.drain() for event in each.events]
    assert [each.kv.value for each in events] == values
    assert [each.prev_kv.value for each in events[1:]] == values[:-1]
