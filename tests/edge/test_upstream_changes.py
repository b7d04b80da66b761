"""Edges and relays follow their cluster to new hosts and through restores, or say what is stuck."""

from __future__ import annotations

import json
import shutil
import socket
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import typed
from paxos.client import reachability
from paxos.client.client import Client
from paxos.edge import follower, reporting, sender, stalls, upstream_view
from paxos.edge.data_directory import EDGE_MACHINE_CLASS
from paxos.edge.relay_proxy import LOCAL_COPY_ADDRESS
from paxos.edge.reporting import Reporter
from paxos.edge.site import open_edge
from paxos.edge.uploader import Uploader
from paxos.edge.upstream import find_routes
from paxos.edge.upstream_view import FILE_NAME, MARKER_FILE_NAME, UpstreamView
from paxos.error_texts import public_class
from paxos.logging.setup import logger
from paxos.operations.diagnostics import check_edge
from paxos.testing.processes import free_base_port
from statemachines.task_log.requests import watch_query
from tests.cli.replicas import paxos as run_paxos
from tests.edge.loopback import ANY_PORT
from tests.edge.shop import Cloud, Sales, Sell, drained, shop_at, without_refunds
from tests.waiting import HANG_GUARD_S, until
from transports import transport_for


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(follower, "RETRY_MIN_S", 0.02)
    monkeypatch.setattr(follower, "RETRY_MAX_S", 0.2)
    monkeypatch.setattr(follower, "POLL_INTERVAL_S", 0.2)
    monkeypatch.setattr(upstream_view, "TRACK_INTERVAL_S", 0.05)


@pytest.fixture
def quick_denials(monkeypatch):
    monkeypatch.setattr(reachability, "DENIAL_GRACE_S", 0)


async def sell(edge, item):
    return await (await shop_at(edge).send(Sell(item))).result(timeout=HANG_GUARD_S)


async def sales(edge):
    return await shop_at(edge).read(Sales(), timeout=HANG_GUARD_S)


async def operate(line, *urls):
    async def succeeds():
        arguments = (*line.split(), "--endpoints", ",".join(urls))
        return (await trio.to_thread.run_sync(run_paxos, *arguments)).exit_code == 0

    await until(succeeds, line)


async def run_until_cancelled(cloud, task_status):
    with trio.CancelScope() as scope:
        async with cloud.up():
            task_status.started(scope)
            await trio.sleep_forever()


def problems(edge):
    return "; ".join(each.text for each in check_edge(edge.status()["edge"]) if each.is_urgent)


@pytest.mark.slow
@trio_test
async def test_relay_and_its_site_follow_a_move_to_a_new_host_also_after_a_restart(tmp_path):
    old, new = Cloud(tmp_path), Cloud(tmp_path)
    relay_url = f"tcp://127.0.0.1:{free_base_port(1)}"
    options = {"machines": {"shop": without_refunds}, "builtins": True}

    async with trio.open_nursery() as nursery:
        old_host = await nursery.start(run_until_cancelled, old)
        async with old.edge("relay", pass_on=relay_url), old.edge(via=relay_url) as edge:
            assert await sales(edge) == []
            peers = [old.url, new.url]
            async with paxos.open_node(data=tmp_path / "new", url=new.url, peers=peers, **options):
                await operate("member promote 2", old.url)
                await operate("transfer-leader --to 2", old.url)
                assert await sell(edge, "a") == 1
                await operate("member remove 1", new.url)
                old_host.cancel()
                assert await sales(edge) == ["a"]
    async with (
        new.up(data="new"),
        old.edge("relay", pass_on=relay_url),
        old.edge(via=relay_url) as edge,
    ):
        assert await sell(edge, "b") == 2
        assert await sales(edge) == ["a", "b"]
        await until(lambda: edge.status()["edge"]["moved_to"] == [new.url])
    async with old.edge("relay") as edge:  # every host is down, but only the new one matters
        await until(lambda: "no replica answered" in problems(edge))
        assert f"{new.url}: cannot connect" in problems(edge)
    view = load_view(tmp_path / "relay", old.url)
    own_id = view.cluster_id
    async with old.up(data="staging"):  # the old host is reused, and the new one is down
        await view.refresh()
    assert view.cluster_id == own_id


