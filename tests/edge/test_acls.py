"""An edge with the least permissions that the documentation asks for."""

from __future__ import annotations

import msgpack
import pytest
from structlog.testing import capture_logs
from trio.testing import trio_test

from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.core.state_machine import RequiredPermission, Stamp
from paxos.edge import follower
from paxos.edge.site import open_edge
from paxos.fleet.validating_store import ValueRefused
from statemachines.config_copy.requests import changes_since_query, digest_query, key_info_query
from statemachines.edge_config.client import put_command, range_query
from statemachines.edge_config.machine import EdgeConfig
from tests.edge.loopback import ANY_PORT, wait_for_value
from tests.security.clusters import found, node_of
from tests.waiting import until


def grants(*paths):
    return [Grant("node 1", "administer"), *(Grant("admin", "read", "config", p) for p in paths)]


@pytest.mark.slow
@pytest.mark.parametrize("spelling", [".schemas", ".schemas/"])
@trio_test
async def test_schemas_apply_at_an_edge_that_may_read_only_its_scope(spelling, tmp_path):
    secure, scope = found(tmp_path / "c"), [spelling, "defaults/", "site-7/"]
    async with node_of(secure) as node:
        write = Grant("admin", "write", "config", "site-7")
        await Access(node.client).grant(*grants(".schemas", "defaults", "site-7"), write)
        await node.client.schemas.set("*/fps", {"type": "integer", "maximum": 60})
        async with open_edge(secure, tmp_path / "edge", scope=scope, listen=ANY_PORT) as edge:
            with pytest.raises(ValueRefused, match="maximum of 60"):
                await edge.client.config.put("site-7/fps", 90)
            await edge.client.config.put("site-7/fps", 50)
            await wait_for_value(node.client, "site-7/fps", 50)


@trio_test
async def test_denied_upload_is_reported_and_resumes_once_permission_is_granted(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(follower, "FORBIDDEN_RETRY_S", 0.05)
    secure = found(tmp_path / "c")
    async with node_of(secure) as node:
        await Access(node.client).grant(*grants("site-7"))
        with capture_logs() as logs:
            async with open_edge(
                secure, tmp_path / "e", scope=["site-7/"], listen=ANY_PORT
            ) as edge:
                await edge.client.config.put("site-7/fps", 25)
                await until(lambda: edge.status()["edge"]["upload_trouble"])
                shown = edge.status()["edge"]
                assert (shown["connected"], shown["upload_trouble"]["cause"]) == (True, "denied")
                await Access(node.client).grant(Grant("admin", "write", "config", "site-7"))
                await wait_for_value(node.client, "site-7/fps", 25)
                await until(lambda: not edge.status()["edge"]["upload_trouble"])
    assert not [each for each in logs if "not reached" in each["event"]]


@pytest.mark.parametrize(
    "query",
    [
        changes_since_query([".schemas"], 0),
        *(key_info_query(".schemas", start, 1, None) for start in ("", ".schemas!", ".schemas/b")),
        digest_query(".schemas", "", None, None),
    ],
    ids=["since", "names", "names from a sibling", "last names", "digest"],
)
def test_permission_to_read_schemas_discloses_no_sibling_key(query):
    answers = []
    for others in ([".schemas-secret", ".schemas2/a"], ["x", "y"]):
        machine = EdgeConfig()
        for key in (".schemas", ".schemas/a", ".schemas/b", *others):
            machine.apply(put_command(key, b"1"), Stamp(1, 0, 0))
        answers.append(msgpack.unpackb(machine.query(query)))
    assert answers[0] == answers[1]
    assert list(machine.query_needs(query)) == [RequiredPermission("read", ".schemas")]
    assert list(machine.query_needs(range_query(".schemas"))) == [RequiredPermission("read", "")]
