"""``client.config`` with the keys, values and revisions that etcd clients can make."""

from __future__ import annotations

from typing import Any

import pytest

from statemachines.edge_config.client import (
    EdgeConfigClient,
    RequestInvalid,
    RevisionCompacted,
    VerbatimKey,
)
from statemachines.edge_config.import_export import export_document, flatten
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.keys import key_to_text, text_to_key
from statemachines.edge_config.kv.types import DeleteRange, Put, Range, Txn
from tests.client.etcd_keys import KEYS, LARGE, run
from tests.client.flavors import FLAVORS


@pytest.mark.parametrize("way", FLAVORS)
def test_arbitrary_etcd_key_can_be_listed_read_watched_overwritten_and_deleted(way: str) -> None:
    async def scenario(client: Any) -> None:
        kv, config = KvClient(client), client.config
        written = [(await kv.put(Put(key, b"v"))).revision for key in KEYS]
        listing = await config.list()
        assert [(text_to_key(each.key), each.mod_revision) for each in listing] == list(
            zip(KEYS, written, strict=True)
        )
        changes = aiter(config.watch(after=0))
        for entry in listing:
            change = await anext(changes)
            assert (change.key, change.revision) == (entry.key, entry.mod_revision)
            assert await config.get(entry.key) == entry
        for entry in listing:
            assert await config.compare_and_set(entry.key, entry.mod_revision, "w")
            put = await config.put(VerbatimKey(entry.key), "x")
            (seen,) = (await kv.range(Range(text_to_key(entry.key)))).kvs
            assert (seen.value, seen.mod_revision) == (b"x", put.revision)
            assert await config.delete(entry.key)
        assert not await config.list()

    FLAVORS[way](scenario)


def test_key_with_surrogate_escapes_maps_to_the_binary_key() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        await kv.put(Put(b"caf\xe9", b"\xff"))
        assert (await client.config.get("caf\udce9")).value == b"\xff"
        assert await client.config.transaction({"caf\udce9": 2}, delete=["caf\udce9"])

    run(scenario)


@pytest.mark.parametrize("part", ["config", "checked_config"])
def test_new_key_may_start_with_a_slash_but_a_likely_typo_is_rejected(part: str) -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        config = getattr(client, part)
        await config.put("/a/b", "v")
        for typo, advice in [("/a/", "'/a'"), ("a//b", "'a/b'"), ("//a", "'/a'"), ("a\n", "'a'")]:
            with pytest.raises(RequestInvalid, match=f"write {advice}"):
                await config.put(typo, "v")
            with pytest.raises(RequestInvalid, match=f"write {advice}"):
                await config.transaction({}, put={"fine": 1, typo: 2})
        with pytest.raises(RequestInvalid, match="if the key is intended: bytes://a/,"):
            await config.compare_and_set("a/", 0, "v")
        made = await config.put(VerbatimKey("a/"), "v")
        assert await config.compare_and_set("a/", made.revision, "w")
        found = await kv.range(Range(b"\0", b"\0"))
        assert [(each.key, each.value) for each in found.kvs] == [(b"/a/b", b"v"), (b"a/", b"w")]

    run(scenario)


def test_history_lease_and_exact_watch_support_arbitrary_etcd_keys() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        store = EdgeConfigClient(client)
        lease = (await store.grant(60)).lease
        for key in KEYS:
            await kv.put(Put(key, b"v", lease))
        assert (await store.lease(lease)).keys == tuple(map(key_to_text, KEYS))
        await store.end(lease)
        for key in map(key_to_text, KEYS):
            events = (await store.history(key)).events
            assert [event.type for event in events] == ["put", "delete"]
            assert (await store.watch_once(key, 0, exact=True)).events == events

    run(scenario)


def test_export_and_import_round_trip_arbitrary_keys_and_large_values() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        store, everything = EdgeConfigClient(client), Range(b"\0", b"\0")
        for key in KEYS:
            await kv.put(Put(key, key))
        await kv.put(Put(b"large", LARGE))
        assert (await client.config.get("large")).value == LARGE.decode()
        before = [(each.key, each.value) for each in (await kv.range(everything)).kvs]
        document = export_document([item async for item in store.items()])
        await kv.delete(DeleteRange(b"\0", b"\0"))
        await store.import_entries(flatten(document))
        assert [(each.key, each.value) for each in (await kv.range(everything)).kvs] == before

    run(scenario)


def test_effective_settings_include_keys_of_etcd_clients() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        for key in (b"/eu/defaults/fps", b"/eu/cam/", b"/eu/cam/\xff", b"/eu/defaults/\xff"):
            await kv.put(Put(key, b"25"))
        found = await client.config.effective("/eu/cam")
        assert {text_to_key(name): text_to_key(each.key) for name, each in found.items()} == {
            b"fps": b"/eu/defaults/fps",
            b"\xff": b"/eu/cam/\xff",
        }

    run(scenario)


def test_watch_delivers_a_revision_of_twelve_megabytes_as_one_batch() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        keys = [b"large/%d" % number for number in range(8)]
        for key in keys:
            before = (await kv.put(Put(key, LARGE))).revision
        await kv.txn(Txn((), [Put(key, ignore_value=True) for key in keys], ()))
        await kv.put(Put(b"large/next", b""))
        store = EdgeConfigClient(client)
        for batch in (
            await store.watch_once("large/", before),
            await store.changes_since(["large/"], before),
        ):
            first = [event for event in batch.events if event.revision == before + 1]
            assert [(each.key.encode(), each.value) for each in first] == [(k, LARGE) for k in keys]
            assert batch.revision == batch.events[-1].revision

    run(scenario)


@pytest.mark.parametrize("count", [2500, pytest.param(100_000, marks=pytest.mark.slow)])
def test_watch_delivers_every_deletion_of_a_large_revision(count: int) -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        keys = [f"/many/{number:0100}" for number in range(count)]
        for start in range(0, count, 125):
            puts = [Put(key.encode()) for key in keys[start : start + 125]]
            await kv.txn(Txn((), puts, ()))
        changes = client.config.watch("/many/")
        deleted = await kv.delete(DeleteRange(b"/many/", b"/many0"))
        await client.config.put("/many/next", 1)  # this must not compact the large revision
        for key in keys:
            change = await anext(changes)
            assert (change.key, change.deleted, change.revision) == (key, True, deleted.revision)
        assert (await anext(changes)).key == "/many/next"

    run(scenario)


def test_watch_fails_if_a_large_revision_is_compacted_between_its_parts() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        for start in range(0, 140, 20):  # the keys total more than one frame
            await kv.txn(Txn((), [Put(b"/%060000d" % (start + n)) for n in range(20)], ()))
        deleted = await kv.delete(DeleteRange(b"/", b"0"))

        class Compacting:
            async def watch_once(self, machine: str, query: bytes) -> Any:
                first_part = await client.watch_once(machine, query)
                await EdgeConfigClient(client).compact(deleted.revision)
                return first_part

        with pytest.raises(RevisionCompacted):
            await EdgeConfigClient(Compacting()).watch_once("/", deleted.revision - 1)

    run(scenario)
