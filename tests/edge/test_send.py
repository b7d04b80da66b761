"""``send`` through real edges: outages, rejections, holds, deployments, copies and restores."""

from __future__ import annotations

import asyncio
import random
import shutil
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import cluster, typed
from paxos.client.access import Access
from paxos.core.acl import Grant
from paxos.edge import follower, send_gate, sender
from paxos.edge.disk_budget import DiskUsage, measure_disk
from paxos.edge.relay_proxy import LOCAL_COPY_ADDRESS
from paxos.edge.site import open_edge
from paxos.edge.upstream import find_routes
from paxos.storage.base import DataDamaged
from paxos.testing.processes import free_base_port
from statemachines.common.send_format import EDGE_MACHINE, Hold, Kind, encode_request
from statemachines.config_copy import rejections
from statemachines.typed.requests import marks
from tests.cli.replicas import paxos as run_paxos
from tests.edge.loopback import ANY_PORT, wait_for_value
from tests.edge.shop import (
    Cloud,
    Refund,
    Sales,
    Sell,
    Shop,
    SoldOut,
    decide,
    drained,
    held,
    held_at,
    queue_status,
    shop_at,
    with_refunds,
    without_refunds,
)
from tests.waiting import HANG_GUARD_S, until
from transports import transport_for

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def fast_retries(monkeypatch):
    for module in (sender, follower):
        monkeypatch.setattr(module, "RETRY_MIN_S", 0.02)
        monkeypatch.setattr(module, "RETRY_MAX_S", 0.2)


@pytest.fixture
def cloud(tmp_path):
    return Cloud(tmp_path)


async def sell(edge, *items):
    return [await shop_at(edge).send(Sell(item)) for item in items]


async def result_of(receipt):
    return await receipt.result(timeout=HANG_GUARD_S)


@pytest.mark.gate
@trio_test
async def test_commands_sent_offline_survive_a_restart_and_arrive_once_in_order(cloud):
    await cloud.create_edge()
    async with cloud.edge() as edge:
        await sell(edge, "a", "a")
        await edge.client.take_snapshot(edge.url)
        await sell(edge, "b")
    async with cloud.edge() as edge:
        (receipt,) = await sell(edge, "c")
        with pytest.raises(paxos.OutcomeUnknown, match="Do not send it again"):
            await receipt.result(timeout=0.01)
        async with cloud.up() as node:
            assert (receipt.number, await result_of(receipt)) == (4, 4)
            assert await shop_at(node).read(Sales()) == ["a", "a", "b", "c"]


@trio_test
async def test_rejection_is_kept_with_its_reason_until_it_is_dismissed(cloud):
    await cloud.create_edge()
    async with cloud.edge() as edge:
        receipts = await sell(edge, "a", "gone lamp", "bug", "b")
        async with cloud.up() as node:
            with pytest.raises(SoldOut, match="no gone lamp left"):
                await result_of(receipts[1])
            with pytest.raises(paxos.CommandCrashed, match="KeyError"):
                await result_of(receipts[2])
            assert await result_of(receipts[3]) == 2
            assert await shop_at(node).read(Sales()) == ["a", "b"]
    async with cloud.edge() as edge:
        first, second = await shop_at(edge).rejections()
        assert (first.number, first.name, first.reason) == (2, "Sell", "no gone lamp left")
        assert first.command(Refund, Sell) == Sell("gone lamp")
        with pytest.raises(TypeError, match="is a Sell"):
            first.command(Refund)
        assert await shop_at(edge).dismiss(first, 99) == 1
        assert await shop_at(edge).rejections() == [second]


@trio_test
async def test_unknown_class_holds_the_queue_until_it_is_deployed(cloud):
    async with cloud.up() as node, cloud.edge() as edge:
        await sell(edge, "a")
        await shop_at(edge).send(Refund("a"))
        await sell(edge, "b")
        hold = await held(edge)
        assert (hold.cause, hold.name) == ("unknown_command", "Refund")
        assert await shop_at(node).read(Sales()) == ["a"]
        with pytest.raises(paxos.CommandFailed, match="retries by itself"):
            await decide(edge, "resend")
    async with cloud.up(with_refunds) as node, cloud.edge() as edge:
        await drained(edge)
        assert await shop_at(node).read(Sales()) == ["a", "-a", "b"]