@pytest.mark.slow
@trio_test
async def test_site_that_uploads_nothing_during_a_move_sends_to_the_new_host(tmp_path, monkeypatch):
    old, new = Cloud(tmp_path), Cloud(tmp_path)
    options = {"machines": {"shop": without_refunds}, "builtins": True}
    is_resting, rest = trio.Event(), Client.rest

    def record_rest(client):
        rest(client)
        if client.cluster and not client._connector.is_connected:
            is_resting.set()

    async def report_nothing(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(follower, "IDLE_CLOSE_INTERVAL_S", 0.05)
    monkeypatch.setattr(Client, "rest", record_rest)
    monkeypatch.setattr(Reporter, "run", report_nothing)  # a report would reopen the connection
    async with trio.open_nursery() as nursery:
        old_host = await nursery.start(run_until_cancelled, old)
        async with old.edge() as edge:
            assert await sell(edge, "a") == 1
            is_resting = trio.Event()
            await is_resting.wait()
            peers = [old.url, new.url]
            async with paxos.open_node(data=tmp_path / "new", url=new.url, peers=peers, **options):
                await operate("member promote 2", old.url)
                await operate("transfer-leader --to 2", old.url)
                await operate("member remove 1", new.url)
                old_host.cancel()
                assert await sell(edge, "b") == 2


def rerouted(routes):
    """Return a ``transport_for`` whose transports dial other URLs than they are asked to."""

    def open_transport(url, **options):
        transport = transport_for(url, **options)
        return SimpleNamespace(
            schemes=transport.schemes,
            listen=transport.listen,
            connect=lambda url, *arguments: transport.connect(routes.get(url, url), *arguments),
        )

    return open_transport


@pytest.mark.slow
@pytest.mark.parametrize("is_second_silent", [False, True])
@trio_test
async def test_site_reports_and_sends_while_its_only_configured_replica_is_cut_off(
    tmp_path, monkeypatch, is_second_silent
):
    # As with the defaults, the follower's connection can move before the first report is due.
    monkeypatch.setattr(reporting, "DEBOUNCE_S", 2.0)
    monkeypatch.setattr(reporting, "JITTER_S", 0.0)
    base = free_base_port(5)
    # The members' URLs have another order than their IDs.
    first, third, second, hidden, unused = (f"tcp://127.0.0.1:{base + each}" for each in range(5))
    members = [first, second, third]

    def open_node(number, **options):
        return paxos.open_node(
            data=tmp_path / str(number),
            url=members[number - 1],
            peers=members[: max(2, number)],
            machines={"shop": without_refunds},
            builtins=True,
            **options,
        )

    async def run_node(number):
        async with open_node(number):
            await trio.sleep_forever()

    def edge_with(routes):
        options = {"scope": ["site/"], "listen": ANY_PORT, "transport_for": rerouted(routes)}
        return open_edge([first], tmp_path / "site", **options)

    async def is_running():
        return [site.state for site in await client.fleet.sites()] == ["fine"]

    async with trio.open_nursery() as nursery, paxos.open_client([second]) as client:
        nursery.start_soon(run_node, 2)
        async with open_node(1):
            await client.read_barrier(timeout=HANG_GUARD_S)
            nursery.start_soon(run_node, 3)
            await operate("member promote 3", first, second)
            await operate("transfer-leader --to 3", *members)
            async with edge_with({}):
                pass
        assert not await is_running()
        with socket.create_server(("127.0.0.1", 0)) as silent:
            routes = {first: hidden}
            if is_second_silent:
                routes[second] = f"tcp://127.0.0.1:{silent.getsockname()[1]}"
            async with (
                open_node(1, listen=hidden, transport_for=rerouted(dict.fromkeys(members, unused))),
                edge_with(routes) as edge,
            ):
                await until(is_running, "the edge has reported")
                assert await sell(edge, "a") == 1
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@trio_test
async def test_forwarding_resumes_in_a_restored_cluster_without_repeating_a_command(
    tmp_path, monkeypatch
):
    cloud, is_applied, submit_many = Cloud(tmp_path), trio.Event(), Client.submit_many

    async def lose_reply(client, machine, commands, **options):
        outcomes = await submit_many(client, machine, commands, **options)
        if machine == "shop" and not is_applied.is_set():
            is_applied.set()
            await trio.sleep_forever()
        return outcomes

    async def submit_in_doubt():
        with pytest.raises(paxos.OutcomeUnknown):
            await shop_at(edge).submit(Sell("in doubt"), timeout=HANG_GUARD_S)
        has_ended.set()

    has_ended = trio.Event()
    monkeypatch.setattr(Client, "submit_many", lose_reply)
    await cloud.create_edge()
    archive = str(tmp_path / "archive")
    async with cloud.edge() as edge, trio.open_nursery() as nursery:
        async with cloud.up(archive=archive) as node:
            nursery.start_soon(submit_in_doubt)
            await is_applied.wait()
            await until(lambda: (node.status()["archive"] or {}).get("lag_s") == 0)
        async with cloud.up(data="second", archive=archive, restore="latest"):
            await has_ended.wait()
            await shop_at(edge).submit(Sell("a"), timeout=HANG_GUARD_S)
            assert await sales(edge) == ["in doubt", "a"]
            await until(lambda: not problems(edge))


@pytest.mark.slow
@trio_test
@pytest.mark.parametrize("case", ["waiting", "idle", "slow follower", "edge restarts"])
async def test_restore_ends_a_forwarded_watch_once(tmp_path, monkeypatch, case):
    cloud, archive = Cloud(tmp_path), str(tmp_path / "archive")
    url, ended = f"tcp://127.0.0.1:{free_base_port(1)}", []

    async def run_edge(task_status):
        with trio.CancelScope() as scope:
            async with paxos.open_edge(
                cloud.url, tmp_path / "site", scope=["site/"], listen=url
            ) as edge:
                task_status.started((scope, edge))
                await trio.sleep_forever()
        ended.append("edge")

    async def watch(timeout_s=HANG_GUARD_S):
        with pytest.raises(paxos.RequestRefused) as raised:
            await client.watch_once(
                "tasks", watch_query("everything", "", 2**62), timeout=timeout_s
            )
        ended.append(public_class(raised.value))

    async def watch_copy():
        with pytest.raises(paxos.RevisionCompacted):
            await anext(client.config.watch("site/fps"))
        ended.append("copy")

    async def refresh_after_a_denial(view):
        await until(lambda: "ConnectionDenied" in upstream_errors)
        await refresh(view)

    def record_error(client, outcome):
        upstream_errors.append(public_class(error := make_error(client, outcome)).__name__)
        return error

    refresh, make_error, upstream_errors = UpstreamView.refresh, Client.error, []
    async with paxos.open_client(url) as client, trio.open_nursery() as nursery:
        async with cloud.up(archive=archive) as node:
            await node.client.config.put("site/fps", 25)
            scope, edge = await nursery.start(run_edge)
            nursery.start_soon(watch_copy)
            if case != "idle":
                nursery.start_soon(watch)
            await typed.Client(client, "shop").submit(Sell("a"), timeout=HANG_GUARD_S)
            await until(lambda: (node.status()["archive"] or {}).get("lag_s") == 0)
        if case == "slow follower":
            monkeypatch.setattr(reachability, "DENIAL_GRACE_S", 0)
            monkeypatch.setattr(Client, "error", record_error)
            monkeypatch.setattr(UpstreamView, "refresh", refresh_after_a_denial)
        async with cloud.up(data="second", archive=archive, restore="latest"):
            if case == "edge restarts":
                scope.cancel()
                await until(lambda: "edge" in ended)
                async with cloud.edge() as elsewhere:  # it moves on while the client is away
                    await sales(elsewhere)
                scope, edge = await nursery.start(run_edge)
            assert await sales(edge) == ["a"]
            if case == "idle":
                await watch()
            await until(lambda: len(set(ended) - {"edge"}) == 2)
            assert paxos.ClusterReplaced in ended
            client.rest()  # nor does the next handshake report this restore again
            await watch(0.5)
            assert ended.count(paxos.ClusterReplaced) == 1
            nursery.cancel_scope.cancel()


@pytest.mark.slow
@trio_test
async def test_site_that_has_missed_a_move_learns_the_members_from_its_relay(tmp_path, monkeypatch):
    gone, cloud = Cloud(tmp_path), Cloud(tmp_path)
    relay_url = f"tcp://127.0.0.1:{free_base_port(1)}"
    members = ("tcp://[", "tcp://", "unknown://", cloud.url)
    monkeypatch.setattr(UpstreamView, "members", members)
    await cloud.create_edge()
    async with cloud.up() as node, cloud.edge("relay", pass_on=relay_url):
        store_view(tmp_path / "site", gone.url, node.status()["cluster_id"], gone.url)
        async with gone.edge(via=relay_url) as edge:
            assert await sell(edge, "a") == 1
            assert await sales(edge) == ["a"]


async def value_at(node, key):
    return (await node.client.config.get(key)).value


async def has_value(node, key, value):
    async def is_there():
        return await value_at(node, key) == value

    await until(is_there, f"{key} is {value}")


async def assert_stranger_is_ignored(edge, stranger):
    """Give the edge each kind of work, none of which may reach the stranger."""
    await until(lambda: "unrelated cluster" in problems(edge))
    assert edge.status()["edge"]["trouble"]["cause"] == "unrelated"
    assert not any("network" in each.remedy for each in check_edge(edge.status()["edge"]))
    await edge.client.config.put("site/reading", 17)
    await shop_at(edge).send(Sell("sent"))
    with pytest.raises(paxos.RequestRefused, match=r"unrelated cluster .* delete .*upstream\.json"):
        await shop_at(edge).submit(Sell("forwarded"), timeout=3)
    assert await value_at(edge, "site/code") == "ours"
    assert await value_at(stranger, "site/reading") is None
    assert await sales(stranger) == []


async def assert_work_arrives(edge, node):
    await has_value(node, "site/reading", 17)
    await drained(edge)
    assert await sales(edge) == ["sent"]


@pytest.mark.slow
@trio_test
@pytest.mark.usefixtures("quick_denials")
@pytest.mark.parametrize("is_relayed", [False, True])
async def test_running_edge_ignores_an_unrelated_cluster_at_its_url(tmp_path, is_relayed):
    cloud = Cloud(tmp_path)
    via = f"tcp://127.0.0.1:{free_base_port(1)}" if is_relayed else ""
    async with trio.open_nursery() as nursery, AsyncExitStack() as edges:
        host = await nursery.start(run_until_cancelled, cloud)
        async with paxos.open_client(cloud.url) as client:
            await client.config.put("site/code", "ours")
        if is_relayed:
            await edges.enter_async_context(cloud.edge("relay", pass_on=via))
        async with cloud.edge(via=via) as edge:
            host.cancel()
            await until(lambda: not nursery.child_tasks)
            async with cloud.up(data="staging") as stranger:
                await assert_stranger_is_ignored(edge, stranger)
            async with cloud.up() as node:
                await assert_work_arrives(edge, node)


@pytest.mark.slow
@trio_test
@pytest.mark.usefixtures("quick_denials")
@pytest.mark.parametrize("change", ["none", "more URLs", "other URL", "corrupt view"])
async def test_restarted_edge_ignores_an_unrelated_cluster(tmp_path, change):
    cloud, other = Cloud(tmp_path), Cloud(tmp_path)
    async with cloud.up() as node:
        await node.client.config.put("site/code", "ours")
        async with cloud.edge():
            pass
    if change == "corrupt view":
        (tmp_path / "site" / FILE_NAME).write_text("{")
    urls = {"more URLs": [cloud.url, other.url], "other URL": [other.url]}.get(change, [cloud.url])
    async with (
        (other if other.url in urls else cloud).up(data="staging") as stranger,
        open_edge(urls, tmp_path / "site", scope=["site/"], listen=ANY_PORT) as edge,
    ):
        await assert_stranger_is_ignored(edge, stranger)
    async with cloud.up() as node, cloud.edge() as edge:
        await assert_work_arrives(edge, node)


@pytest.mark.slow
@trio_test
@pytest.mark.usefixtures("quick_denials")
async def test_edge_with_a_cluster_file_names_an_unrelated_cluster_as_the_cause(tmp_path):
    cloud = Cloud(tmp_path)
    await cloud.create_edge()
    file = tmp_path / "cloud/cluster.toml"
    async with (
        cloud.up(data="staging"),
        open_edge(file, tmp_path / "site", scope=["site/"], listen=ANY_PORT) as edge,
    ):
        await until(lambda: "give the new cluster file" in problems(edge))
        assert edge.status()["edge"]["trouble"]["cause"] == "unrelated"


async def run_command(*arguments):
    result = await trio.to_thread.run_sync(run_paxos, *map(str, arguments))
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.slow
@trio_test
@pytest.mark.usefixtures("quick_denials")
@pytest.mark.parametrize("way", ["recover", "restore", "copy of the log"])
async def test_rebuilt_edge_ignores_an_unrelated_cluster(tmp_path, way):
    cloud, old, new, backup = Cloud(tmp_path), tmp_path / "site", tmp_path / "new", tmp_path / "b"
    async with cloud.up() as node:
        await node.client.config.put("site/code", "ours")
        async with cloud.edge():
            pass
    async with cloud.edge() as edge:
        command = ["backup", str(backup), "--endpoints", edge.url]
        assert "an edge's" in (await trio.to_thread.run_sync(run_paxos, *command)).output
        await run_command(*command, "--node", 1)
        if way == "recover":
            await edge.client.config.put("site/lost", "destroyed")
        edge_id = edge.status()["cluster_id"]
    if way == "copy of the log":
        shutil.copytree(old, new, ignore=shutil.ignore_patterns("upstream.*"))
    else:
        command = ["restore", backup, new, "--machine", f"config={EDGE_MACHINE_CLASS}"]
        if way == "recover":
            for segment in old.rglob("segment-*.log"):
                segment.write_bytes(segment.read_bytes().replace(b"destroyed", b"DESTROYED"))
            command = ["recover", new, "--from", old, "--yes-lose-data", edge_id]
        output = await run_command(*command, "--replicas", 1)
        assert f"start `paxos edge` with --data {new}" in output
        assert "paxos serve" not in output
    for name in (FILE_NAME, "site.json") if way == "recover" else ():
        assert (new / name).read_bytes() == (old / name).read_bytes()
    async with cloud.edge("new"):
        pass  # a start without any cluster must not make the edge forget its own
    async with cloud.up(data="staging") as stranger, cloud.edge("new") as edge:
        await assert_stranger_is_ignored(edge, stranger)
    async with cloud.up() as node, cloud.edge("new") as edge:
        await assert_work_arrives(edge, node)


@pytest.mark.slow
@trio_test
@pytest.mark.parametrize("absent", [[], [MARKER_FILE_NAME], [MARKER_FILE_NAME, FILE_NAME]], ids=len)
async def test_edge_follows_another_cluster_once_its_stored_view_is_deleted(tmp_path, absent):
    cloud = Cloud(tmp_path)
    await cloud.create_edge()
    for name in absent:  # as in the directory of an earlier release
        (tmp_path / "site" / name).unlink()
    async with cloud.edge() as edge:
        await edge.client.config.put("site/reading", 17)
    (tmp_path / "site" / FILE_NAME).unlink()
    async with cloud.up(data="other") as node, cloud.edge() as edge:
        await node.client.config.put("site/code", "theirs")
        await has_value(edge, "site/code", "theirs")
        await has_value(node, "site/reading", 17)


@pytest.mark.slow
@trio_test
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_site_ignores_a_relay_that_has_moved_to_an_unrelated_cluster(
    tmp_path, monkeypatch, is_compacted
):
    cloud, other = Cloud(tmp_path), Cloud(tmp_path)
    via = f"tcp://127.0.0.1:{free_base_port(1)}"
    is_moved, watch_changes = trio.Event(), follower._watch_changes
    monkeypatch.setattr(follower, "VERIFY_INTERVAL_S", 3600.0)
    monkeypatch.setattr(follower, "POLL_INTERVAL_S", 3600.0)

    async def miss_the_move(source, query, poll_at):
        if source.endpoints == (f"tcp://{LOCAL_COPY_ADDRESS}",):
            await is_moved.wait()
        return await watch_changes(source, query, poll_at)

    async def run_relay(upstream, task_status):
        with trio.CancelScope() as scope:
            async with upstream.edge("relay", pass_on=via) as relay:
                task_status.started((scope, relay))
                await trio.sleep_forever()

    monkeypatch.setattr(follower, "_watch_changes", miss_the_move)
    async with (
        cloud.up() as node,
        other.up(data="other") as stranger,
        trio.open_nursery() as nursery,
    ):
        await node.client.config.put("site/code", "ours")
        for number in range(20 * is_compacted):  # the relay's new copy starts after these
            await stranger.client.config.put("site/number", number)
        scope, _ = await nursery.start(run_relay, cloud)
        async with cloud.edge(via=via) as edge:
            scope.cancel()
            await until(lambda: not nursery.child_tasks)
            (tmp_path / "relay" / FILE_NAME).unlink()
            _, relay = await nursery.start(run_relay, other)
            await until(lambda: relay.status()["edge"]["connected"])
            for _ in range(20):
                await stranger.client.config.put("site/code", "theirs")
            await has_value(relay, "site/code", "theirs")
            is_moved.set()

            async def has_reacted():
                return problems(edge) or await value_at(edge, "site/code") != "ours"

            await until(has_reacted)
            assert await value_at(edge, "site/code") == "ours"
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@trio_test
async def test_view_stores_the_members_that_another_client_learns_while_the_follower_is_idle(
    tmp_path,
):
    cloud = Cloud(tmp_path)
    view, uplink = load_view(tmp_path, cloud.url), SimpleNamespace(is_up=True)
    async with cloud.up():
        await view.refresh()
        idle = SimpleNamespace(urls=SimpleNamespace(learned=(), has_proxies=False), connection=None)
        idle_client = SimpleNamespace(_connector=idle)
        async with view.open_client() as writer, view.tracking(idle_client, uplink):
            await writer.config.put("key", 1)
        async with view.tracking(idle_client, uplink):
            assert json.loads((tmp_path / FILE_NAME).read_text())["members"] == [cloud.url]


def load_view(directory, *urls):
    view = UpstreamView(find_routes(urls, "", transport_for), directory, logger())
    view.load()
    return view


def store_view(directory, configured, cluster_id, member):
    fields = {"configured": ["", configured], "line": [cluster_id], "created_at": 0}
    (directory / FILE_NAME).write_text(json.dumps({**fields, "members": [member]}))


@pytest.mark.parametrize(
    ("upstream_scheme", "member_scheme"), [("wss", "tls"), ("wss", "tcp"), ("tcp", "unknown")]
)
@trio_test
async def test_offline_edge_skips_a_member_for_which_it_has_no_transport(
    tmp_path, upstream_scheme, member_scheme
):
    port = free_base_port(2)
    upstream = f"{upstream_scheme}://127.0.0.1:{port}"
    store_view(tmp_path, upstream, "ab" * 16, f"{member_scheme}://127.0.0.1:{port + 1}")
    view = load_view(tmp_path, upstream)
    assert view.members
    await view.refresh()
    async with view.open_client() as client:
        assert list(client.endpoints) == [upstream]


@pytest.mark.slow
@trio_test
async def test_remembered_address_is_trusted_for_a_successor_but_not_for_a_stranger(tmp_path):
    gone, host, archive = Cloud(tmp_path), Cloud(tmp_path), str(tmp_path / "archive")
    async with host.up(archive=archive) as node:
        await shop_at(node).submit(Sell("a"))
        await until(lambda: (node.status()["archive"] or {}).get("lag_s") == 0)
        first_id = node.status()["cluster_id"]
    store_view(tmp_path, gone.url, first_id, host.url)
    view = load_view(tmp_path, gone.url)
    async with host.up(data="staging"):
        await view.refresh()
        assert view.cluster_id == first_id
    async with host.up(data="restored", archive=archive, restore="latest") as node:
        await view.refresh()
        async with view.open_client() as client:
            await client.read_barrier()
            assert client.cluster == node.status()["cluster_id"] != first_id


def test_stored_members_are_dropped_if_the_operator_configures_another_upstream(tmp_path):
    first, second, member = (f"tcp://127.0.0.1:{port}" for port in (1, 2, 3))
    store_view(tmp_path, first, "c" * 32, member)
    assert load_view(tmp_path, first).urls == (first, member)
    view = load_view(tmp_path, second)
    assert (view.urls, view.cluster_id) == ((second,), "c" * 32)


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b"[]", b"{}", b'{"line": [], "created_at": 0, "members": [1]}']
)
def test_corrupt_view_leaves_the_configured_urls(tmp_path, content):
    (tmp_path / FILE_NAME).write_bytes(content)
    assert load_view(tmp_path, "tcp://127.0.0.1:1").urls == ("tcp://127.0.0.1:1",)


