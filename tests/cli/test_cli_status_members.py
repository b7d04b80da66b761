"""``paxos status`` takes the member list from the cluster, not from the cluster file."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
import trio

from paxos import connect
from paxos.cli.connect import ask_statuses
from paxos.cli.options import Target
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.quorum import Quorums
from paxos.errors import NoReplicaReachable

URLS = {node: f"tcp://127.0.0.1:700{node}" for node in (1, 2, 3)}
OTHER = "tcp://127.0.0.1:7009"


def shown(
    monkeypatch: pytest.MonkeyPatch,
    running: Mapping[str, int],
    members: Mapping[int, str],
    *,
    urls: Mapping[int, str] = URLS,
    endpoints: tuple[str, ...] = (),
) -> list[tuple[int | None, str, bool]]:
    """Return the node ID, URL and reachability of each row.

    Args:
        monkeypatch: Replaces the status request with a fake.
        running: The IDs of the responding nodes, by URL.
        members: The members' URLs, by node ID.
        urls: The URLs in the cluster file.
        endpoints: URLs that are given instead of a file.
    """
    entries = [Member(node, 1000 + node, Part.VOTER, url) for node, url in members.items()]
    quorums = Quorums.majority([each.voter for each in entries]) if entries else None
    told = (
        {}
        if quorums is None
        else {
            "configuration": configuration_fields(Governing(9, Configuration(4, quorums, entries)))
        }
    )

    async def node_status(url: str, **_: Any) -> dict[str, Any]:
        if url not in running:
            raise NoReplicaReachable("refused")
        return {"node": running[url], **told}

    monkeypatch.setattr(connect, "node_status", node_status)
    named = {} if endpoints else urls
    target = Target(endpoints or tuple(named.values()), 1.0, True, None, named, None)
    answers = trio.run(ask_statuses, target)
    return [(each.node, each.url, each.document is not None) for each in answers]


def test_dead_node_that_took_anothers_place_at_its_address_is_shown_and_the_old_one_is_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    running = {URLS[1]: 1, URLS[2]: 2}
    now = {1: URLS[1], 2: URLS[2], 4: URLS[3]}
    rows = [(1, URLS[1], True), (2, URLS[2], True), (4, URLS[3], False)]
    assert shown(monkeypatch, running, now) == rows
    # Its own file names both.
    assert shown(monkeypatch, running, now, urls=URLS | {4: URLS[3]}) == rows
    assert shown(monkeypatch, running, now, endpoints=tuple(URLS.values())) == rows


def test_dead_node_that_moved_is_shown_once_and_where_it_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = URLS | {3: OTHER}
    rows = shown(monkeypatch, {URLS[1]: 1, URLS[2]: 2}, now)
    assert rows == [(1, URLS[1], True), (2, URLS[2], True), (3, OTHER, False)]


def test_member_at_whose_address_another_answers_is_shown_beside_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = {1: URLS[1], 4: URLS[3]}
    rows = shown(monkeypatch, {URLS[1]: 1, URLS[3]: 3}, now)
    assert rows == [(1, URLS[1], True), (3, URLS[3], True), (4, URLS[3], False)]


def test_node_that_answers_at_two_addresses_is_one(monkeypatch: pytest.MonkeyPatch) -> None:
    assert shown(monkeypatch, {URLS[1]: 1, OTHER: 1}, {1: OTHER}) == [(1, URLS[1], True)]


def test_address_that_a_person_names_is_shown_although_no_member_is_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rows = shown(monkeypatch, {URLS[1]: 1}, {1: URLS[1]}, endpoints=(URLS[1], OTHER))
    assert rows == [(1, URLS[1], True), (None, OTHER, False)]


def test_nodes_have_the_names_of_the_file_while_nobody_answers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rows = shown(monkeypatch, {}, {})
    assert rows == [(node, url, False) for node, url in URLS.items()]