@trio_test
async def test_skip_rejects_the_queued_commands_of_the_held_class_but_no_later_one(cloud):
    async with cloud.up() as node, cloud.edge() as edge:
        for command in (Refund("x"), Sell("a"), Refund("y"), Sell("b")):
            await shop_at(edge).send(command)
        await held(edge)
        await decide(edge, "skip")
        await drained(edge)
        assert await shop_at(node).read(Sales()) == ["a", "b"]
        skipped = [each.command(Refund) for each in await shop_at(edge).rejections()]
        assert skipped == [Refund("x"), Refund("y")]
        await shop_at(edge).send(Refund("z"))
        assert "command 5" in (await held(edge)).why


@trio_test
@pytest.mark.parametrize(("machine", "why"), [("shpo", "this cluster has"), ("tasks", "typed")])
async def test_wrong_machine_name_holds_only_its_own_queue_and_can_be_skipped(cloud, machine, why):
    async with cloud.up(), cloud.edge() as edge:
        wrong = typed.Client(edge.client, machine)
        await wrong.send(Sell("a"))
        assert await result_of(*await sell(edge, "b")) == 1
        assert why in (await held(edge, machine)).why
        await decide(edge, "skip", machine)
        await drained(edge, machine)
        assert [each.command(Sell) for each in await wrong.rejections()] == [Sell("a")]


@dataclass
class Ledger(typed.State):
    lines: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class SellInStore(typed.Command[Ledger, int], name="Sell"):
    product: str = typed.field(name="item")
    store: str = "unknown"

    def apply(self, ledger, at):
        ledger.lines.append(f"v{at.version} {self.product} {self.store}")
        return len(ledger.lines)


@dataclass(frozen=True)
class Lines(typed.Query[Ledger, list[str]]):
    def answer(self, ledger):
        return ledger.lines


@trio_test
async def test_command_that_waited_through_two_deployments_runs_the_code_in_force(cloud):
    def second():
        migrate = lambda old, at: Ledger(list(old.sales))  # noqa: E731
        classes = Ledger, SellInStore, Lines
        return typed.Machine(*classes, version=2, previous=without_refunds(), migrate=migrate)

    def third():
        return typed.Machine(Ledger, SellInStore, Lines, version=3, previous=second())

    await cloud.create_edge()
    async with cloud.edge() as edge:
        await sell(edge, "a")
    for version, machine in enumerate((second, third), 2):
        async with cloud.up(machine) as node:
            await wait_for_version(node, version)
    async with cloud.up(third) as node, cloud.edge() as edge:
        await drained(edge)
        assert await shop_at(node).read(Lines()) == ["v3 a unknown"]


async def wait_for_version(node, version):

    await until(lambda: node.replica.executor.versions.version_of("shop") == version)


@trio_test
async def test_full_queue_refuses_send_and_takes_more_once_it_has_drained(cloud):
    await cloud.create_edge()
    async with cloud.edge(queue_size=2000) as edge:
        await sell(edge, "a" * 1500)
        with pytest.raises(typed.QueueFull, match="queue_size"):
            await sell(edge, "b" * 1500)
        with pytest.raises(paxos.RequestInvalid, match="cannot fit"):
            await sell(edge, "b" * 2000)
        assert edge.status()["edge"]["send_fill"] > 0.75
        async with cloud.up():
            await drained(edge)
            assert await result_of(*await sell(edge, "c" * 1500)) == 2


@trio_test
async def test_largest_command_that_an_edge_accepts_arrives(cloud):
    async with cloud.up(), cloud.edge() as edge:
        with pytest.raises(paxos.RequestInvalid, match="bytes"):
            await sell(edge, "a" * (2 * 1024 * 1024 - 1000))
        assert await result_of(*await sell(edge, "a" * (2 * 1024 * 1024 - 1100))) == 1


@trio_test
async def test_send_at_a_replica_says_to_use_an_edge(cloud):
    async with cloud.up() as node:
        with pytest.raises(paxos.RequestInvalid, match="only an edge"):
            await sell(node, "a")
        with pytest.raises(TypeError, match=r"typed\.Command"):
            await shop_at(node).send(Sales())


@trio_test
async def test_copied_directory_is_held_and_resends_only_what_the_other_copy_lacks(cloud, tmp_path):
    await cloud.create_edge()
    async with cloud.edge() as edge:
        await sell(edge, "shared")
    shutil.copytree(tmp_path / "site", tmp_path / "copy")
    async with cloud.edge("copy") as copy:
        await sell(copy, "same")
    async with cloud.up() as node, cloud.edge() as edge:
        await sell(edge, "same")
        await drained(edge)
        async with cloud.edge("copy") as copy:
            hold = await held(copy)
            assert hold.cause == "copied"
            assert "can send command 2 again" in hold.why
            await decide(copy, "resend")
            await drained(copy)
            (rejection,) = await shop_at(copy).rejections()
            assert (rejection.command(Sell), rejection.is_certain) == (Sell("shared"), False)
            for site in (edge, copy):
                await result_of(*await sell(site, "later"))
        assert await shop_at(node).read(Sales()) == ["shared", "same", "same", "later", "later"]


