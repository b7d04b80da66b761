"""An edge with a complete copy always starts and serves reads."""

from __future__ import annotations

import errno
import os
import shutil
from itertools import permutations

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import cluster, service
from paxos.core.errors import ConfigurationInvalid
from paxos.edge import follower, reporting
from paxos.edge.site import open_edge
from paxos.security.errors import CredentialsInvalid
from paxos.storage import segment_file
from paxos.storage.base import StorageError
from paxos.testing.processes import free_base_port
from statemachines.edge_config.json_client import ConfigStore
from tests.edge.loopback import ANY_PORT, SCOPE, Cluster, edge_client, wait_for_value
from tests.waiting import until


@pytest.fixture(autouse=True)
def hasty(monkeypatch):
    monkeypatch.setattr(follower, "RETRY_MIN_S", 0.02)
    monkeypatch.setattr(follower, "RETRY_MAX_S", 0.05)


@pytest.mark.parametrize(
    "left",
    [
        [],
        ["node-1/"],
        ["node-1/lock", "node-1/segment-0000000001.tmp"],
        ["node-1/segment-0000000001.log", "node-1/identity.tmp"],
        ["node-1/segment-0000000001.log", "node-1/identity", "cluster.tmp"],
        ["node-1/identity", "cluster.toml.0123abcd.tmp"],
    ],
    ids=len,
)
@trio_test
async def test_edge_starts_after_its_first_start_was_killed(left, tmp_path):
    data = tmp_path / "edge"
    data.mkdir()
    for name in left:
        (data / "node-1").mkdir(exist_ok=True)
        if not name.endswith("/"):
            (data / name).write_bytes(b"torn")
    async with Cluster(tmp_path / "cluster").up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(client.urls[0], data) as edge:
            assert (await edge.config.get("site-7/fps")).value == 25


@pytest.mark.parametrize("lost", [["cluster.toml"], ["cluster.toml", "site.json"]], ids=len)
@trio_test
async def test_used_directory_with_missing_files_is_not_treated_as_an_interrupted_start(
    lost, tmp_path
):
    data = tmp_path / "edge"
    async with Cluster(tmp_path / "cluster").up() as client, edge_client(client.urls[0], data):
        pass
    for name in lost:
        (data / name).unlink()
    before = sorted(data.rglob("*"))
    with pytest.raises(ConfigurationInvalid, match="is not an empty directory"):
        async with open_edge([ANY_PORT], data, scope=SCOPE):
            pass
    assert sorted(data.rglob("*")) == before


