"""Listings of only the sites' internal keys, or of a selection, and their use by fleet status."""

import random

import pytest
from trio.testing import trio_test

from paxos.fleet.backlog import Backlog
from paxos.fleet.key_layout import report_key
from paxos.fleet.reports import EdgeReport
from paxos.fleet.sites import SiteStatusReader
from paxos.fleet.sync_status import SyncStatus
from statemachines.common.fields import unpack_fields
from statemachines.edge_config import client
from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.key_selection import KeySelection
from statemachines.edge_config.listing import read_internal_keys, read_listing
from statemachines.edge_config.machine import EdgeConfig
from tests.fleet.fake_store import FakeConnection, FakeStore


class CountingConnection(FakeConnection):
    """Counts the items of all pages, and calls ``meanwhile`` before each query."""

    def __init__(self, keys, **limits):
        super().__init__(FakeStore())
        self.store.machine = EdgeConfig(EdgeConfigLimits(**limits))
        self.client = client.EdgeConfigClient(self)
        self.listed, self.meanwhile = 0, lambda: None
        for key in keys:
            self.put(key)

    def put(self, key, value=b"1"):
        self.store.apply(client.put_command(key, value))

    async def query(self, machine, query, *arguments):
        self.meanwhile()
        slot, data = await super().query(machine, query, *arguments)
        if unpack_fields(query, 1, 2)[1] in (fmt.RANGE, fmt.INTERNAL_RANGE):
            self.listed += len(client.decode_summary_page(data).items)
        return slot, data


SETTINGS = [f"site-{site}/key-{n}" for site in range(10) for n in range(30)]
INTERNAL = [".edge/a", "site-3/.edge/b", "site-7/x/.edge/c"]


@trio_test
async def test_internal_keys_are_listed_without_the_others_also_after_a_restore():
    link = CountingConnection([*SETTINGS, *INTERNAL, "gone/.edge/d"], keep_revisions=1)
    link.store.apply(client.delete_command("gone/.edge/d"))
    link.put("site-0/compacts-the-deletion")
    for _ in range(2):
        assert [each.key for each in (await read_internal_keys(link.client, "")).items] == INTERNAL
        link.store.machine.restore(list(link.store.machine.snapshot()))
    assert link.listed == 2 * len(INTERNAL)
    (item,) = (await read_internal_keys(link.client, "site-3/")).items
    assert item.key == "site-3/.edge/b"


@trio_test
async def test_server_without_that_query_gives_the_same_internal_keys():
    link = CountingConnection([*SETTINGS, *INTERNAL], answer_items_max=50)
    del link.store.machine._query_handlers[fmt.INTERNAL_RANGE]
    assert [each.key for each in (await read_internal_keys(link.client, "")).items] == INTERNAL


def test_internal_keys_need_the_permission_of_a_listing():
    internal = client.internal_range_query("a/b/", "", None, fmt.DEFAULT_LIMITS)
    needs = EdgeConfig().query_needs
    assert list(needs(internal)) == list(needs(client.range_query("a/b/"))) != []


@trio_test
async def test_selection_of_two_keys_reads_few_others():
    link, keys = CountingConnection(SETTINGS), ["site-0/key-1", "site-5/absent", "site-9/key-9"]
    listing = await read_listing(
        link.client, [""], selection=KeySelection(keys, are_prefixes=False)
    )
    assert [each.key for each in listing.items] == keys[::2]
    assert link.listed <= 3 + 2 + 1


@pytest.mark.parametrize("has_reader_history", [False, True])
@pytest.mark.parametrize("kind", ["internal", "keys", "prefixes"])
@pytest.mark.parametrize("seed", range(4))
@trio_test
async def test_partial_listing_of_a_busy_store_shows_one_revision(seed, kind, has_reader_history):
    rng = random.Random(seed)
    keys = [f"{a}/{b}{c}" for a in "abc" for b in ("", ".edge/") for c in ("x", "x/y", "y", "z")]
    link, states = CountingConnection(keys, answer_items_max=2, keep_revisions=5), {}
    store, patterns = link.store.machine._store, [*rng.sample(keys, 8), "b/"]
    if not has_reader_history:
        store.readers.pin = lambda *_: None

    def change():
        for key in rng.sample(keys, 2):
            link.store.apply(rng.choice([client.put_command(key, b""), client.delete_command(key)]))
        states[store.revision] = {k: v[4] for k in keys if (v := store.live_version(k))}

    link.meanwhile = change
    if kind == "internal":
        listing = await read_internal_keys(link.client, "")
        selected = [key for key in keys if ".edge/" in key]
    else:
        selection = KeySelection(patterns, are_prefixes=kind == "prefixes")
        listing = await read_listing(link.client, [""], selection=selection)
        selected = patterns if kind == "keys" else [k for k in keys if k.startswith((*patterns,))]
    expected = sorted(each for each in states[listing.revision].items() if each[0] in selected)
    assert [(each.key, each.mod_revision) for each in listing.items] == expected


@trio_test
async def test_site_status_lists_only_the_scopes_of_its_edges_and_a_hold_lists_none():
    link = CountingConnection(SETTINGS, answer_items_max=20)
    reader = SiteStatusReader(link)
    assert (await reader.read(), await reader.read_holds(), link.listed) == ((), {}, 0)
    scope, backlog = ("site-4/", "no key has ?"), Backlog(held="no permission")
    report = EdgeReport(SyncStatus(150, 30), 300, scope, 0.0, 0.5, backlog=backlog)
    link.put(report_key("site-4", "edge", is_edge=True), report.encode().replace(b"?", rb"\ud800"))
    assert (await reader.read_holds(), link.listed) == ({"site-4": "no permission"}, 1)
    (site,) = await reader.read()
    assert (site.state, site.wanted) == ("held", 150)
    assert link.listed <= 2 + 40