@trio_test
@pytest.mark.parametrize(("action", "sales"), [("resend", "abd"), ("skip", "ad")])
async def test_restored_cluster_is_reported_and_gets_what_the_operator_decides(
    cloud, tmp_path, action, sales
):
    async with cloud.up(), cloud.edge() as edge:
        await result_of(*await sell(edge, "a"))
    shutil.copytree(tmp_path / "cloud", tmp_path / "earlier")
    async with cloud.up(), cloud.edge() as edge:
        await sell(edge, "b", "gone")
        await drained(edge)
        await shop_at(edge).dismiss(3)
    shutil.rmtree(tmp_path / "cloud")
    (tmp_path / "earlier").rename(tmp_path / "cloud")
    async with cloud.up() as node, cloud.edge() as edge:
        hold = await held(edge)
        assert hold.cause == "restored"
        assert "can send commands 2 to 3 again" in hold.why
        await sell(edge, "d")
        await decide(edge, action)
        await drained(edge)
        assert await shop_at(node).read(Sales()) == list(sales)
        assert await shop_at(edge).rejections() == []


def restore(tmp_path, name, backup):
    shutil.rmtree(tmp_path / name)
    shutil.copytree(tmp_path / backup, tmp_path / name)


async def resolve(edge, cause, action="resend"):
    assert (await held(edge)).cause == cause
    await decide(edge, action)
    await drained(edge)


@trio_test
@pytest.mark.parametrize(
    ("flags", "sales", "rejected"),
    [
        (["--accept", "--accept"], ["web", "a", "-a", "b", "-b"], []),
        (["--accept-all"], ["web", "a", "-a", "b", "-b"], []),
        (["--skip"], ["web", "a"], [2, 3, 4]),
    ],
)
async def test_changed_result_holds_the_queue_before_the_next_command_also_after_a_restart(
    cloud, tmp_path, flags, sales, rejected
):
    async def run_queue_command(*options):
        arguments = ("edge", "queue", "--endpoints", edge.url, *options)
        return await trio.to_thread.run_sync(run_paxos, *arguments)

    await cloud.create_edge(with_refunds)
    shutil.copytree(tmp_path / "cloud", tmp_path / "earlier")
    async with cloud.up(with_refunds), cloud.edge() as edge:
        for command in (Sell("a"), Refund("a"), Sell("b"), Refund("b")):
            await shop_at(edge).send(command)
        await drained(edge)
    restore(tmp_path, "cloud", "earlier")
    async with cloud.up(with_refunds) as node:
        await shop_at(node).submit(Sell("web"))
        async with cloud.edge() as edge:
            await held(edge)
            assert (await run_queue_command("--accept")).exit_code != 0
            await decide(edge, "resend")
            await held_at(edge, 1)
        async with cloud.edge() as edge:
            shown = (await run_queue_command("--json")).stdout
            assert "Sell(item='a') first returned 1, and now returned 2" in shown
            assert "item=" not in str(edge.status())
            for flag in ("--resend", "--discard"):
                assert (await run_queue_command(flag)).exit_code == 1
            for number, flag in zip((1, 3), flags, strict=False):
                await held_at(edge, number)
                assert await shop_at(node).read(Sales()) == sales[: number + 1]
                assert (await run_queue_command(flag)).exit_code == 0
            await result_of(*await sell(edge, "later"))
            assert await shop_at(node).read(Sales()) == [*sales, "later"]
            assert [each.number for each in await shop_at(edge).rejections()] == rejected


@trio_test
async def test_held_directory_that_is_restored_twice_resends_its_commands_once(cloud, tmp_path):
    async with cloud.up(), cloud.edge() as edge:
        await result_of(*await sell(edge, "a"))
    shutil.copytree(tmp_path / "site", tmp_path / "monday")
    async with cloud.up(), cloud.edge() as edge:
        await result_of(*await sell(edge, "x"))
    async with cloud.edge("monday") as edge:
        await sell(edge, "b", "c")
    async with cloud.up() as node:
        for _ in range(2):
            restore(tmp_path, "site", "monday")
            async with cloud.edge() as edge:
                await resolve(edge, "copied")
        assert await shop_at(node).read(Sales()) == list("axbc")


