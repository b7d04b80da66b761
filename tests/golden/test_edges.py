"""Edge directories that earlier releases wrote: each pending write arrives once and in order."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

import paxos
from statemachines.edge_config.client import EdgeConfigClient
from tests.golden import release
from tests.golden.make_edges import SITES, Site, open_site

WAIT_S = 60.0

APPLIED_IN_BATCHES = {(each.version, "alternating"): 7 for each in release.SINCE_0_9}
"""An edge that uploads in batches stopped only after the cluster had applied the whole batch."""


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize(
    ("version", "rule"),
    [("0.3.0", "site-wins"), *((each.version, "refuse") for each in release.SINCE_0_3)],
)
@pytest.mark.parametrize("site", SITES, ids=lambda site: site.name)
def test_pending_edge_writes_of_an_old_release_are_uploaded_once_in_order(
    site: Site, version: str, rule: str, tmp_path: Path
) -> None:
    release.extract(release.GOLDEN / f"edges-{version}.tar.gz", tmp_path)
    directory = tmp_path / "edges"
    made = release.move_to_free_ports(directory / "cluster" / "cluster.toml")
    door, end = f"{site.name}/door", f"{site.name}/end"

    async def upload() -> None:
        async with open_site(directory, site) as edge:  # the cluster is still down
            assert (await edge.client.config.get(f"{site.name}/fps")).value == 25
            assert (await edge.client.config.get(door)).value == site.values[-1]
            await edge.client.config.put(end, 1)
        async with paxos.open_node(made, 1) as node:
            config = node.client.config
            history = await EdgeConfigClient(node.client).history(door, 0)
            assert len(history.events) == APPLIED_IN_BATCHES.get((version, site.name), site.applied)
            applied = []
            async with open_site(directory, site, rules={f"{site.name}/": rule}):
                with trio.fail_after(WAIT_S):
                    async for change in config.watch(f"{site.name}/", after=0):
                        assert "/conflicts/" not in change.key
                        if change.key == door:
                            applied.append(change.value)
                        if change.key == end:
                            break
            assert tuple(applied) == site.values

    trio.run(upload)
