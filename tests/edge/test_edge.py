"""An edge and its cluster on loopback: online, offline and reconnected."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import service
from paxos.core.errors import ConfigurationInvalid
from paxos.edge import follower
from paxos.edge.conflicts import UploadResult
from paxos.edge.site import open_edge
from paxos.testing.processes import free_base_port
from statemachines.edge_config.client import EdgeConfigClient, put_command
from tests.edge.loopback import ANY_PORT, SCOPE, Cluster, edge_client, has_value, wait_for_value
from tests.waiting import HANG_GUARD_S, until
from transports.tcp import TcpTransport

RELAY = f"tcp://127.0.0.1:{free_base_port(1)}"


@pytest.fixture(autouse=True)
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the refresh and retry intervals, so that changes missed by a watch arrive soon."""
    monkeypatch.setattr(follower, "POLL_INTERVAL_S", 0.2)
    monkeypatch.setattr(follower, "CONNECT_TIMEOUT_S", 1.0)
    monkeypatch.setattr(follower, "RETRY_MIN_S", 0.05)
    monkeypatch.setattr(follower, "RETRY_MAX_S", 0.1)


@trio_test
async def test_edge_serves_reads_online_offline_and_after_an_offline_restart(
    tmp_path: Path,
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        await client.config.put("site-8/fps", 10)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            there = await wait_for_value(edge, "site-7/fps", 25)
            assert [each.key for each in there] == ["site-7/fps"]
            done = await client.config.put("site-7/fps", 30)
            there = await wait_for_value(edge, "site-7/fps", 30)
            assert there.entries[0].changed == done.revision
    async with edge_client(main.url, tmp_path / "edge") as edge:
        assert (await edge.config.get("site-7/fps")).value == 30
        async with main.up() as client:
            await client.config.put("site-7/fps", 35)
            await wait_for_value(edge, "site-7/fps", 35)
        assert (await edge.config.get("site-7/fps")).value == 35


@trio_test
async def test_edge_offline_past_history_retention_resynchronizes(
    tmp_path: Path,
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        for number in range(20):
            await client.config.put(f"site-7/{number}", number)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            await wait_for_value(edge, "site-7/19", 19)
        await client.config.delete("site-7/0")
        await client.config.put("site-7/1", "new")
        await EdgeConfigClient(client).retain(1)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            there = await wait_for_value(edge, "site-7/1", "new")
            assert there == await client.config.list("site-7/")


@pytest.mark.slow
@trio_test
async def test_offline_writes_are_visible_locally_and_uploaded_after_reconnect(
    tmp_path: Path,
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        await client.config.put("site-7/codec", "h264")
        async with edge_client(main.url, tmp_path / "edge") as edge:
            assert len(await edge.config.list("site-7/")) == 2
    async with edge_client(main.url, tmp_path / "edge") as edge:
        await edge.config.put("site-7/fps", 30)
        await edge.config.put("site-7/codec", "h265")
        assert (await edge.config.get("site-7/fps")).value == 30
    async with main.up() as client:
        await client.config.put("site-7/codec", "av1")  # the site does not know of it
        async with edge_client(main.url, tmp_path / "edge") as edge:
            await until(lambda: has_value(client, "site-7/fps", 30))
            there = await wait_for_value(edge, "site-7/codec", "av1")
            assert {each.key: each.value for each in there}["site-7/fps"] == 30
            filed = [
                each.value
                for each in await client.config.list("site-7/.edge/")
                if "/conflicts/" in each.key and each.key.endswith("/0")
            ]
            assert filed == ["h265"]


@pytest.mark.slow
@trio_test
async def test_edge_follows_another_edge_within_its_scope(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/hall/fps", 25)
        await client.config.put("site-7/yard/fps", 5)
        async with (
            open_edge([main.url], tmp_path / "1", scope=SCOPE, listen=ANY_PORT, pass_on=RELAY),
            edge_client(main.url, tmp_path / "2", ["site-7/hall/"], via=RELAY) as edge,
        ):
            assert await has_value(edge, "site-7/hall/fps", 25)
            await client.config.put("site-7/hall/fps", 30)
            await until(lambda: has_value(edge, "site-7/hall/fps", 30))
            await edge.config.put("site-7/hall/fps", 35)
            await until(lambda: has_value(client, "site-7/hall/fps", 35))


@pytest.mark.slow
@trio_test
async def test_staleness_grows_offline_and_includes_the_staleness_of_the_relay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos.edge.follower.POLL_INTERVAL_S", 0.2)
    main = Cluster(tmp_path / "cluster")
    lost = trio.Event()

    async def serve(task_status: trio.TaskStatus[None]) -> None:
        async with main.up() as client:
            await client.config.put("site-7/hall/fps", 25)
            task_status.started()
            await lost.wait()

    async with trio.open_nursery() as nursery:
        await nursery.start(serve)
        async with (
            open_edge([main.url], tmp_path / "1", scope=SCOPE, listen=ANY_PORT, pass_on=RELAY),
            edge_client(main.url, tmp_path / "2", ["site-7/hall/"], via=RELAY) as edge,
        ):

            async def is_fresh() -> bool:
                return await reported_staleness(edge) < 2

            await until(is_fresh)
            lost.set()
            with trio.move_on_after(3):
                await trio.sleep_forever()
            # The relay keeps responding, but its copy is stale.
            assert await reported_staleness(edge) >= 2
            with pytest.raises(paxos.RequestRefused, match=r"is an edge of .* copy is up to"):
                await edge.config.get("site-7/hall/fps", max_age=1.0)


@pytest.mark.slow
@trio_test
async def test_age_of_the_copy_includes_a_pause_that_only_the_wall_clock_shows(
    tmp_path, monkeypatch
):
    main, time_ns = Cluster(tmp_path / "cluster"), time.time_ns
    async with main.up(), edge_client(main.url, tmp_path / "edge"):
        pass
    async with edge_client(main.url, tmp_path / "edge") as edge:

        async def is_fresh() -> bool:
            return await reported_staleness(edge) < 600

        async with main.up():
            await until(is_fresh)
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + 3600 * 10**9)
        assert await reported_staleness(edge) >= 3600
        with pytest.raises(paxos.RequestRefused, match="copy is up to 3"):
            await edge.config.get("site-7/fps", max_age=600)
        async with main.up():
            await until(is_fresh)


async def reported_staleness(edge: paxos.Client) -> float:
    """Wait until the edge knows the staleness of its copy, and return it."""

    async def read() -> list[float | None]:
        try:
            return [(await edge.config.get("site-7/hall/fps", max_age=1e6)).age]
        except paxos.RequestRefused:
            return []

    (told,) = await until(read, "the edge knows its staleness")
    assert told is not None
    return told


@trio_test
async def test_watch_at_an_edge_receives_changes_from_the_cluster(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            there = await wait_for_value(edge, "site-7/fps", 25)
            done = await client.config.put("site-7/fps", 30)
            with trio.fail_after(HANG_GUARD_S):
                change = await anext(edge.config.watch("site-7/", after=there.revision))
            assert (change.value, change.revision) == (30, done.revision)


@trio_test
async def test_edge_runs_inside_an_asyncio_program(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")

    async def read_and_write() -> object:
        data = tmp_path / "edge"
        async with open_edge([main.url], data, scope=SCOPE, listen=ANY_PORT) as edge:
            await edge.client.config.put("site-7/codec", "h264")
            return (await edge.client.config.get("site-7/fps")).value

    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        assert await trio.to_thread.run_sync(asyncio.run, read_and_write()) == 25


@trio_test
async def test_upload_results_reach_the_callback(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    send, results = trio.open_memory_channel[UploadResult](1)
    async with (
        main.up(),
        open_edge(
            [main.url], tmp_path / "edge", scope=SCOPE, listen=ANY_PORT, on_result=send.send_nowait
        ) as edge,
    ):
        await edge.client.config.put("site-7/fps", 25)
        with trio.fail_after(HANG_GUARD_S):
            assert isinstance(await results.receive(), UploadResult)


@trio_test
async def test_edge_rejects_the_data_directory_of_a_replica(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    with pytest.raises(ConfigurationInvalid, match="holds a replica of a cluster, not an edge"):
        async with open_edge([main.url], tmp_path / "cluster", scope=SCOPE):
            pass


@pytest.mark.parametrize(
    ("scope", "rules", "why"),
    [
        (["a\n"], {}, "invalid scope: bad prefix"),
        (["//site-7/"], {}, "invalid scope: .*write '/site-7/'"),
        (["site-7/", "global//"], {}, "invalid scope: .*write 'global/'"),
        (["a" * 1000], {}, "invalid site: .* is limited to 924 bytes"),
        (SCOPE, {"/site-7/": "site-wins"}, r"can never match: .*\(site-7/\)"),
        (SCOPE, {"": "refuse", "cams/": "site-wins"}, "the rule for 'cams/' can never match"),
    ],
    ids=["line end", "slash", "two slashes", "long", "slash in a rule", "rule elsewhere"],
)
@trio_test
async def test_scope_or_rule_that_can_match_no_key_is_rejected(
    scope: list[str], rules: dict[str, str], why: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigurationInvalid, match=why):
        async with open_edge([ANY_PORT], tmp_path / "edge", scope=scope, rules=rules):
            pass
    assert not (tmp_path / "edge").exists()


@pytest.mark.parametrize("scope", [["site-7"], "site-7/"], ids=["no slash", "no list"])
@trio_test
async def test_shorthand_scope_keeps_internal_keys_under_the_site_prefix(
    scope: Any, tmp_path: Path
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client, edge_client(main.url, tmp_path / "edge", scope) as edge:
        await edge.config.put("site-7/fps", 30)
        await wait_for_value(client, "site-7/fps", 30)
        own = {each.key for each in await client.config.list()} - {"site-7/fps"}
        assert own
        assert all(key.startswith("site-7/.edge/") for key in own)
        with pytest.raises(paxos.CommandFailed):
            await edge.config.get("spare/fps")


@pytest.mark.slow
@trio_test
async def test_new_edge_waits_for_its_initial_sync_and_logs_the_outage_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "paxos")
    said = "cluster not reached: this edge goes on by itself"

    async def wait_for_copy(scope: trio.CancelScope) -> None:
        with scope:
            async with open_edge(["memory://nobody"], tmp_path / "edge", scope=SCOPE):
                pytest.fail("it had nothing to answer with")

    async with trio.open_nursery() as nursery:
        waiting = trio.CancelScope()
        nursery.start_soon(wait_for_copy, waiting)
        await until(lambda: said in caplog.text, said)
        with trio.move_on_after(1):  # the edge keeps retrying
            await trio.sleep_forever()
        waiting.cancel()
    assert caplog.text.count(said) == 1
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            assert (await edge.config.get("site-7/fps")).value == 25


@pytest.mark.slow
@trio_test
async def test_changing_the_scope_discards_the_old_copy(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        await client.config.put("site-8/fps", 10)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            assert len(await edge.config.list("site-7/")) == 1
        async with edge_client(main.url, tmp_path / "edge", ["site-8/"]) as edge:
            assert len(await edge.config.list("site-8/")) == 1
            with pytest.raises(paxos.CommandFailed, match="not in the scope"):
                await edge.config.get("site-7/fps")


@pytest.mark.slow
@trio_test
async def test_cli_shows_a_write_at_an_offline_edge_as_pending(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(main.url, tmp_path / "edge"):
            pass
    async with open_edge([main.url], tmp_path / "edge", scope=SCOPE, listen=ANY_PORT) as edge:

        async def told(*words: str) -> str:
            command = [sys.executable, "-m", "paxos.cli", "config", *words, "--endpoints", edge.url]
            return (await trio.run_process(command, capture_stdout=True)).stdout.decode()

        assert await told("put", "site-7/fps", "30") == "put site-7/fps (waits for the cluster)\n"
        assert json.loads(await told("put", "site-7/fps", "35", "--json"))["waiting"]
        assert json.loads(await told("get", "site-7/fps", "--json"))["waiting"]


@pytest.mark.slow
@trio_test
async def test_cli_lists_and_deletes_write_conflicts(tmp_path: Path) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            pass
    async with edge_client(main.url, tmp_path / "edge") as edge:
        await edge.config.put("site-7/fps", 30)
    async with main.up() as client:
        await client.config.put("site-7/fps", 20)
        said: trio.MemorySendChannel[UploadResult]
        said, judged = trio.open_memory_channel(1)
        async with open_edge(
            [main.url], tmp_path / "edge", scope=SCOPE, listen=ANY_PORT, on_result=said.send_nowait
        ):
            kept_as = (await judged.receive()).kept_as

            async def told(*options: str) -> str:
                command = [sys.executable, "-m", "paxos.cli", "config", "conflicts", *options]
                done = await trio.run_process(
                    [*command, "--endpoints", main.url], capture_stdout=True
                )
                return done.stdout.decode()

            assert json.loads(await told("site-7/", "--json")) == {
                "key": "site-7/fps",
                "site": {"value": "30"},
                "cluster": {"value": "20"},
                "kept_as": kept_as,
            }
            assert await told("--forget") == "site-7/fps  site: 30  cluster: 20\n"
            assert await told() == ""


class MeteredTransport:
    """A transport that counts the bytes sent and received."""

    schemes = ("tcp",)

    def __init__(self) -> None:
        self.bytes = 0
        self._tcp = TcpTransport()

    async def connect(self, url: str, doorbell: Any, nursery: trio.Nursery) -> Any:
        channel = await self._tcp.connect(url, doorbell, nursery)
        send, receive = channel.send_nowait, channel.receive_nowait

        def counted_send(frames: Any) -> None:
            frames = list(frames)
            self.bytes += sum(len(frame) + 4 for frame in frames)
            send(frames)

        def counted_receive() -> list[bytes]:
            frames = receive()
            self.bytes += sum(len(frame) + 4 for frame in frames)
            return frames

        channel.send_nowait, channel.receive_nowait = counted_send, counted_receive
        return channel


@pytest.mark.slow
@pytest.mark.parametrize("is_forgotten", [False, True])
@trio_test
async def test_edge_that_missed_10_000_changes_fetches_under_200_kb(
    tmp_path: Path, is_forgotten: bool
) -> None:
    main = Cluster(tmp_path / "cluster")
    value = b"x" * 200
    async with main.up() as client:
        for start in range(0, 1000, 100):
            keys = {
                f"site-7/device-{number:04}/settings": value for number in range(start, start + 100)
            }
            await client.config.transaction({}, put=keys)
        async with edge_client(main.url, tmp_path / "edge") as edge:
            assert len(await edge.config.list("site-7/")) == 1000
        changes = [
            put_command(
                f"site-{7 if number % 100 == 0 else 8}/device-{number // 10:04}/settings",
                b"y" * 200,
            )
            for number in range(10_000)
        ]
        await client.submit_many("config", changes)
        if is_forgotten:
            await EdgeConfigClient(client).retain(1)
        meter = MeteredTransport()
        opening = open_edge(
            [main.url],
            tmp_path / "edge",
            scope=SCOPE,
            listen=ANY_PORT,
            transport_for=lambda _: meter,
        )
        async with opening as node, service.open_client([node.url]) as edge:
            there = await wait_for_value(edge, "site-7/device-0990/settings", b"y" * 200)
            assert there == await client.config.list("site-7/")
        assert meter.bytes < 200_000


@pytest.mark.slow
@trio_test
async def test_edge_on_a_unix_socket_serves_programs_and_the_command_line(tmp_path, short_path):
    main, url = Cluster(tmp_path / "cluster"), f"unix://{short_path}/edge.sock"
    async with (
        main.up() as client,
        open_edge([main.url], tmp_path / "edge", scope=SCOPE, listen=url),
        paxos.open_client(url) as near,
    ):
        await near.config.put("site-7/fps", 25)
        await wait_for_value(client, "site-7/fps", 25)
        get = [sys.executable, "-m", "paxos.cli", "config", "get", "site-7/fps", "--endpoints", url]
        assert (await trio.run_process(get, capture_stdout=True)).stdout.strip() == b"25"
