"""Running nodes obey the cluster's policy, and ``paxos policy`` changes it."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest
import trio

import paxos
import transports
from paxos import cluster as cluster_file
from paxos.archive.files import ClusterArchive
from paxos.archive.sources import list_clusters
from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.core.config import FEATURE_MIN
from paxos.formation.settings import read_settings
from paxos.net.peer_identity import WILDCARD_ID, Role
from paxos.peer_node import run_from_peers
from paxos.policy.memory import POLICY_FILE
from paxos.runtime.network.direct_reads import local_acl_name
from paxos.security.authority import Authority
from paxos.service import StartOptions
from paxos.testing.processes import free_base_port
from tests.archive.clusters import gauge
from tests.cli.replicas import paxos as run_command
from tests.policy.protection import archive_of, refusal, replicated, urgent, with_short_timeouts
from tests.waiting import until

pytestmark = pytest.mark.slow


def create(directory, replicas=1, feature=FEATURE_MIN, **options):
    made = cluster_file.bootstrap_cluster(
        directory / "cluster",
        replicas=replicas,
        machines={"config": "paxos:EdgeConfig"},
        base_port=free_base_port(replicas),
        **options,
    )
    made = replace(with_short_timeouts(made), feature=feature)
    made.path.write_text(cluster_file.dump(made))
    return made


@asynccontextmanager
async def running(*files, archive=None):
    """Run node N with the Nth file."""
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(paxos.open_node(file, node, archive=archive))
            for node, file in enumerate(files, 1)
        ]


async def command(made, *words, status=0):
    words = (*map(str, words), "--config", str(made.path), "--timeout", "60")
    result = await trio.to_thread.run_sync(partial(run_command, *words))
    transports.set_default_credentials(None)  # the nodes in this process have their own
    assert result.exit_code == status, result.output
    return result.output


async def restored(source, directory, url, *options):
    words = map(str, ("restore", source, directory, "--url", url, *options))
    result = await trio.to_thread.run_sync(partial(run_command, *words))
    assert result.exit_code == 0, result.output
    return cluster_file.load(directory / "cluster.toml")


def without_list(made):
    return replace(made, tls=replace(made.tls, revoked=""))


class Revoker:
    """The CA of a secure cluster, and a client certificate to revoke."""

    def __init__(self, directory, cluster):
        self.authority = Authority(directory, cluster)
        self.serial = self.authority.issue(Role.CLIENT, "eve").serial

    def revoke(self):
        self.authority.revoke(Role.CLIENT, "eve")

    async def is_revoked(self, node):
        eve = self.authority.path(Role.CLIENT, "eve")
        return "revoked" in await refusal(node.url, tls_cert=eve, tls_ca=self.authority.certificate)


def create_secure(directory, replicas=1, **options):
    made = create(directory, replicas, secure=True, **options)
    return made, Revoker(made.path.parent, made.cluster)


# --- the archive ---


async def test_node_without_the_setting_takes_the_archive_from_its_peers(tmp_path):
    made, archive = create(tmp_path, 2), str(tmp_path / "archive")
    async with paxos.open_node(made, 2) as node:
        async with paxos.open_node(made, 1, archive=f"{archive}?retention=30d"):
            await until(lambda: archive_of(node) == (archive, 30))
        assert not urgent(node)


async def test_command_moves_shortens_and_ends_the_archive_despite_a_stale_setting(tmp_path):
    made, old, new = create(tmp_path), str(tmp_path / "old"), str(tmp_path / "new")
    stale = partial(running, made, archive=f"{old}?retention=30d")
    async with stale() as (node,):
        await replicated([node])
        assert "correct PAXOS_ARCHIVE" in await command(made, "policy", "--archive", new)
        await until(lambda: archive_of(node) == (new, 30))
        slot = (await node.client.config.put("key", "value")).slot
        await until(lambda: node.extensions.archiver.expedite(slot))
        assert not urgent(node)
        await command(made, "policy", "--retention", "2d")
    (made.data_directory(1) / POLICY_FILE).unlink()  # as on a node that was replaced
    async with stale() as (node,):
        await node.client.config.put("key", "value")
        await until(lambda: archive_of(node) == (new, 2))
        shown = json.loads(await command(made, "policy", "--json"))
        assert shown == {
            "archive": new,
            "retention_s": 2 * 86_400,
            "revoked": [],
            "confirm": "always",
        }
        assert "archive: none" in await command(made, "policy", "--no-archive")
        await until(lambda: archive_of(node) is None)
    async with stale() as (node,):
        await node.wait_leader()
        assert "turned off" in await command(made, "status", "--check", status=1)
        assert archive_of(node) is None
        await command(made, "policy", "--archive", f"{old}?retention=30d")
        await until(lambda: archive_of(node) == (old, 30) and not urgent(node))


async def test_other_location_does_not_move_the_archive_and_fails_the_check(tmp_path):
    made, old = create(tmp_path), str(tmp_path / "old")
    async with running(made, archive=old) as nodes:
        await replicated(nodes)
    async with running(made, archive=tmp_path / "olf") as (node,):
        assert archive_of(node) == (old, 7)
        assert "olf" in urgent(node)[0]


async def test_archive_that_a_node_cannot_use_fails_the_check_but_not_the_node(tmp_path):
    made = create(tmp_path)
    async with running(made) as (node,):
        await node.wait_leader()
        await command(made, "policy", "--archive", made.data_directory(1) / "archive")
    async with running(made) as (node,):
        await node.client.config.put("key", "value")
        assert "inside the data directory" in urgent(node)[0]
        assert gauge(node, "paxos_policy_problems") == 1


async def test_node_of_a_cluster_file_notices_an_empty_or_misspelled_archive(tmp_path, monkeypatch):
    made = create(tmp_path)
    monkeypatch.setenv("PAXOS_ARCHIVE", "")
    with pytest.raises(paxos.ConfigurationInvalid, match="PAXOS_ARCHIVE is set but empty"):
        async with running(made):
            pass
    assert "--archive is set but empty" in await trio.to_thread.run_sync(
        lambda: run_command("serve", "--config", str(made.path), "--node=1", "--archive=").output
    )
    monkeypatch.delenv("PAXOS_ARCHIVE")
    monkeypatch.setenv("PAXOS_ARCHIEVE", str(tmp_path / "archive"))
    async with running(made) as (node,):
        assert "PAXOS_ARCHIEVE" in urgent(node)[0]
    monkeypatch.setenv("PAXOS_ARCHIVE", "")
    async with running(made) as (node,):  # a member must outlast a bad deployment
        await node.client.config.put("key", "value")


async def test_corrupt_file_fails_the_check_and_the_log_supplies_the_policy(tmp_path):
    made, archive = create(tmp_path), str(tmp_path / "archive")
    async with running(made, archive=archive) as nodes:
        await replicated(nodes)
    (made.data_directory(1) / POLICY_FILE).write_bytes(b"\0" * 10)
    async with running(made) as (node,):
        await until(lambda: archive_of(node) == (archive, 7))
        assert "unreadable" in urgent(node)[0]
    async with running(made) as (node,):
        assert not urgent(node)


@pytest.mark.parametrize(
    ("words", "status", "fact"),
    [
        (("--archive", ""), 2, "--no-archive"),
        (("--archive", "ftp://host/path"), 2, "s3://bucket"),
        (("--retention", "1m"), 2, "at least 1h"),
        (("--retention", "soon"), 2, "soon"),
        (("--no-archive", "--retention", "1d"), 2, "without"),
        (("--unrevoke", "eve"), 2, "serial number"),
        (("--unrevoke", "0x1f"), 1, "1f is not revoked"),
        (("--retention", "1d"), 1, "no archive"),
    ],
)
async def test_bad_input_changes_nothing(tmp_path, words, status, fact):
    async with running(made := create(tmp_path)) as (node,):
        await node.wait_leader()
        assert fact in await command(made, "policy", *words, status=status)
        assert node.status()["policy"]["slot"] == 1  # the first policy of a new cluster


# --- revocations ---


async def test_one_list_revokes_on_every_node_and_witness_without_any_grant(tmp_path):
    made, eve = create_secure(tmp_path, 3)
    made = replace(made, nodes=(*made.nodes[:2], replace(made.nodes[2], part="witness")))
    async with running(made, without_list(made), without_list(made)) as nodes:
        async with paxos.open_client(made, timeout=60) as admin:
            await Access(admin).grant(Grant("admin", "administer"))
        assert not await eve.is_revoked(nodes[2])
        eve.revoke()
        for node in nodes:
            await until(partial(eve.is_revoked, node))
    for number in (2, 3):  # alone, and before any election
        async with paxos.open_node(without_list(made), number) as node:
            assert await eve.is_revoked(node)


async def test_only_the_command_accepts_a_certificate_again(tmp_path):
    made, eve = create_secure(tmp_path)
    async with running(made) as (node,):
        eve.revoke()
        await replicated([node])
        unrevoke = partial(command, made, "policy", "--unrevoke", eve.serial)
        assert "still has" in await unrevoke(status=1)
        await replicated([node])
        eve.authority.revoked.write_text("")
    async with running(made) as (node,):
        assert await eve.is_revoked(node)
        await node.wait_leader()
        await unrevoke()
        assert not await eve.is_revoked(node)


async def test_list_that_revokes_the_node_itself_can_be_corrected(tmp_path):
    made, _ = create_secure(tmp_path)
    async with running(made) as (node,):
        Authority(made.path.parent, made.cluster).revoke(Role.NODE, "1")
        await until(lambda: node.extensions.policy.check() or not local_acl_name(node.id, node.url))
        node.extensions.policy.check()
        (made.path.parent / made.tls.revoked).write_text("")
        await until(lambda: local_acl_name(node.id, node.url))


async def test_long_list_is_replicated(tmp_path):
    made, eve = create_secure(tmp_path)
    eve.authority.revoked.write_text("".join(f"{2**127 + n:x}\n" for n in range(5_000)))
    async with running(made) as (node,):
        await replicated([node])
        assert len(json.loads(await command(made, "policy", "--json"))["revoked"]) == 5_000


async def test_joining_node_has_the_revocations_before_it_listens(tmp_path, monkeypatch):
    Authority(tmp_path, WILDCARD_ID).create([WILDCARD_ID])
    eve = Revoker(tmp_path, WILDCARD_ID)
    eve.revoke()
    port = free_base_port(2)
    urls = [f"tcp://127.0.0.1:{port + n}" for n in range(2)]
    bundle = eve.authority.path(Role.NODE, WILDCARD_ID)
    revoked_at_start, start = [], paxos.runtime.node.Node.start

    async def record_start(node, nursery):
        revoked_at_start.append(node.status()["policy"]["revoked"])
        await start(node, nursery)

    first = partial(paxos.open_node, data=tmp_path / "a", url=urls[0], tls_cert=bundle)
    async with first(tls_revoked=eve.authority.revoked) as founder:
        await replicated([founder])
        monkeypatch.setattr(paxos.runtime.node.Node, "start", record_start)
        settings = read_settings(data=tmp_path / "b", url=urls[1], peers=urls, tls_cert=bundle)
        async with run_from_peers(settings, StartOptions()) as joined:
            assert revoked_at_start == [1]
            assert await eve.is_revoked(joined.node)


@pytest.mark.parametrize("is_successor", [False, True])
async def test_restored_cluster_keeps_the_revocations_and_as_a_successor_the_archive(
    tmp_path, is_successor
):
    made, eve = create_secure(tmp_path)
    eve.revoke()
    async with running(made, archive=tmp_path / "archive") as nodes:
        await replicated(nodes)
        await command(made, "backup", tmp_path / "backup")
    url = made.urls[1] if is_successor else f"tls://127.0.0.1:{free_base_port(1)}"
    async with running(await restored(tmp_path / "backup", tmp_path / "new", url)) as (node,):
        assert node.status()["policy"]["revoked"] == 1
        assert archive_of(node) == ((str(tmp_path / "archive"), 7) if is_successor else None)


async def test_successor_with_another_archive_writes_nothing_to_that_of_its_origin(tmp_path):
    made, old, new = create(tmp_path), str(tmp_path / "old"), str(tmp_path / "new")
    async with running(made, archive=f"{old}?retention=30d") as nodes:
        await replicated(nodes)
    staging = await restored(old, tmp_path / "staging", made.urls[1])
    for archive in (new, None):
        async with running(staging, archive=archive) as (node,):
            assert archive_of(node) == (new, 30)
            await replicated([node])
    assert list_clusters(old) == [made.cluster]


async def test_restore_to_before_a_revocation_keeps_it(tmp_path):
    (made, eve), archive = create_secure(tmp_path), str(tmp_path / "archive")
    async with running(made, archive=archive) as (node,):
        await replicated([node])
        slot = (await node.client.config.put("key", "value")).slot
        eve.revoke()
        await until(lambda: node.status()["policy"]["slot"] > slot)
        files = ClusterArchive(archive, made.cluster)
        await until(lambda: any(each.last > slot for each in files.list_snapshots()))
    early = await restored(archive, tmp_path / "early", made.urls[1], "--until", slot)
    async with running(early) as (node,):
        assert node.status()["policy"]["revoked"] == 1


# --- settings that only the node has ---


async def test_lost_setting_fails_the_check_until_it_is_forgotten(tmp_path):
    listing, _ = create_secure(tmp_path)
    made = replace(listing, tls=replace(listing.tls, revoked=""))
    for _ in range(2):  # the command does not cover a later loss
        async with running(listing) as (node,):
            await node.wait_leader()
        async with running(made) as (node,):
            await node.wait_leader()
            assert "tls_revoked" in await command(made, "status", "--check", status=1)
            assert gauge(node, "paxos_policy_problems") == 1
            await command(made, "policy", "--forget", "tls_revoked")
        async with running(made) as (node,):
            assert not urgent(node) and gauge(node, "paxos_policy_problems") == 0


async def test_lost_variables_do_not_bring_back_earlier_certificates(tmp_path):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    bundles = []
    for name in ("old", "new"):
        (authority := Authority(tmp_path / name, WILDCARD_ID)).create([WILDCARD_ID])
        bundles.append(authority.path(Role.NODE, WILDCARD_ID))
        async with paxos.open_node(data=tmp_path / "a", url=url, tls_cert=bundles[-1]):
            pass
    async with paxos.open_node(data=tmp_path / "a", url=url):
        assert [bool(await refusal(url, tls_cert=each)) for each in bundles] == [True, False]
