"""Reads that take many requests, while the store keeps changing and compacting its history."""

from __future__ import annotations

import random
from itertools import count

import pytest
import trio
from trio.testing import MockClock

from paxos.client.freshness import Answer
from paxos.client.sync.wrappers import run_sync
from statemachines.config_copy import views
from statemachines.config_copy.machine import ConfigCopy
from statemachines.edge_config import client
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.json_client import ConfigStore
from statemachines.edge_config.listing import read_listing
from statemachines.edge_config.machine import EdgeConfig
from tests.edge import upload_fakes, virtual_network
from tests.statemachines.config_copy.replication import follow


class InterleavingClient:
    """A client of a state machine that calls ``meanwhile`` before each query."""

    def __init__(self, holder, meanwhile):
        self._holder, self._meanwhile = holder, meanwhile

    async def query(self, _machine, query, *_):
        self._meanwhile()
        return Answer(1, self._holder.machine.query(query))


async def by_list(edge):
    return {each.key: each.value for each in await ConfigStore(edge).list("a/b/")}


async def by_items(edge):
    return {each.key: each.value async for each in client.EdgeConfigClient(edge).items("a/b/")}


async def by_effective(edge):
    return {each.key: each.value for each in (await ConfigStore(edge).effective("a/b")).values()}


async def by_pages(edge):
    found, start, revision = {}, "", None
    while start is not None:
        page = await client.EdgeConfigClient(edge).page(
            "a/b/", start=start, revision=revision, limit=2
        )
        assert len(page.items) <= 2
        found |= {each.key: each.value for each in page.items}
        start, revision = page.next_key, page.revision
    return found


def paged_edge(rng, keep=10_000):
    cluster = upload_fakes.Cluster(rng)
    edge = upload_fakes.Edge(cluster)
    edge.machine = ConfigCopy(EdgeConfigLimits(answer_items_max=3, keep_revisions=keep))
    edge.follow()
    edge.machine._scope += ("defaults/",)
    scoped = edge.machine._scope

    def catch_up():
        edge.machine._scope = scoped[:2]
        follow(cluster.machine, edge.machine)
        edge.machine._scope = scoped

    return cluster, edge, catch_up


@pytest.mark.parametrize(
    ("read", "keep", "entries_max"),
    [
        *((read, 10_000, 10_000) for read in (by_list, by_items, by_effective, by_pages)),
        (by_list, 12, 10_000),
        (by_effective, 10_000, 0),
    ],
)
def test_every_read_at_an_edge_shows_the_writes_acknowledged_before_it(
    read, keep, entries_max, monkeypatch
):
    monkeypatch.setattr(views, "OVERLAY_ENTRIES_MAX", entries_max)
    for seed in range(10):
        rng = random.Random(seed)
        cluster, edge, catch_up = paged_edge(rng, keep)
        expected = {}

        def meanwhile(rng=rng, cluster=cluster, edge=edge, catch_up=catch_up):
            for _ in range(rng.randrange(3)):
                rng.choice([edge.send, edge.send, catch_up])()
            if rng.random() < 0.3:
                cluster.apply(client.put_command("other", b""))

        for _ in range(20):
            for _ in range(rng.randrange(4)):
                key, value = f"a/b/{rng.randrange(12)}", rng.choice([b"open", b"shut", None])
                expected[key] = value
                edge.apply(client.put_command(key, value) if value else client.delete_command(key))
            found = run_sync(read(InterleavingClient(edge, meanwhile)))
            assert found == {key: value for key, value in expected.items() if value}, seed


@pytest.mark.parametrize("read", [by_list, by_effective])
@pytest.mark.parametrize("is_restarted", [True, False], ids=["restarted", "forgotten"])
def test_listing_that_the_edge_no_longer_knows_starts_again(read, is_restarted, monkeypatch):
    monkeypatch.setattr(views, "LISTED_REVISIONS_MAX", 1)
    cluster, edge, catch_up = paged_edge(random.Random(0))
    for number in range(4):
        cluster.apply(client.put_command(f"a/b/{number}", b"before"))
    catch_up()
    edge.apply(client.put_command("a/b/9", b"mine"))
    queries = count()

    def upload_after_the_first_page():
        if next(queries) == 1:
            if is_restarted:
                edge.machine.restore(list(edge.machine.snapshot()))
            edge.send()
            catch_up()
            if not is_restarted:
                edge.machine.query(client.range_query("a/b/"))

    assert run_sync(read(InterleavingClient(edge, upload_after_the_first_page)))["a/b/9"] == b"mine"


@pytest.mark.parametrize("start", ["", "a/b/1"])
def test_historical_listing_of_several_pages_works_at_an_edge_with_its_own_writes(start):
    cluster, edge, catch_up = paged_edge(random.Random(0))
    keys = [f"a/b/{number}" for number in range(8)]
    for key in keys:
        cluster.apply(client.put_command(key, b"before"))
    catch_up()
    edge.apply(client.put_command("a/b/7", b"after"))
    edge.send()
    catch_up()
    store = client.EdgeConfigClient(InterleavingClient(edge, lambda: None))
    listing = run_sync(read_listing(store, ["a/b/"], start=start, revision=8))
    expected = [(key, b"before") for key in keys if key >= start]
    assert [(each.key, each.value) for each in listing.items] == expected


