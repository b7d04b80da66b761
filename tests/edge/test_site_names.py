"""The name of an edge's site, which decides where the edge keeps its own keys."""

from __future__ import annotations

import json
from itertools import permutations

import pytest
from trio.testing import trio_test

from paxos.core.errors import ConfigurationInvalid
from paxos.edge.scope import choose_site
from paxos.edge.site import open_edge
from tests.edge.loopback import ANY_PORT, Cluster, edge_client, wait_for_value

SHARED = ("defaults/", "eu/defaults/", ".schemas")


@pytest.mark.parametrize("own", ["eu/site-7/", "eu/site-7"])
def test_site_name_is_derived_from_the_only_unshared_prefix_in_any_order(own):
    for scope in permutations((*SHARED, own)):
        assert choose_site(scope, None, None) == ("eu/site-7", "")


@pytest.mark.parametrize(
    ("scope", "given", "stored", "site", "warns"),
    [
        (("site-7/", "global/"), None, None, "site-7", True),
        (("global/", "site-7/"), "site-7/", None, "site-7", False),
        (("global/", "site-7/"), None, "site-7", "site-7", False),
        (("eu/",), "eu/site-7", None, "eu/site-7", False),
        (("",), None, None, "", False),
        (("defaults/",), None, None, "defaults", True),
        (("defaults/", "site-7/"), None, "defaults", "defaults", True),
        (("defaults/", "site-7/"), "site-7", "defaults", "site-7", False),
        (("site-8/",), None, "site-7", "site-8", False),
    ],
)
def test_site_name_prefers_explicit_then_stored_then_derived_value(
    scope, given, stored, site, warns
):
    found, warning = choose_site(scope, given, stored)
    assert (found, "--site" in warning) == (site, warns)


@pytest.mark.parametrize(
    ("scope", "site", "why"),
    [
        (["defaults/", "site-7/", "global/"], None, "ambiguous.*site-7 or global.*--site"),
        (["site-7/cams/"], "site-7", "outside the scope"),
        (["site-7/"], "site-70", "outside the scope"),
        ([""], "a//b", "invalid site"),
    ],
)
@trio_test
async def test_ambiguous_or_invalid_site_name_is_rejected(scope, site, why, tmp_path):
    with pytest.raises(ConfigurationInvalid, match=why):
        async with open_edge([ANY_PORT], tmp_path / "edge", scope=scope, site=site):
            pass
    assert not (tmp_path / "edge").exists()


@pytest.mark.slow
@trio_test
async def test_upgraded_edge_keeps_its_site_name_until_overridden(tmp_path):
    data, scope = tmp_path / "edge", ["defaults/", "site-7/"]
    async with Cluster(tmp_path / "cluster").up() as client:

        async def write(value, **options):
            async with edge_client(client.urls[0], data, scope, **options) as edge:
                await edge.config.put("site-7/cam/fps", value)
                await wait_for_value(client, "site-7/cam/fps", value)
                await wait_for_value(edge, "site-7/cam/fps", value)
            marks = [each for each in await client.config.list() if each.key.endswith("/mark")]
            return max(marks, key=lambda each: each.mod_revision).key.partition("/")[0]

        assert await write(1, site="defaults") == "defaults"
        (data / "site.json").unlink()
        (data / "scope.json").write_text(json.dumps(scope))
        assert await write(2) == "defaults"
        assert list(await client.config.effective("site-7/cam")) == ["fps"]
        assert await write(3, site="site-7") == "site-7"
        assert await write(4) == "site-7"
