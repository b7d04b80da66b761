"""A rolling upgrade from 0.2.0 under load, followed by raising the feature level."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from paxos.client.admin.requests import AdminRefused
from tests.upgrade.rolling import (
    NODES,
    bootstrap_with_old_release,
    compacted,
    raise_feature,
    running,
)


@pytest.mark.slow
@pytest.mark.parametrize(("feature", "storage"), [(1, "segments"), (2, "sqlite")])
def test_rolling_upgrade_serves_throughout_and_then_raises_the_feature_level(
    tmp_path: Path, release_before: Path, feature: int, storage: str
) -> None:
    rolling = bootstrap_with_old_release(tmp_path, release_before, storage, feature=feature)

    async def roll() -> None:
        async with running(rolling, NODES):
            await rolling.leader()
            await rolling.upgrade(3)
            await rolling.step()
            # The upgraded node leads two nodes of the older release.
            await rolling.make_leader_new()
            await rolling.step()
            with pytest.raises(AdminRefused, match="feature level"):
                await raise_feature(rolling)
            # A rollback works: nothing was written that the older release cannot read.
            await rolling.go_back(3)
            await rolling.step()
            for node in (3, 1, 2):
                await rolling.upgrade(node)
                await rolling.step()
            seen = await rolling.statuses()
            assert {each["configuration"]["feature"] for each in seen.values()} == {feature}
            await rolling.leader()
            await raise_feature(rolling)
            await rolling.wait_raised()
            await rolling.step()
            await rolling.wait_statuses(compacted, "all nodes have a snapshot and compacted")
            await rolling.end_load()

    trio.run(roll)
