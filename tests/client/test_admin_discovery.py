"""Member discovery queries every member and tolerates invalid responses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from paxos.client.admin.discovery import ConfigurationUnknown, discover_members
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing
from paxos.errors import NoReplicaReachable
from tests.operations.clusters import THREE, configuration, member

pytestmark = pytest.mark.usefixtures("autojump_clock")

FOUR = configuration(member(1), member(2), member(3), member(4), version=2)


def status(node: int, knows: Configuration) -> dict[str, Any]:
    fields = configuration_fields(Governing(1, knows))
    return {"node": node, "decided_through": node, "configuration": fields, "version": "1"}


class Nodes:
    """Fake nodes that respond with the given status documents."""

    def __init__(self, *documents: dict[str, Any]) -> None:
        self.documents = {member(each["node"]).url: each for each in documents}
        self.asked: list[str] = []

    async def __call__(self, url: str) -> Mapping[str, Any]:
        self.asked.append(url)
        if url not in self.documents:
            raise NoReplicaReachable("nobody listens")
        return self.documents[url]


async def test_discovery_follows_member_lists_and_queries_each_node_once() -> None:
    nodes = Nodes(status(1, THREE), status(3, FOUR), status(4, FOUR))
    found = await discover_members(nodes, [member(1).url, member(1).url + "/"])
    assert found.governing.configuration == FOUR
    assert sorted(nodes.asked) == [member(node).url for node in (1, 2, 3, 4)]
    assert found.reasons == {member(2).url: "nobody listens"}
    assert found.decided_through == 4


async def test_discovery_skips_an_unreadable_configuration_from_a_newer_release() -> None:
    later = status(2, FOUR)
    later["configuration"]["members"][0]["part"] = "of a later release"
    found = await discover_members(Nodes(status(1, THREE), later), [member(2).url, member(1).url])
    assert found.governing.configuration == THREE
    assert member(2).url in found.documents
    with pytest.raises(ConfigurationUnknown):
        await discover_members(Nodes(later), [member(2).url])


async def test_failed_discovery_reports_the_reason_for_each_node() -> None:
    with pytest.raises(NoReplicaReachable, match=r"7001: nobody.*7002: nobody"):
        await discover_members(Nodes(), [member(1).url, member(2).url])


async def test_discovery_through_a_tunnel_ignores_other_clusters_at_member_urls() -> None:
    far = status(1, THREE) | {"cluster_id": "far", "incarnation": member(1).incarnation}
    nodes = Nodes(*(status(node, FOUR) | {"cluster_id": "near"} for node in (1, 2, 3, 4)))
    nodes.documents["tcp://tunnel:1"] = far
    found = await discover_members(nodes, ["tcp://tunnel:1"])
    assert (found.governing.configuration, found.documents) == (THREE, {"tcp://tunnel:1": far})
    assert set(found.reasons.values()) == {"the node at this URL is in another cluster (near)"}
    assert [found.url_of(member(node)) for node in (1, 2)] == ["tcp://tunnel:1", member(2).url]


async def test_discovery_error_does_not_repeat_the_url() -> None:
    async def refuse(url: str) -> Mapping[str, Any]:
        raise NoReplicaReachable(f"{url}: cannot connect")

    with pytest.raises(NoReplicaReachable) as refused:
        await discover_members(refuse, ["tcp://a:1"])
    assert refused.value.reason == "tcp://a:1: cannot connect"
