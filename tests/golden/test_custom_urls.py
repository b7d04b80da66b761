"""Directories that stored a custom transport's URLs; see ``make_custom_urls.py``."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from tests.golden import release
from tests.golden.make_custom_urls import URLS, open_nodes, take_inventory
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.slow, pytest.mark.gate]


def unpack(recorded: release.Release, directory: Path) -> Path:
    release.extract(release.GOLDEN / f"custom-urls-{recorded.version}.tar.gz", directory)
    return directory / "custom-urls"


def test_release_1_0_0_stored_every_url_rewritten(tmp_path: Path) -> None:
    stored = json.loads((unpack(release.V1_0, tmp_path) / "contents.json").read_text())["urls"]
    assert stored == ["bus://rack-1/a", "bus://rack-2/b", "bus://rack-3/c"]
    assert set(stored).isdisjoint(URLS.values())


@pytest.mark.parametrize("names", ["abc", "ab", "ac", "bc"])
@pytest.mark.parametrize("recorded", release.SINCE_1_0, ids=lambda each: each.version)
def test_majority_starts_with_the_same_settings_and_keeps_its_members_and_keys(
    recorded: release.Release, names: str, tmp_path: Path
) -> None:
    root = unpack(recorded, tmp_path)
    expected = json.loads((root / "contents.json").read_text())["state"]
    assert len(expected["keys"]) == 6

    async def start_and_write(key: str) -> None:
        with trio.fail_after(HANG_GUARD_S):
            async with open_nodes(root, names) as nodes:
                for name, node in nodes.items():
                    assert await take_inventory(node.client) == expected
                    await node.client.config.put(f"{key}/{name}", 3)
                    expected["keys"][f"{key}/{name}"] = 3

    trio.run(start_and_write, "upgraded")
    trio.run(start_and_write, "restarted")
