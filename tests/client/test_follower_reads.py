"""Follower reads with bounded staleness, from the trio, asyncio and blocking clients."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import paxos
from tests.cli.replicas import Replicas, json_lines
from tests.client.flavors import FLAVORS
from tests.waiting import wait_until


def test_result_unpacks_as_a_slot_and_data_pair() -> None:
    slot, data = answer = paxos.Answer(3, b"v")
    assert answer == (slot, data) == (3, b"v")
    assert answer.age is None
    assert repr(answer) == "Answer(slot=3, data=b'v')"


@pytest.mark.slow
def test_isolated_follower_serves_reads_only_within_max_age(
    tmp_path: Path,
) -> None:
    replicas = Replicas(tmp_path / "cluster", "tcp", 3, "segments")

    async def scenario(client: Any) -> None:
        await client.config.put("fps", 25)
        assert (await client.config.get("fps")).value == 25
        entry = await client.config.get("fps", max_age=60)
        listing = await client.config.list("f", max_age=60)
        assert [each.value for each in (entry, *listing)] == [25, 25]
        assert 0 < entry.age < 60
        assert 0 < listing.age < 60

    async def cut_off(client: Any) -> None:
        entry = await client.config.get("fps", max_age=3600)
        assert (entry.value, entry.age > 0) == (25, True)
        with pytest.raises(paxos.RequestRefused, match="hears no leader, and its state is up to"):
            await client.config.get("fps", max_age=0.001)

    try:
        replicas.start(*replicas.nodes)
        wait_until(lambda: replicas("config", "put", "a", "1").exit_code == 0, "a leader is there")
        leader = replicas.leader()
        follower = next(node for node in replicas.nodes if node != leader)
        url = replicas.url(follower)
        for run in FLAVORS.values():
            run(scenario, lambda module: module.open_client(replicas.config, near=follower))
        told = replicas("config", "get", "fps", "--max-age", "1m", "--endpoints", url, "--json")
        assert 0 < json_lines(told)[0]["age"] < 60
        listed = replicas("config", "list", "--max-age", "1m", "--endpoints", url, "--json")
        assert [0 < each["age"] < 60 for each in json_lines(listed)] == [True, True]
        for node in replicas.nodes:
            if node != follower:
                replicas.kill(node)
        for run in FLAVORS.values():
            run(cut_off, lambda module: module.open_client([url], near=url, timeout=3))
    finally:
        replicas.close()
