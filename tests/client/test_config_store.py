"""The configuration store from Python: the same in trio, in asyncio and in plain threads."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from statemachines.edge_config.client import EdgeConfigClient, RequestInvalid
from tests.client.flavors import FLAVORS

pytestmark = pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)

VALUES = [25, 0.5, True, None, "people-v4", "", [1, {"a": None}], {"fps": 25}, b"\xff\x00"]


def test_values_round_trip_with_their_type_and_revision(run: Any) -> None:
    async def scenario(client: Any) -> None:
        for number, value in enumerate(VALUES, 1):
            assert (await client.config.put("site-7/it", value)).revision == number
            entry = await client.config.get("site-7/it")
            assert (entry.value, type(entry.value)) == (value, type(value))
            assert entry.mod_revision == entry.changed == entry.revision == number
        assert (await client.config.delete("site-7/it")).deleted
        gone = await client.config.get("site-7/it")
        assert (gone.value, gone.changed, gone.revision) == (None, 0, len(VALUES) + 1)
        assert gone.mod_revision == 0

    run(scenario)


def test_invalid_keys_and_values_are_rejected_client_side(run: Any) -> None:
    async def scenario(client: Any) -> None:
        for value in (float("nan"), object(), "\ud800", {"a": {1, 2}}):
            with pytest.raises(RequestInvalid):
                await client.config.put("site-7/it", value)
        with pytest.raises(RequestInvalid):
            await client.config.put("//", 25)
        assert (await client.config.list()).revision == 0

    run(scenario)


def test_watch_from_a_listing_delivers_every_later_change_once(run: Any) -> None:
    async def scenario(client: Any) -> None:
        config = client.config
        await config.put("site-7/fps", 25)
        await config.put("site-8/fps", 25)
        listing = await config.list("site-7/")
        assert [(entry.key, entry.value) for entry in listing] == [("site-7/fps", 25)]
        await config.put("site-8/fps", 30)
        await config.put("site-7/fps", 30)
        await config.transaction({}, put={"site-7/model": "v5"}, delete=["site-7/fps"])
        seen = []
        async for change in config.watch("site-7/", after=listing.revision):
            seen.append((change.key, change.value, change.deleted, change.revision))
            if len(seen) == 3:
                break
        assert seen[0] == ("site-7/fps", 30, False, 4)
        assert sorted(seen[1:]) == [
            ("site-7/fps", None, True, 5),
            ("site-7/model", "v5", False, 5),
        ]

    run(scenario)


def test_conditional_write_succeeds_only_at_the_expected_revision(run: Any) -> None:
    async def scenario(client: Any) -> None:
        config = client.config
        assert (await config.compare_and_set("site-7/owner", 0, "me")).succeeded
        late = await config.compare_and_set("site-7/owner", 0, "you")
        assert not late.succeeded
        (found,) = late.entries
        assert (found.value, found.changed, late.revision) == ("me", 1, 1)
        refused = await config.transaction(
            {"site-7/owner": found.changed, "site-7/gone": 3}, put={"site-7/fps": 1}
        )
        assert not refused.succeeded
        assert [entry.value for entry in refused.entries] == ["me", None]
        done = await config.transaction(
            {"site-7/owner": found.changed}, put={"site-7/fps": 1}, delete=["site-7/owner"]
        )
        assert (done.succeeded, done.revision, done.entries) == (True, 2, ())
        assert [entry.key for entry in await config.list()] == ["site-7/fps"]

    run(scenario)


def test_values_written_by_the_byte_level_client_are_decoded(run: Any) -> None:
    async def scenario(client: Any) -> None:
        other = EdgeConfigClient(client)
        await other.put_json("site-7/roi", [0, 0, 640, 480])
        await other.put("site-7/fps", b"25", "text/plain")
        await other.put("site-7/broken", b"\xff", "text/plain")
        values = {entry.key: entry.value for entry in await client.config.list()}
        assert values == {
            "site-7/roi": [0, 0, 640, 480],
            "site-7/fps": "25",
            "site-7/broken": b"\xff",
        }

    run(scenario)


def test_effective_config_inherits_from_the_nearest_ancestor(run: Any) -> None:
    async def scenario(client: Any) -> None:
        values = {
            "defaults/fps": 5,
            "defaults/codec": "h264",
            "eu/defaults/fps": 10,
            "eu/site-7/defaults/fps": 15,
            "eu/site-7/defaults/area/left": 1,
            "eu/site-7/cam-3/name": "door",
            "eu/site-7/cam-3/area/left": 0,
            "eu/site-7/cam-3/defaults/zoom": 2,  # for the lenses of that camera
            "eu/site-7/cam-30/fps": 60,
        }
        await client.config.transaction({}, put=values)
        found = await client.config.effective("eu/site-7/cam-3")
        assert {name: (entry.value, entry.key) for name, entry in found.items()} == {
            "area/left": (0, "eu/site-7/cam-3/area/left"),
            "codec": ("h264", "defaults/codec"),
            "fps": (15, "eu/site-7/defaults/fps"),
            "name": ("door", "eu/site-7/cam-3/name"),
        }
        assert (await client.config.effective("us"))["fps"].value == 5
        with pytest.raises(RequestInvalid, match="ends with a slash; write 'eu'"):
            await client.config.effective("eu/")

    run(scenario)


def test_transaction_delete_treats_a_string_as_one_key(run: Any) -> None:
    async def scenario(client: Any) -> None:
        await client.config.transaction({}, put={"a": 1, "b": 2, "ab": 3})
        await client.config.transaction({}, delete="ab")
        assert [entry.key for entry in await client.config.list()] == ["a", "b"]

    run(scenario)


def test_wrong_duration_or_lease_type_error_identifies_the_argument(run: Any) -> None:
    async def scenario(client: Any) -> None:
        with pytest.raises(TypeError, match="max_age is a number of seconds"):
            await client.config.get("a", max_age="1s")
        with pytest.raises(TypeError, match="wait is a number of seconds"):
            client.lock("a", wait=timedelta(seconds=5))
        with pytest.raises(TypeError, match="the length of a lease is a number of seconds"):
            client.lease("30s")
        with pytest.raises(TypeError, match=r"lease must be `client.lease\(SECONDS\)`"):
            await client.config.put("a", 1, lease=30)

    run(scenario)
    with pytest.raises(TypeError, match="timeout is a number of seconds"):
        run(scenario, lambda module: module.open_client("tcp://127.0.0.1:1", timeout="5s"))
