"""Which spelling of a member's URL a client dials."""

from __future__ import annotations

from paxos.client.member_urls import MemberUrls
from paxos.net.urls import deduplicate_urls


def test_configured_spelling_wins_over_the_advertised_one():
    urls = MemberUrls(("ws://proxy/1/?token=mine",))
    members = urls.update(urls.configured[0], {1: "ws://proxy/1", 2: "ws://proxy/2/"})
    assert members == {1: "ws://proxy/1/?token=mine", 2: "ws://proxy/2/"}


def test_members_that_differ_only_in_their_queries_stay_apart():
    members = {node: f"bus://gate?node={node}" for node in (1, 2, 3)}
    assert deduplicate_urls(members.values()) == tuple(members.values())
    assert MemberUrls((members[1],)).update(members[1], members) == members