def test_listing_at_the_current_revision_shows_pending_writes_on_all_its_pages():
    cluster, edge, catch_up = paged_edge(random.Random(0))
    for number in range(1, 5):
        cluster.apply(client.put_command(f"a/b/{number}", b"before"))
    catch_up()
    for key in ("a/b/0", "a/b/9"):
        edge.apply(client.put_command(key, b"mine"))
    queries = count()

    def upload_after_the_first_page():
        if next(queries) == 1:
            edge.send()
            edge.send()
            catch_up()

    store = client.EdgeConfigClient(InterleavingClient(edge, upload_after_the_first_page))
    listing = run_sync(read_listing(store, ["a/b/"], revision=4))
    assert [each.key for each in listing.items if each.value == b"mine"] == ["a/b/0", "a/b/9"]


def test_historical_listing_at_an_edge_excludes_pending_writes():
    cluster, edge, catch_up = paged_edge(random.Random(0))
    cluster.apply(client.put_command("a/b/1", b"before"))
    catch_up()
    edge.apply(client.put_command("a/b/1", b"after"))
    store = client.EdgeConfigClient(InterleavingClient(edge, lambda: None))
    assert run_sync(store.page("a/b/")).items[0].value == b"after"
    edge.send()
    catch_up()
    assert run_sync(read_listing(store, ["a/b/"], revision=1)).items[0].value == b"before"


@pytest.mark.parametrize("keys_only", [False, True])
@pytest.mark.parametrize(
    "asked", [{}, {"start": "a/2", "stop": "g/3"}, {"limit": 17}], ids=["all", "range", "limit"]
)
def test_listing_stays_consistent_if_history_is_compacted_during_it(asked, keys_only):
    for seed in range(10):
        rng = random.Random(seed)
        cluster, whole = upload_fakes.Cluster(rng), upload_fakes.Cluster(rng)
        cluster.machine = EdgeConfig(EdgeConfigLimits(keep_revisions=8, answer_items_max=3))

        def write(times=3, rng=rng, places=(cluster, whole)):
            for _ in range(rng.randint(1, times)):
                key = f"{rng.choice('aagbbb')}/{rng.randrange(40)}"
                put = client.put_command(key, b"x" * rng.randrange(2))
                command = client.delete_command(key) if rng.random() < 0.2 else put
                for place in places:
                    place.apply(command)

        for _ in range(150):
            write()
        prefixes = ["a/"] if "limit" in asked else ["a/", "g/"]
        busy, quiet = (
            client.EdgeConfigClient(InterleavingClient(cluster, write)),
            client.EdgeConfigClient(whole),
        )
        found = run_sync(read_listing(busy, prefixes, keys_only=keys_only, **asked))
        page = quiet.summary_page if keys_only else quiet.page
        pages = [run_sync(page(each, revision=found.revision, **asked)) for each in prefixes]
        assert found.items == tuple(item for each in pages for item in each.items), seed


def test_listing_at_a_given_revision_fails_once_that_revision_is_compacted():
    cluster = upload_fakes.Cluster(random.Random(0))
    cluster.machine = EdgeConfig(EdgeConfigLimits(keep_revisions=1))
    for _ in range(3):
        cluster.apply(client.put_command("a/1", b""))
    with pytest.raises(client.RevisionCompacted):
        run_sync(read_listing(client.EdgeConfigClient(cluster), ["a/"], revision=1))


@pytest.mark.parametrize("share_in_scope", [0.0, 0.1])
@pytest.mark.parametrize("is_relayed", [False, True], ids=["direct", "relayed"])
def test_initial_sync_completes_if_history_is_compacted_during_the_download(
    share_in_scope, is_relayed
):
    """At the edge's rate limit, the download takes 10 s. The history covers 2 s."""

    async def main():
        rng = random.Random(1)
        cluster = virtual_network.Cluster(keep=40)
        for number in range(20):
            cluster.apply(client.put_command(f"a/{number}", b"x" * 50_000))
        edges = [virtual_network.Edge(cluster, rng)]
        if is_relayed:
            edges.append(virtual_network.Edge(cluster, rng, relay=edges[0]))

        def check(edge):
            revision = edge.machine._store.revision
            assert virtual_network.state_of(edge.machine) == cluster.states[revision]

        async with trio.open_nursery() as nursery:
            for edge in edges:
                edge.look = check
                nursery.start_soon(edge.run)
            with trio.fail_after(300):
                for number in count():
                    if all(
                        edge.ages.age(int(trio.current_time() * 1e6), 0) < 1e8 for edge in edges
                    ):
                        break
                    if rng.random() >= share_in_scope:
                        cluster.apply(client.put_command("b/1", b""))
                    elif number % 2:
                        cluster.apply(client.put_command(f"g/{number % 7}", b"same"))
                    else:
                        cluster.apply(client.delete_command(f"g/{number % 7}"))
                    await trio.sleep(0.05)
            nursery.cancel_scope.cancel()
        assert not [error for edge in edges for error in edge.errors]

    trio.run(main, clock=MockClock(autojump_threshold=0))
