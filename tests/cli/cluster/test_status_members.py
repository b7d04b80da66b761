"""``paxos status`` takes the member list from the cluster, not from the cluster file."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
import trio

from paxos import connect
from paxos.cli.connect import fetch_statuses
from paxos.cli.options import Target
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing, Member, Part
from paxos.core.consensus.quorum import Quorums
from paxos.errors import NoReplicaReachable

URLS = {node: f"tcp://127.0.0.1:700{node}" for node in (1, 2, 3)}
OTHER = "tcp://127.0.0.1:7009"


def status_rows(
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
    answers = trio.run(fetch_statuses, target)
    return [(each.node, each.url, each.document is not None) for each in answers]


def test_unreachable_replacement_is_listed_instead_of_the_replaced_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    running = {URLS[1]: 1, URLS[2]: 2}
    now = {1: URLS[1], 2: URLS[2], 4: URLS[3]}
    rows = [(1, URLS[1], True), (2, URLS[2], True), (4, URLS[3], False)]
    assert status_rows(monkeypatch, running, now) == rows
    # Its own file names both.
    assert status_rows(monkeypatch, running, now, urls=URLS | {4: URLS[3]}) == rows
    assert status_rows(monkeypatch, running, now, endpoints=tuple(URLS.values())) == rows


def test_unreachable_moved_node_is_listed_once_at_its_new_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = URLS | {3: OTHER}
    rows = status_rows(monkeypatch, {URLS[1]: 1, URLS[2]: 2}, now)
    assert rows == [(1, URLS[1], True), (2, URLS[2], True), (3, OTHER, False)]


def test_member_and_a_different_node_at_its_address_are_both_listed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = {1: URLS[1], 4: URLS[3]}
    rows = status_rows(monkeypatch, {URLS[1]: 1, URLS[3]: 3}, now)
    assert rows == [(1, URLS[1], True), (3, URLS[3], True), (4, URLS[3], False)]


def test_node_reachable_at_two_addresses_is_listed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    assert status_rows(monkeypatch, {URLS[1]: 1, OTHER: 1}, {1: OTHER}) == [(1, URLS[1], True)]


def test_explicit_endpoint_is_listed_even_if_not_a_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rows = status_rows(monkeypatch, {URLS[1]: 1}, {1: URLS[1]}, endpoints=(URLS[1], OTHER))
    assert rows == [(1, URLS[1], True), (None, OTHER, False)]


def test_node_ids_come_from_the_cluster_file_when_all_are_unreachable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rows = status_rows(monkeypatch, {}, {})
    assert rows == [(node, url, False) for node, url in URLS.items()]