@trio_test
async def test_former_copy_reports_a_restore_that_lost_its_earlier_commands(cloud, tmp_path):
    async with cloud.up(), cloud.edge() as edge:
        await result_of(*await sell(edge, "a"))
    shutil.copytree(tmp_path / "cloud", tmp_path / "earlier")
    async with cloud.up():
        async with cloud.edge() as edge:
            await result_of(*await sell(edge, "b"))
        shutil.copytree(tmp_path / "site", tmp_path / "copy")
        async with cloud.edge() as edge:
            await result_of(*await sell(edge, "x"))
        async with cloud.edge("copy") as copy:
            await resolve(copy, "copied")
            await result_of(*await sell(copy, "c"))
    restore(tmp_path, "cloud", "earlier")
    async with cloud.up() as node, cloud.edge("copy") as copy:
        assert (await held(copy)).cause == "restored"
        await decide(copy, "resend")
        await held_at(copy, 3)  # without the other copy's sale, it is no longer the fourth
        await copy.client.submit(EDGE_MACHINE, encode_request(Kind.DECIDE_CHANGE, "shop", "accept"))
        await drained(copy)
        assert await shop_at(node).read(Sales()) == list("abc")


@trio_test
async def test_commands_that_were_given_up_stay_lost_through_a_second_restore(cloud, tmp_path):
    async with cloud.up(), cloud.edge() as edge:
        await result_of(*await sell(edge, "a"))
    shutil.copytree(tmp_path / "cloud", tmp_path / "earlier")
    for item, action in (("bad", "skip"), ("c", "resend")):
        async with cloud.up(), cloud.edge() as edge:
            await result_of(*await sell(edge, item))
        restore(tmp_path, "cloud", "earlier")
        async with cloud.up() as node, cloud.edge() as edge:
            await resolve(edge, "restored", action)
            sales, rejected = await shop_at(node).read(Sales()), await shop_at(edge).rejections()
    assert (sales, rejected) == (["a", "c"], [])


@trio_test
async def test_too_many_rejections_hold_the_queue_until_they_are_dismissed(cloud, monkeypatch):
    monkeypatch.setattr(rejections, "BYTES_MAX", 1)
    monkeypatch.setattr(marks, "PAGE_BYTES", 1)
    await cloud.create_edge()
    async with cloud.edge() as edge:
        receipts = await sell(edge, "gone 1", "a", "gone 2", "b")
        async with cloud.up():
            for number in (1, 3):
                await until(shop_at(edge).rejections)
                assert (await held(edge)).cause == "rejections"
                assert await shop_at(edge).dismiss(number) == 1
            assert await result_of(receipts[-1]) == 2