@pytest.mark.slow
@trio_test
async def test_check_names_each_kind_of_stuck_work_while_the_uplink_is_up(tmp_path, monkeypatch):
    cloud, is_repaired = Cloud(tmp_path), trio.Event()

    def block(cls, name):
        async def blocked(*arguments):
            await is_repaired.wait()
            return await method(*arguments)

        method = getattr(cls, name)
        monkeypatch.setattr(cls, name, blocked)

    async def refuse(*_, **__):
        raise paxos.RequestRefused("no leader")

    block(sender.Sender, "run")
    block(Uploader, "send_next")
    monkeypatch.setattr(stalls, "STALL_S", 0.05)
    monkeypatch.setattr(stalls, "SAMPLE_INTERVAL_S", 0.01)
    async with cloud.up(), cloud.edge() as edge:
        await shop_at(edge).send(Sell("a"))
        await edge.client.config.put("site/fps", 25)
        with monkeypatch.context() as patches:
            patches.setattr(Client, "read_barrier", refuse)
            with pytest.raises(paxos.RequestRefused):
                await shop_at(edge).read(Sales(), timeout=0.5)
            names = ("sent to shop have made no", "pending writes have made no", "cannot forward")
            await until(lambda: all(each in problems(edge) for each in names))
        is_repaired.set()
        await until(lambda: not problems(edge))
