"""Handshakes with a node whose data directory was rolled back, or whose settings differ."""

from __future__ import annotations

from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from paxos.core.messages import LogEnd
from paxos.logging.rate_limit import INTERVAL_S
from paxos.net.handshake import ROLLBACK_PREFIX
from paxos.runtime.network.admission import LocalRollback, PeerRollback
from paxos.runtime.network.connections import PeerUp
from tests.runtime.network.connection_harness import (
    CLIENT,
    HELLO,
    V1,
    V2,
    V3,
    Network,
    Node,
    elapse,
    run_on_network,
)
from tests.waiting import until

END = LogEnd(7, b"place")


def is_missing_from_log(end: LogEnd) -> bool:
    return end == END


def test_node_detects_its_data_rollback_on_an_inbound_handshake() -> None:
    async def test(world: Network) -> None:
        copy, other = Node(world, 1), Node(world, 2)
        (
            copy.links._handshake_handler._is_batch_missing,
            other.links._handshake_handler._get_peer_last_batch,
        ) = (
            is_missing_from_log,
            lambda _: END,
        )
        for node in (copy, other):
            await world._nursery.start(node.run)
        await copy.until_event(LocalRollback(V2, END))
        await other.until_event(PeerRollback(V1))
        assert other.link(1).error.startswith(ROLLBACK_PREFIX)
        assert not [each for each in (*copy.events, *other.events) if isinstance(each, PeerUp)]

    run_on_network(test)


def test_node_detects_its_data_rollback_on_an_outbound_handshake() -> None:
    async def test(world: Network) -> None:
        other, copy = Node(world, 1), Node(world, 2)
        (
            copy.links._handshake_handler._is_batch_missing,
            other.links._handshake_handler._get_peer_last_batch,
        ) = (
            is_missing_from_log,
            lambda _: END,
        )
        for node in (other, copy):
            await world._nursery.start(node.run)
        await copy.until_event(LocalRollback(V1, END))
        assert PeerUp(V1) not in copy.events
        # It was admitted before it read the response, and then sends only its rejection.
        await until(lambda: other.frames)
        assert ROLLBACK_PREFIX.encode() in other.frames[0][1]

    run_on_network(test)


OURS = "alpha=64 sessions_max=10 python=3.11"


@pytest.mark.parametrize(
    ("theirs", "is_admitted", "named"),
    [
        (OURS, True, ""),
        ("alpha=64 sessions_max=10 python=3.13", True, "python is 3.13"),
        ("alpha=64 sessions_max=9 later=1", False, "sessions_max is 9"),
    ],
    ids=["none", "python", "sessions_max"],
)
@pytest.mark.parametrize("cluster_level", [2, 7, 12])
def test_shared_setting_mismatch_is_reported_with_name_and_values(
    theirs: str, cluster_level: int, is_admitted: bool, named: str
) -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        one.links._handshake_handler._welcome = replace(
            one.links._handshake_handler._welcome, settings=OURS
        )
        one.links.update_members(world.members, None, cluster_level)
        stranger = await world.stranger()
        stranger.say(replace(HELLO, feature=12, settings=theirs))
        if not is_admitted:
            assert f"{named} on node 3 and 10 on node 1" in await stranger.refusal()
            return
        assert (await stranger.welcome()).settings == OURS
        await one.until_event(PeerUp(V3))
        (up,) = [each for each in one.events if isinstance(each, PeerUp)]
        assert up.feature == 12
        assert one.link(3).error.startswith(named)
        assert bool(one.link(3).error) is bool(named)

    run_on_network(test)


def test_old_client_that_keeps_retrying_is_logged_once_and_then_counted() -> None:
    async def test(world: Network) -> None:
        await world.node(1)
        for _ in range(3):
            old = await world.stranger()
            old.say(replace(CLIENT, feature=11))
            assert "is too old" in await old.refusal()
        await elapse(INTERVAL_S + 5)

    with capture_logs() as logs:
        run_on_network(test)
    assert [each.get("more") for each in logs if each.get("code") == "release_too_old"] == [None, 2]
