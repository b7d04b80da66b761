"""Admin requests: routing to the leader, retries, and snapshot downloads."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any

import pytest
import trio

import paxos
from paxos import codec
from paxos.client.admin import requests as admin
from paxos.client.admin.requests import AdminRefused
from paxos.core.config import FEATURE
from paxos.core.messages import (
    AdminAnswer,
    ClientAnswer,
    Redirect,
    SnapshotChunk,
    SnapshotName,
    SnapshotOffer,
    SnapshotRequest,
    Status,
    StatusAnswer,
    StatusRequest,
)
from paxos.net import handshake
from paxos.net.handshake import Welcome
from paxos.net.poller import Poller
from paxos.net.status import MEMBERSHIP_UPDATE_ID, members_document
from paxos.operations.live import LiveCluster
from paxos.transport import Channel, ChannelClosed
from transports import transport_for

virtual_time = pytest.mark.usefixtures("autojump_clock")
"""Not for tests that wait for a thread: virtual time would jump ahead meanwhile."""

CLUSTER = "ab" * 16
Answer = Callable[[Any], Sequence[ClientAnswer] | None]
"""A node's responses to a message, or None to close the connection."""
URLS = {node: f"memory://admin-{node}" for node in (1, 2, 3)}


class ScriptedNodes:
    """Fake nodes with scripted responses."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.asked: list[tuple[int, Any]] = []
        self._nursery = nursery

    async def node(
        self, node: int, answer: Answer, *, delay_s: float = 0, cluster: str = CLUSTER
    ) -> str:
        """Run a node that takes ``delay_s`` for each response; return its URL."""
        await self._nursery.start(
            self._run, Welcome(cluster, node, 1, 7, URLS, FEATURE), answer, delay_s
        )
        return URLS[node]

    async def _run(
        self,
        welcome: Welcome,
        answer: Answer,
        delay_s: float,
        *,
        task_status: trio.TaskStatus[None],
    ) -> None:
        greeted: set[Channel] = set()
        node = welcome.node
        with Poller() as bell:
            transport = transport_for(URLS[node])
            async with transport.listen(URLS[node], bell, bell.wake):
                task_status.started()
                while True:
                    channels = await bell.wait(trio.current_time() + 1_000)
                    await trio.sleep(delay_s)
                    for channel in channels:
                        with suppress(ChannelClosed):  # it left
                            self._answer(welcome, answer, channel, greeted)

    def _answer(
        self, welcome: Welcome, answer: Answer, channel: Channel, greeted: set[Channel]
    ) -> None:
        for frame in channel.receive_nowait():
            if channel not in greeted:
                greeted.add(channel)
                handshake.decode_hello(frame)
                channel.send_nowait([handshake.encode(welcome)])
                continue
            message = codec.decode_client(frame)
            self.asked.append((welcome.node, message))
            answers = answer(message)
            if answers is None:
                channel.close()
                return
            channel.send_nowait([codec.encode(each) for each in answers])


@asynccontextmanager
async def scripted() -> AsyncIterator[ScriptedNodes]:
    async with trio.open_nursery() as nursery:
        yield ScriptedNodes(nursery)
        nursery.cancel_scope.cancel()


def done(_: Any) -> list[ClientAnswer]:
    return [AdminAnswer(1, Status.DONE, 5, "done as asked")]


def redirect(to: int) -> Answer:
    return lambda _: [Redirect(to)]


async def transfer(*urls: str, within_s: float = 60) -> admin.AdminDone:
    return await LiveCluster(urls, CLUSTER, within_s).transfer_leader(2)


def without_endpoints(timeout_s: float = 10) -> LiveCluster:
    """Return a cluster handle for calls that specify their own URL."""
    return LiveCluster((), CLUSTER, timeout_s)


@virtual_time
async def test_request_follows_a_redirect_to_an_unlisted_url() -> None:
    async with scripted() as nodes:
        await nodes.node(1, redirect(3))
        await nodes.node(3, done)
        start = trio.current_time()
        assert await transfer(URLS[1]) == (5, "done as asked")
        assert [node for node, _ in nodes.asked] == [1, 3]
        assert trio.current_time() - start < admin.RETRY_DELAY_S


@virtual_time
async def test_redirect_loop_backs_off_until_there_is_a_leader() -> None:
    rounds = 0

    def undecided(_: Any) -> list[ClientAnswer]:
        nonlocal rounds
        rounds += 1
        return done(_) if rounds > 5 else [Redirect(1)]

    async with scripted() as nodes:
        await nodes.node(1, redirect(2))
        await nodes.node(2, undecided)
        start = trio.current_time()
        assert (await transfer(URLS[1])).slot == 5
        assert trio.current_time() - start >= admin.RETRY_DELAY_S


@virtual_time
async def test_request_is_retried_on_another_node_after_a_disconnect() -> None:
    async with scripted() as nodes:
        await nodes.node(1, lambda _: None)
        await nodes.node(2, done)
        assert (await transfer(URLS[1], URLS[2])).slot == 5


@virtual_time
async def test_unanswered_request_is_retried_on_a_new_connection() -> None:
    async with scripted() as nodes:
        await nodes.node(1, lambda _: [])
        await nodes.node(2, done)
        start = trio.current_time()
        assert (await transfer(URLS[1], URLS[2])).slot == 5
        assert trio.current_time() - start >= admin.ATTEMPT_TIMEOUT_S


@virtual_time
async def test_rejected_admin_request_raises_an_error_with_the_reason() -> None:
    async with scripted() as nodes:
        await nodes.node(1, lambda _: [AdminAnswer(1, Status.REFUSED, 0, "because")])
        with pytest.raises(AdminRefused, match="because"):
            await transfer(URLS[1])


@virtual_time
@pytest.mark.parametrize("within_s", [3, 25])  # inside the first attempt, and after it
async def test_sent_request_that_times_out_has_unknown_outcome(within_s: float) -> None:
    async with scripted() as nodes:
        await nodes.node(1, lambda _: [])
        with pytest.raises(paxos.OutcomeUnknown, match=URLS[1]):
            await transfer(URLS[1], within_s=within_s)


@virtual_time
@pytest.mark.parametrize("within_s", [0.2, 1, 3, 60])
async def test_timeout_is_not_spent_on_first_nodes_that_hang(within_s: float) -> None:
    async with scripted() as nodes:
        await nodes.node(1, done, delay_s=math.inf)
        await nodes.node(2, done, delay_s=math.inf)
        await nodes.node(3, done)
        start = trio.current_time()
        assert (await transfer(*URLS.values(), within_s=within_s)).slot == 5
        assert trio.current_time() - start < 1


@virtual_time
async def test_redirect_to_a_leader_that_hangs_does_not_hide_its_successor() -> None:
    async with scripted() as nodes:
        await nodes.node(1, redirect(2))
        await nodes.node(2, done, delay_s=math.inf)
        await nodes.node(3, done)
        assert (await transfer(URLS[1], within_s=1)).slot == 5


@virtual_time
async def test_distant_leader_is_reached_although_a_follower_connects_sooner() -> None:
    async with scripted() as nodes:
        await nodes.node(1, done, delay_s=3)
        await nodes.node(2, redirect(1))
        assert (await transfer(URLS[1], URLS[2], within_s=10)).slot == 5
        assert [node for node, _ in nodes.asked].count(1) == 1


@virtual_time
@pytest.mark.parametrize("status", [Status.DONE, Status.REFUSED])
async def test_node_that_connects_during_a_request_is_not_asked_as_well(status: Status) -> None:
    async with scripted() as nodes:
        for node in (1, 2):
            await nodes.node(node, lambda _: [AdminAnswer(1, status, 5, "")], delay_s=1)
        with nullcontext() if status == Status.DONE else pytest.raises(AdminRefused):
            await transfer(URLS[1], URLS[2])
        await trio.sleep(10)
        assert [node for node, _ in nodes.asked] == [1]


@virtual_time
async def test_node_of_another_cluster_that_connects_second_is_not_asked() -> None:
    async with scripted() as nodes:
        await nodes.node(1, redirect(0), delay_s=1)
        await nodes.node(2, done, delay_s=1, cluster="cd" * 16)
        with pytest.raises(paxos.OutcomeUnknown, match="of cluster"):
            await LiveCluster([URLS[1], URLS[2]], "", 5).transfer_leader(2)
        assert {node for node, _ in nodes.asked} == {1}


@virtual_time
async def test_unsent_request_raises_no_replica_reachable() -> None:
    with pytest.raises(paxos.NoReplicaReachable, match=URLS[1]):
        await transfer(URLS[1], within_s=3)


@virtual_time
async def test_request_is_never_sent_to_another_cluster() -> None:
    async with scripted() as nodes:
        await nodes.node(1, done)
        with pytest.raises(paxos.NoReplicaReachable, match="of cluster"):
            await LiveCluster([URLS[1]], "cd" * 16, 3).transfer_leader(2)
        assert nodes.asked == []


@virtual_time
async def test_membership_notification_is_not_mistaken_for_the_response() -> None:
    news = StatusAnswer(MEMBERSHIP_UPDATE_ID, members_document(URLS))
    async with scripted() as nodes:
        url = await nodes.node(1, lambda _: [news, AdminAnswer(1, Status.DONE, 5, "after news")])
        assert (await transfer(url)).text == "after news"
        await nodes.node(2, lambda _: [news, StatusAnswer(1, b'{"node": 2}')])
        assert await paxos.node_status(URLS[2]) == {"node": 2}


# --- snapshots ------------------------------------------------------------

DATA = bytes(range(256)) * 40
NAME = SnapshotName(5, len(DATA), hashlib.blake2b(DATA, digest_size=16).digest())


def serve(data: bytes = DATA, breaks_every: int = 0) -> Answer:
    """Answer requests for ``data`` in pieces; now and then close the connection instead."""
    count = 0

    def answer(message: Any) -> list[ClientAnswer] | None:
        nonlocal count
        count += 1
        if breaks_every and count % breaks_every == 0:
            return None
        if not isinstance(message, SnapshotRequest):
            return [SnapshotOffer(NAME, 5)]
        piece = data[message.offset : message.offset + 1_000]
        return [SnapshotChunk(NAME, message.offset, piece)]

    return answer


async def test_take_snapshot_returns_the_snapshot_name() -> None:
    async with scripted() as nodes:
        assert await without_endpoints().take_snapshot(await nodes.node(1, serve())) == NAME


@virtual_time
@pytest.mark.parametrize("is_advancing", [True, False])
async def test_take_snapshot_outlasts_its_timeout_only_while_it_advances(is_advancing) -> None:
    finishes_at = trio.current_time() + 100

    def answer(message):
        if not isinstance(message, StatusRequest):
            return []
        if trio.current_time() > finishes_at:
            return [SnapshotOffer(NAME, NAME.through)]
        saving = {"through": 1, "bytes": is_advancing and trio.current_time()}
        return [StatusAnswer(message.number, json.dumps({"saving": saving}).encode())]

    async with scripted() as nodes:
        url = await nodes.node(1, answer)
        with nullcontext() if is_advancing else pytest.raises(paxos.NoReplicaReachable):
            assert await LiveCluster([], CLUSTER, 10).take_snapshot(url) == NAME


async def test_snapshot_download_resumes_after_disconnects() -> None:
    async with scripted() as nodes:
        url = await nodes.node(1, serve(breaks_every=4))
        got: list[bytes] = []
        await without_endpoints().fetch_snapshot(url, NAME, got.append)
        assert b"".join(got) == DATA
        asked = [message.offset for _, message in nodes.asked]
        assert len(asked) < 2 * len(got)


async def test_snapshot_with_a_digest_mismatch_is_rejected() -> None:
    async with scripted() as nodes:
        url = await nodes.node(1, serve(DATA[:-1] + b"x"))
        with pytest.raises(LookupError, match="corrupt"):
            await without_endpoints().fetch_snapshot(url, NAME, lambda _: None)


async def test_stalled_snapshot_download_times_out_and_reports_progress() -> None:
    serving = serve()

    def falls_silent(message: Any) -> Sequence[ClientAnswer] | None:
        return serving(message) if message.offset < 3_000 else []

    async with scripted() as nodes:
        url = await nodes.node(1, falls_silent)
        with pytest.raises(paxos.NoReplicaReachable, match="after 3000 of"):
            await without_endpoints(0.5).fetch_snapshot(url, NAME, lambda _: None)
