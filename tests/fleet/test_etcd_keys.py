"""Schemas, site status and rollouts with keys and values written by etcd clients."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from paxos.fleet.key_layout import report_key
from paxos.fleet.reports import EdgeReport
from paxos.fleet.sites import site_to_json
from paxos.fleet.sync_status import SyncStatus
from paxos.fleet.validating_store import ValueRefused
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import Put, Range
from tests.client.etcd_keys import KEYS, LARGE, run


def test_schema_validates_etcd_values_and_escapes_binary_keys() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        for key, value in {b"/app/ok": b"25", b"/app/\x00": b"x", b"/app/raw": b"\xff"}.items():
            await kv.put(Put(key, value))
        done = await client.schemas.set("/app", {"type": "integer"})
        assert [str(each).split()[0] for each in done.violations] == [
            "bytes:///app/%00",
            "/app/raw",
        ]
        with pytest.raises(ValueRefused):
            await client.checked_config.put("/app/new", "x")
        await client.checked_config.put("app/new", "x")
        assert await client.schemas.remove("/app")

    run(scenario)


def test_site_status_expects_only_path_keys_from_an_older_edge() -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        path = (await kv.put(Put(b"a/fps", b"\xff"))).revision
        other = (await kv.put(Put(b"a//fps", b"25"))).revision
        for key in KEYS:
            await kv.put(Put(b"z" + key[:100] + b"//.edge/reports/edges/e", b"\xff"))
        await client.fleet.report("a", runs={"fps": 25})
        partial = EdgeReport(SyncStatus(path, 1), other, ("a/",), 0, 0)
        released = {k: v for k, v in json.loads(partial.encode()).items() if k != "any_key"}
        complete = replace(partial, sync_status=SyncStatus(other, 2))
        for report, wanted in [(released, path), (json.loads(complete.encode()), other)]:
            await client.config.put(report_key("a", "e", is_edge=True), report)
            (site,) = await client.fleet.sites()
            assert (site.revision, site.wanted) == (wanted, wanted)
            assert site_to_json(site)["drifts"][0]["wanted"] == "(1 bytes)"

    run(scenario)


@pytest.mark.parametrize("site", ["site", "/site"])
@pytest.mark.parametrize("was", [b"\xff", LARGE], ids=["binary", "large"])
def test_rollout_restores_the_value_of_an_etcd_client(site: str, was: bytes) -> None:
    async def scenario(client: Any, kv: KvClient) -> None:
        key = f"{site}/fps"
        await kv.put(Put(key.encode(), was))
        await client.rollouts.start("r", {"fps": 30}, sites=[site], stages=[100], by_hand=True)
        assert (await client.rollouts.drive("r")).phase == "done"
        assert (await client.config.get(key)).value == 30
        await client.rollouts.rollback("r")
        assert (await client.rollouts.drive("r")).phase == "rolled back"
        await client.rollouts.forget("r")
        left = (await kv.range(Range(b"\0", b"\0"))).kvs
        assert [(each.key, each.value) for each in left] == [(key.encode(), was)]

    run(scenario)
