"""Asks all members about themselves, also those no file names; finds the latest configuration.

Owns who is asked: the URLs one starts with, then the members that the answers name, until nobody
is left. What a node says of itself is taken as it is; only the latest configuration is taken from
all of them together. A node that does not answer is part of the picture, not an error.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import trio

from paxos.client.admin.node_connection import NodeConnection, NodeConnectionFailed, connect_to_node
from paxos.codec.configuration_json import governing_from
from paxos.core.config import FEATURE_REQUESTS, Governing, Member
from paxos.core.errors import ConfigurationInvalid, PaxosError
from paxos.core.ids import NodeId, RequestName, Slot
from paxos.core.messages import FindRequest, StatusAnswer, StatusRequest
from paxos.errors import NoReplicaReachable
from paxos.net.urls import distinct, plain, troubles_text
from paxos.transport import Transport

Ask = Callable[[str], Awaitable[Mapping[str, Any]]]
"""Returns a node's status document by its URL, or raises NoReplicaReachable."""

Told = Mapping[str, Any] | str
"""A node's status document, or why there is none."""


class ConfigurationUnknown(PaxosError):
    """No node that answers told a configuration that this release can read."""


@dataclass(frozen=True, slots=True)
class Survey:
    """What the nodes said.

    Attributes:
        governing: The latest configuration that any of them knows.
        documents: Status documents by URL, of those that answered.
        reasons: By URL, why there was no answer.
    """

    governing: Governing
    documents: Mapping[str, Mapping[str, Any]]
    reasons: Mapping[str, str]

    def of(self, member: Member) -> Mapping[str, Any] | None:
        """Return what this member said, in this life; None if it did not answer."""
        return next((self.documents[url] for url in self._urls_of(member)), None)

    def url_of(self, member: Member) -> str:
        """Return where this member answered, which a tunnel may hide; else where it should."""
        return next(self._urls_of(member), member.url)

    def _urls_of(self, member: Member) -> Iterator[str]:
        for url, document in self.documents.items():
            if (document["node"], document["incarnation"]) == member.voter:
                yield url

    @property
    def decided_through(self) -> Slot:
        """The highest slot that any of them knows decided without a gap."""
        return decided_through(self.documents.values())

    @property
    def leader(self) -> NodeId | None:
        """Who says that it leads; the one with the highest ballot if it is several."""
        leading = [
            (_ballot_key(document["ballot"]), document["node"])
            for document in self.documents.values()
            if document["role"] == "leader"
        ]
        return max(leading)[1] if leading else None

    @property
    def waits_for(self) -> str:
        """What the leader says of a change under way, and what it waits for; empty if none is."""
        told = (d.get("change") for d in self.documents.values() if d["node"] == self.leader)
        return next((str(text) for text in told if text), "")


def _ballot_key(text: str) -> tuple[int, int]:
    number, _, node = text.partition(".")
    return int(number), int(node or 0)


# --- one node -----------------------------------------------------------------------------------


async def node_status(
    url: str,
    transport_for: Callable[[str], Transport],
    *,
    cluster: str = "",
    timeout_s: float,
    request: RequestName | None = None,
) -> dict[str, Any]:
    """Ask one node about itself, on a connection of its own.

    Args:
        url: Where it listens.
        transport_for: Finds the transport for a URL.
        cluster: The cluster's id it must belong to; empty for any.
        timeout_s: How long it may take.
        request: What it is to be asked about, too. Its answer is then the field ``request``; None
            if it is of a release that knows no such question.

    Raises:
        NoReplicaReachable: There was no answer in time; ``reason`` says why.
    """
    try:
        with trio.move_on_after(timeout_s):
            async with connect_to_node(url, transport_for, cluster=cluster) as conversation:
                document = await _ask(conversation, StatusRequest(1))
                if request is not None:
                    knows = document.get("feature_known", 0) >= FEATURE_REQUESTS
                    question = FindRequest(2, *request)
                    document["request"] = await _ask(conversation, question) if knows else None
                return document
    except NodeConnectionFailed as error:
        raise NoReplicaReachable(error.reason) from error
    raise NoReplicaReachable(f"{url}: no answer within {timeout_s:g} s")


