"""Handshakes with a node whose data directory was rolled back, or whose settings differ."""

from __future__ import annotations

from dataclasses import replace

import pytest

from paxos.core.config import FEATURE_COPIES, FEATURE_MEMBERSHIP
from paxos.core.messages import LogEnd
from paxos.net.handshake import WENT_BACK
from paxos.runtime.admission import PeerWentBack, WentBack
from paxos.runtime.connections import PeerUp
from tests.transports.test_links import HELLO, V1, V2, V3, Node, World, in_world

END = LogEnd(7, b"place")


def lacks(end: LogEnd) -> bool:
    return end == END


def test_older_copy_that_is_dialled_by_who_knows_refuses_and_says_why() -> None:
    async def test(world: World) -> None:
        copy, other = Node(world, 1), Node(world, 2)
        copy.links._handshakes._lacks, other.links._handshakes._log_of = lacks, lambda _: END
        for node in (copy, other):
            await world._nursery.start(node.run)
        await copy.until_event(WentBack(V2, END))
        await other.until_event(PeerWentBack(V1))
        assert other.link(1).trouble.startswith(WENT_BACK)
        assert not [each for each in (*copy.events, *other.events) if isinstance(each, PeerUp)]

    in_world(test)


def test_older_copy_that_dials_who_knows_refuses_the_answer_and_says_why() -> None:
    async def test(world: World) -> None:
        other, copy = Node(world, 1), Node(world, 2)
        copy.links._handshakes._lacks, other.links._handshakes._log_of = lacks, lambda _: END
        for node in (other, copy):
            await world._nursery.start(node.run)
        await copy.until_event(WentBack(V1, END))
        assert PeerUp(V1) not in copy.events
        # It was admitted before it read the response, and then sends only its rejection.
        await other.until(lambda: other.frames)
        assert WENT_BACK.encode() in other.frames[0][1]

    in_world(test)


OURS = "alpha=64 sessions_max=10 python=3.11"


@pytest.mark.parametrize(
    ("theirs", "feature", "let_in_as", "named"),
    [
        (OURS, FEATURE_COPIES, FEATURE_COPIES, ""),
        ("", FEATURE_COPIES, FEATURE_COPIES, ""),
        ("alpha=64 sessions_max=10 python=3.13", FEATURE_COPIES, FEATURE_COPIES, "python is 3.13"),
        ("alpha=32 sessions_max=10", FEATURE_MEMBERSHIP, FEATURE_MEMBERSHIP, "alpha is 32"),
        ("alpha=64 sessions_max=9 later=1", FEATURE_COPIES, None, "sessions_max is 9"),
    ],
    ids=["none", "a release before", "python", "alpha before the feature", "sessions_max"],
)
def test_settings_that_differ_are_told_with_their_name_and_both_values(
    theirs: str, feature: int, let_in_as: int | None, named: str
) -> None:
    async def test(world: World) -> None:
        one = await world.node(1)
        one.links._handshakes._welcome = replace(one.links._handshakes._welcome, settings=OURS)
        one.links.follow(world.members, None, feature)
        stranger = await world.stranger()
        stranger.say(replace(HELLO, feature=FEATURE_COPIES, settings=theirs))
        if let_in_as is None:
            assert f"{named} on node 3 and 10 on node 1" in await stranger.refusal()
            return
        assert (await stranger.welcome()).settings == OURS
        await one.until_event(PeerUp(V3))
        (up,) = [each for each in one.events if isinstance(each, PeerUp)]
        assert up.feature == let_in_as
        assert one.link(3).trouble.startswith(named)
        assert bool(one.link(3).trouble) is bool(named)

    in_world(test)