@trio_test
async def test_send_is_refused_while_the_disk_has_only_the_space_for_the_upload(cloud, monkeypatch):
    monkeypatch.setattr(send_gate, "DISK_CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(send_gate, "measure_disk", lambda _: DiskUsage(2**20, 2**25, ()))

    async def try_send():
        with suppress(typed.QueueFull):
            return await sell(edge, "a")

    async with cloud.up(), cloud.edge() as edge:
        with pytest.raises(typed.QueueFull, match="disk"):
            await sell(edge, "a")
        monkeypatch.setattr(send_gate, "measure_disk", measure_disk)
        assert await result_of(*await until(try_send)) == 1


@trio_test
async def test_send_is_accepted_while_a_deleted_segment_is_not_yet_free_space(cloud, monkeypatch):
    readings = iter([DiskUsage(5_738_496, 12_587_301, (2_513_766, 2_251_113))] * 3)  # 22 of 28 MiB
    monkeypatch.setattr(send_gate, "measure_disk", lambda path: next(readings, measure_disk(path)))
    async with cloud.up(), cloud.edge() as edge:
        assert await result_of(*await sell(edge, "a")) == 1


@trio_test
async def test_no_send_passes_while_a_full_disk_is_measured_again(cloud, monkeypatch):
    readings = []

    def measure_full_disk(path):
        readings.append(path)
        return DiskUsage(2**20, 0, ())

    monkeypatch.setattr(send_gate, "DISK_CHECK_INTERVAL_S", 0.01)
    async with cloud.up(), cloud.edge() as edge:
        await sell(edge, "a")
        monkeypatch.setattr(send_gate, "measure_disk", measure_full_disk)
        await until(lambda: len(readings) > 1)
        with pytest.raises(typed.QueueFull, match="disk"):
            await sell(edge, "b")


@trio_test
async def test_shrinking_disk_drops_no_command_that_a_restored_cluster_has_lost(
    cloud, tmp_path, monkeypatch
):
    items = [random.Random(number).randbytes(400_000).hex() for number in range(8)]
    async with cloud.up(), cloud.edge() as edge:
        await result_of(*await sell(edge, "a"))
    shutil.copytree(tmp_path / "cloud", tmp_path / "earlier")
    async with cloud.up(), cloud.edge() as edge:
        await sell(edge, *items)
        await drained(edge)
    restore(tmp_path, "cloud", "earlier")
    async with cloud.up() as node:
        async with cloud.edge() as edge:
            await held(edge)
        monkeypatch.setattr(send_gate, "measure_disk", lambda _: DiskUsage(2**23, 0, (2**21,) * 16))
        async with cloud.edge() as edge:
            with suppress(typed.QueueFull):  # this waits for the gate's first measurement
                await sell(edge, "gone")
            assert "no longer has" not in (await held(edge)).why
            await resolve(edge, "restored")
        assert await shop_at(node).submit(Sell("last")) == len(items) + 2


@trio_test
async def test_full_queue_keeps_lost_commands_even_while_the_mark_is_unreadable(
    cloud, tmp_path, monkeypatch
):
    async def deny(*_):
        return Hold("denied", "no grant")

    async def names_denial():
        return "no grant" in (await held(edge)).why

    items = [letter * 70_000 for letter in "abc"]
    await cloud.create_edge()
    shutil.copytree(tmp_path / "cloud", tmp_path / "earlier")
    async with cloud.up(), cloud.edge() as edge:
        await sell(edge, *items)
        await drained(edge)
    restore(tmp_path, "cloud", "earlier")
    async with cloud.up() as node:
        async with cloud.edge() as edge:
            await held(edge)
        read_mark = sender.Sender._read_mark
        monkeypatch.setattr(sender.Sender, "_read_mark", deny)
        async with cloud.edge(queue_size=250_000) as edge:
            await until(names_denial)
            with pytest.raises(typed.QueueFull, match="--resend"):
                await sell(edge, items[0])
            monkeypatch.setattr(sender.Sender, "_read_mark", read_mark)
            await resolve(edge, "restored")
            await result_of(*await sell(edge, items[0]))
        assert await shop_at(node).read(Sales()) == [*items, items[0]]


@trio_test
async def test_corrupt_directory_is_refused_and_its_intact_commands_can_be_recovered(
    cloud, tmp_path
):
    await cloud.create_edge()
    async with cloud.edge() as edge:
        await sell(edge, "a", "b", "to be destroyed", "c", "d")
        cluster_id = edge.status()["cluster_id"]
    for segment in (tmp_path / "site").rglob("segment-*.log"):
        segment.write_bytes(segment.read_bytes().replace(b"destroyed", b"DESTROYED"))
    with pytest.raises(DataDamaged, match="no peer"):
        async with cloud.edge():
            pass
    arguments = [str(tmp_path / "saved"), "--from", str(tmp_path / "site"), "--replicas", "1"]
    recovered = await trio.to_thread.run_sync(
        run_paxos, "recover", *arguments, "--yes-lose-data", cluster_id
    )
    assert recovered.exit_code == 0, recovered.output
    async with cloud.up() as node, cloud.edge("saved") as edge:
        await result_of(*await sell(edge, "e"))
        assert await shop_at(node).read(Sales()) == ["a", "b", "e"]
        await node.client.config.put("site/fps", 25)
        await wait_for_value(edge.client, "site/fps", 25, "site/")


@trio_test
@pytest.mark.parametrize("part", ["last batch", "snapshot"])
async def test_any_corruption_names_recover_and_not_the_remedy_of_a_replica(cloud, tmp_path, part):
    await cloud.create_edge()
    async with cloud.edge() as edge:
        await sell(edge, "a")
        if part == "snapshot":
            await edge.client.take_snapshot(edge.url)
        await sell(edge, "b")
    path = max((tmp_path / "site").rglob("snapshot-*" if part == "snapshot" else "segment-*.log"))
    data = bytearray(path.read_bytes())
    data[len(data.rstrip(b"\0")) - 2] ^= 1
    path.write_bytes(data)
    with pytest.raises(DataDamaged, match="paxos recover") as raised:
        async with cloud.edge():
            pass
    assert "replace" not in str(raised.value)


@trio_test
async def test_site_keeps_sending_offline_after_its_scope_was_widened(cloud, tmp_path, monkeypatch):
    monkeypatch.setattr(follower, "CONNECT_TIMEOUT_S", 0.1)
    async with cloud.up(), cloud.edge() as edge:
        await sell(edge, "a")
    scope = ["site/", "global/"]
    async with open_edge([cloud.url], tmp_path / "site", scope=scope, listen=ANY_PORT) as edge:
        assert (await sell(edge, "b"))[0].number == 2
        with pytest.raises(paxos.CommandFailed, match="site/"):
            await edge.client.config.get("global/fps")


@dataclass(frozen=True)
class Correct(typed.Command[Shop, None]):
    index: int

    def needs(self, shop):
        return paxos.RequiredPermission("write", shop.sales[self.index])

    def apply(self, shop, at):
        shop.sales[self.index] += "!"


def guarded_shop():
    return typed.Machine(Shop, Sell, Correct, Sales)


@trio_test
async def test_denial_holds_the_queue_and_a_failing_needs_rejects_the_command(tmp_path):
    machines = {
        "config": "statemachines.edge_config:EdgeConfig",
        "shop": f"{__name__}:guarded_shop",
    }
    secure = cluster.bootstrap_cluster(
        tmp_path / "c", replicas=1, machines=machines, base_port=free_base_port(1), secure=True
    )
    async with paxos.open_node(secure, 1) as node:
        access = Access(node.client)
        await access.grant(Grant("node 1", "administer"), Grant("admin", "write", "config", "site"))
        await access.grant(Grant("admin", "read", "config", "site"))
        async with open_edge(secure, tmp_path / "e", scope=["site/"], listen=ANY_PORT) as edge:
            for command in (Sell("a"), Correct(7), Correct(0)):
                await shop_at(edge).send(command)
            assert (await held(edge)).cause == "denied"
            await access.grant(Grant("admin", "write", "shop"))
            await drained(edge)
            (rejection,) = await shop_at(edge).rejections()
            assert (rejection.number, "IndexError" in rejection.reason) == (2, True)
        assert await shop_at(node).read(Sales()) == ["a!"]


@trio_test
async def test_edge_sends_through_a_relay_that_does_not_disclose_its_own_queue(cloud):
    relay_url = f"tcp://127.0.0.1:{free_base_port(1)}"
    async with (
        cloud.up(),
        cloud.edge("relay", pass_on=relay_url) as relay,
        cloud.edge(via=relay_url) as edge,
    ):
        assert await result_of(*await sell(edge, "a")) == 1
        assert await result_of(*await sell(relay, "b")) == 2
        async with find_routes([cloud.url], relay_url, transport_for).relay() as tunnel:
            await tunnel.config.list("site/")
            with pytest.raises(paxos.RequestRefused, match=LOCAL_COPY_ADDRESS.host):
                await tunnel.read(EDGE_MACHINE, encode_request(Kind.STATUS), timeout=0.5)
        assert (await queue_status(relay)).pending == 0


def test_threads_and_asyncio_send_embedded_and_through_the_socket(cloud, tmp_path):
    options = {"scope": ["site/"], "listen": ANY_PORT}

    async def send_with_asyncio(url):
        async with paxos.open_client(url) as client:
            first = await result_of(await typed.Client(client, "shop").send(Sell("c")))
        async with paxos.open_edge(cloud.url, tmp_path / "asyncio", **options) as edge:
            return first, await result_of(*await sell(edge, "d"))

    with (
        paxos.blocking.open_node(
            data=tmp_path / "cloud",
            url=cloud.url,
            peers=[cloud.url],
            machines={"shop": without_refunds},
            builtins=True,
        ),
        paxos.blocking.open_edge(cloud.url, tmp_path / "threads", **options) as edge,
        paxos.blocking.open_client(edge.url) as client,
    ):
        embedded, remote = (typed.BlockingClient(each, "shop") for each in (edge.client, client))
        assert embedded.send(Sell("a")).result(timeout=HANG_GUARD_S) == 1
        assert remote.send(Sell("b")).result(timeout=HANG_GUARD_S) == 2
        with pytest.raises(SoldOut):
            remote.send(Sell("gone")).result(timeout=HANG_GUARD_S)
        assert embedded.dismiss(*remote.rejections()) == 1
        assert asyncio.run(send_with_asyncio(edge.url)) == (3, 4)