async def _ask(
    conversation: NodeConnection, question: StatusRequest | FindRequest
) -> dict[str, Any]:
    conversation.say(question)
    answer = await conversation.hear()
    if not isinstance(answer, StatusAnswer):
        raise NodeConnectionFailed(f"asked for a status, got {answer}")
    document: dict[str, Any] = json.loads(answer.document)
    return document


# --- all of them --------------------------------------------------------------------------------


async def ask_nodes(ask: Ask, urls: Iterable[str]) -> dict[str, Told]:
    """Ask the nodes at ``urls``, all at once; return what each said, in the order of the URLs."""
    told: dict[str, Told] = dict.fromkeys(urls, "")

    async def ask_one(url: str) -> None:
        try:
            told[url] = await ask(url)
        except NoReplicaReachable as error:
            told[url] = error.reason

    async with trio.open_nursery() as nursery:
        for url in told:
            nursery.start_soon(ask_one, url)
    return told


async def ask_members(ask: Ask, endpoints: Iterable[str]) -> dict[str, Told]:
    """Ask the nodes at ``endpoints``, and every member of whom one of them knows.

    From here, a member's URL may lead to another cluster, as behind a tunnel. That is no answer.
    """
    told = await ask_nodes(ask, distinct(endpoints))
    clusters = {each.get("cluster_id") for each in told.values() if not isinstance(each, str)}

    async def ask_member(url: str) -> Mapping[str, Any]:
        document = await ask(url)
        if (cluster := document.get("cluster_id")) not in clusters:
            raise NoReplicaReachable(f"a node of another cluster answers there ({cluster})")
        return document

    while True:
        latest = latest_configuration(told.values())
        members = () if latest is None else latest.configuration.members
        asked = {plain(url) for url in told}
        urls = distinct(each.url for each in members if each.url and plain(each.url) not in asked)
        if not urls:
            return told
        told |= await ask_nodes(ask_member, urls)


async def survey(ask: Ask, endpoints: Iterable[str]) -> Survey:
    """Ask everyone.

    Args:
        ask: Asks one node.
        endpoints: Where to begin.

    Raises:
        NoReplicaReachable: Nobody answered.
        ConfigurationUnknown: Nobody who answered told a configuration that this release reads.
    """
    told = await ask_members(ask, endpoints)
    documents = {url: each for url, each in told.items() if not isinstance(each, str)}
    reasons = {url: each for url, each in told.items() if isinstance(each, str)}
    if not documents:
        raise NoReplicaReachable(troubles_text(reasons) or "there are no URLs to ask")
    latest = latest_configuration(told.values())
    if latest is None:
        releases = sorted({str(document.get("version")) for document in documents.values()})
        raise ConfigurationUnknown(
            f"this release cannot read the configuration of the cluster, whose nodes run"
            f" {', '.join(releases)}: ask with that release"
        )
    return Survey(latest, documents, reasons)


def latest_configuration(told: Iterable[Told]) -> Governing | None:
    """Return the configuration of the highest version among nodes' statuses; None if none is told.

    A node of a later release may tell one that this release cannot read. Others still can.
    """
    latest: Governing | None = None
    for document in told:
        if isinstance(document, str) or "configuration" not in document:
            continue
        try:
            governing = governing_from(document["configuration"])
        except ConfigurationInvalid:
            continue
        if latest is None or governing.configuration.version > latest.configuration.version:
            latest = governing
    return latest


def decided_through(told: Iterable[Told]) -> Slot:
    """Return the highest slot that any node knows decided without a gap."""
    documents = (each for each in told if not isinstance(each, str))
    return max((document["decided_through"] for document in documents), default=0)