@trio_test
async def test_directory_that_cannot_be_created_is_a_storage_error(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(StorageError, match="cannot be created: Not a directory"):
        async with open_edge([ANY_PORT], tmp_path / "file" / "edge", scope=SCOPE):
            pass


@pytest.mark.slow
@trio_test
async def test_offline_edge_serves_its_copy_for_the_same_scopes_in_any_order(tmp_path):
    main, scope = Cluster(tmp_path / "cluster"), ["site-7/", "global/", ".schemas"]
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(main.url, tmp_path / "edge", scope):
            pass
    for other in [*list(permutations(scope))[1::2], [*scope, "global/"]]:
        with trio.fail_after(30):
            async with edge_client(main.url, tmp_path / "edge", list(other)) as edge:
                assert (await edge.config.get("site-7/fps")).value == 25


@pytest.mark.slow
@trio_test
async def test_edge_with_a_missing_certificate_serves_locally_and_defers_uploads(tmp_path):
    machines = {"config": "statemachines.edge_config:EdgeConfig"}
    secure = cluster.bootstrap_cluster(
        tmp_path / "c", replicas=1, machines=machines, secure=True, base_port=free_base_port(1)
    )
    certificate = secure.tls.files(secure.path, secure.cluster, None).certificate

    def edge_in(name):
        return open_edge(secure.path, tmp_path / name, scope=SCOPE, listen=ANY_PORT)

    async with service.run_from_file(secure, 1), service.open_client(secure) as client:
        await client.config.put("site-7/fps", 25)
        async with edge_in("edge"):
            pass
        shutil.move(certificate, tmp_path / "kept")
        with pytest.raises(CredentialsInvalid):  # without a copy, there is nothing to serve
            async with edge_in("new"):
                pass
        async with edge_in("edge") as edge:
            assert (await edge.client.config.get("site-7/fps")).value == 25
            await edge.client.config.put("site-7/door", "open")
            with pytest.raises(paxos.RequestRefused, match="cannot be read"):
                await edge.client.submit("tasks", b"forwarded", timeout=0.3)
            assert edge.status()["edge"]["trouble"]["cause"] == "certificate"
            shutil.move(tmp_path / "kept", certificate)
            await wait_for_value(client, "site-7/door", "open")


@pytest.mark.slow
@trio_test
async def test_edge_on_a_full_disk_serves_every_acknowledged_write_and_resumes(
    tmp_path, monkeypatch
):
    def no_space(_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    main, data = Cluster(tmp_path / "cluster"), tmp_path / "edge"
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(main.url, data):
            pass
    async with edge_client(main.url, data) as edge:
        await edge.config.put("site-7/door", "open")  # the log does not mark this slot as decided
    for has_space_later in (False, True):
        with monkeypatch.context() as full:
            full.setattr(segment_file.SegmentFile, "_zero_fill", no_space)
            async with open_edge([main.url], data, scope=SCOPE, listen=ANY_PORT) as edge:
                assert (await edge.client.config.get("site-7/door")).value == "open"
                assert edge.status()["disk_full"]
                with pytest.raises(paxos.RequestRefused):
                    await edge.client.submit("config", b"any", timeout=0.2)
                if has_space_later:
                    full.undo()
                    await edge.client.config.put("site-7/light", "on")
    async with main.up() as client, edge_client(main.url, data):
        found = await wait_for_value(client, "site-7/light", "on")
    values = {each.key: each.value for each in found if ".edge" not in each.key}
    assert values == {"site-7/fps": 25, "site-7/door": "open", "site-7/light": "on"}


@pytest.mark.slow
@trio_test
async def test_embedded_client_forwards_its_first_command_after_the_disk_fills(
    tmp_path, monkeypatch
):
    data, zero_fill = tmp_path / "edge", segment_file.SegmentFile._zero_fill

    def no_space_at_the_edge(segment):
        if data in segment._directory.parents:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        zero_fill(segment)

    async def fill_disk(url):
        async with service.open_client([url]) as writer:
            while True:
                await writer.config.put("site-7/large", os.urandom(25_000).hex())

    # The first forwarded request expires older sessions, so no report may cause one before it.
    monkeypatch.setattr(reporting, "DEBOUNCE_S", 3600.0)
    machines = dict.fromkeys(("config", "alerts"), "statemachines.edge_config:EdgeConfig")
    made = cluster.bootstrap_cluster(tmp_path / "cluster", replicas=1, machines=machines)
    async with (
        service.run_from_file(made, 1, url=ANY_PORT) as node,
        service.open_client([node.url]) as client,
    ):
        async with edge_client(node.url, data):
            pass
        async with open_edge([node.url], data, scope=SCOPE, listen=ANY_PORT) as edge:
            alerts = ConfigStore(edge.client, "alerts")
            await alerts.get("disk")
            await client.config.put("site-7/fps", 25)  # the follower opens a session for this
            await wait_for_value(edge.client, "site-7/fps", 25)
            monkeypatch.setattr(segment_file.SegmentFile, "_zero_fill", no_space_at_the_edge)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fill_disk, edge.url)
                await until(lambda: edge.status()["disk_full"], "the edge's disk is full")
                nursery.cancel_scope.cancel()
            await alerts.put("disk", "full")
        assert (await ConfigStore(client, "alerts").get("disk")).value == "full"
