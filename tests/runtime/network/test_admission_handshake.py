"""Handshakes with a node whose data directory was rolled back, or whose settings differ."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.core.config import FEATURE_MEMBERSHIP, FEATURE_ROLLBACK_DETECTION
from paxos.core.messages import LogEnd
from paxos.net.handshake import ROLLBACK_PREFIX
from paxos.runtime.network.admission import LocalRollback, PeerRollback
from paxos.runtime.network.connections import PeerUp
from tests.runtime.network.connection_harness import (
    HELLO,
    V1,
    V2,
    V3,
    Network,
    Node,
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
    ("theirs", "feature", "let_in_as", "named"),
    [
        (OURS, FEATURE_ROLLBACK_DETECTION, FEATURE_ROLLBACK_DETECTION, ""),
        ("", FEATURE_ROLLBACK_DETECTION, FEATURE_ROLLBACK_DETECTION, ""),
        (
            "alpha=64 sessions_max=10 python=3.13",
            FEATURE_ROLLBACK_DETECTION,
            FEATURE_ROLLBACK_DETECTION,
            "python is 3.13",
        ),
        ("alpha=32 sessions_max=10", FEATURE_MEMBERSHIP, FEATURE_MEMBERSHIP, "alpha is 32"),
        ("alpha=64 sessions_max=9 later=1", FEATURE_ROLLBACK_DETECTION, None, "sessions_max is 9"),
    ],
    ids=["none", "a release before", "python", "alpha before the feature", "sessions_max"],
)
def test_shared_setting_mismatch_is_reported_with_name_and_values(
    theirs: str, feature: int, let_in_as: int | None, named: str
) -> None:
    async def test(world: Network) -> None:
        one = await world.node(1)
        one.links._handshake_handler._welcome = replace(
            one.links._handshake_handler._welcome, settings=OURS
        )
        one.links.update_members(world.members, None, feature)
        stranger = await world.stranger()
        stranger.say(replace(HELLO, feature=FEATURE_ROLLBACK_DETECTION, settings=theirs))
        if let_in_as is None:
            assert f"{named} on node 3 and 10 on node 1" in await stranger.refusal()
            return
        assert (await stranger.welcome()).settings == OURS
        await one.until_event(PeerUp(V3))
        (up,) = [each for each in one.events if isinstance(each, PeerUp)]
        assert up.feature == let_in_as
        assert one.link(3).error.startswith(named)
        assert bool(one.link(3).error) is bool(named)

    run_on_network(test)
