"""The rules by which nodes form a cluster, join it, and replace their former selves.

This module does no I/O. A driver probes the URLs in ``Formation.urls_to_probe``, reports the
answers to ``record_response``, and carries out the step that ``decide`` returns.

Two clusters never share a disk, because a disk stores one record for good, and a cluster starts
only after the disks at all its URLs have stored its record. Silence never counts as an answer. A
node without a log never votes under an old identity: it has a new incarnation, and enters through
membership changes that need a quorum.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from random import Random
from typing import NamedTuple

from paxos.core.config import Configuration, Member, Part
from paxos.formation.messages import (
    BootstrapRecord,
    Candidate,
    ClusterView,
    ProbeResponse,
    SettingValue,
)
from paxos.net.urls import format_url_errors, normalize_url
from paxos.operations import membership_plans as plans

LAG_SLOTS_MAX = 64
"""A learner asks for a vote once it is this close to the leader, which then checks for itself."""


def address(url: str) -> str:
    """Return what identifies a node in a URL. A cluster that enables TLS changes only schemes."""
    return normalize_url(url).partition("://")[2]


class Placement(NamedTuple):
    """A node's place in its deployment.

    Attributes:
        url: The URL at which the others reach this node.
        peers: The URLs of all nodes, including this one, sorted by ``address``.
        cluster: The only cluster that this node may join. If set, it never forms one.
    """

    url: str
    peers: tuple[str, ...]
    cluster: str = ""


@dataclass(frozen=True, slots=True)
class Bind:
    """Store ``record`` durably, before any further probe is answered."""

    record: BootstrapRecord


@dataclass(frozen=True, slots=True)
class Install:
    """Create the log of ``member``, and start it. ``members`` are the nodes that it contacts."""

    member: Member
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class Propose:
    """Ask the leader, at ``url``, for a membership change. ``text`` describes it."""

    url: str
    configuration: Configuration
    text: str


@dataclass(frozen=True, slots=True)
class Done:
    """The running node has its place in the cluster."""


@dataclass(frozen=True, slots=True)
class Replaced:
    """The running node has lost its place to a successor at its URL, and must join anew."""


@dataclass(frozen=True, slots=True)
class Removed:
    """An operator removed the running node, so it stays out."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing can be done yet. ``reason`` names the cause and the fix."""

    reason: str


Step = Bind | Install | Propose | Done | Replaced | Removed | Wait


class Formation:
    """The decisions of one node, from an empty directory until it votes.

    Create a new instance after each durable step, so that the next decision uses new answers.

    Args:
        placement: The node's URL and peers.
        me: The node's durable state.
        settings: The settings of a cluster that this node forms.
        rng: The source of a new cluster's ID.
        is_joining: Whether the running node has yet to get its vote. Only such a node promotes
            itself, so a restart cannot undo an operator's demotion.

    Attributes:
        epoch: Read it before sending a probe, and pass it to ``record_response`` with the answer.
    """

    def __init__(
        self,
        placement: Placement,
        me: Candidate,
        settings: Mapping[str, SettingValue],
        rng: Random,
        *,
        is_joining: bool = False,
    ) -> None:
        self._placement = placement
        self._address = address(placement.url)
        self._me = me
        self._settings = settings
        self._rng = rng
        self._is_joining = is_joining
        self._responses: dict[str, ProbeResponse] = {}  # all three by address
        self._errors: dict[str, str] = {}
        self._response_epochs: dict[str, int] = {}
        self.epoch = 0

    # --- probes -----------------------------------------------------------------------------------

    @property
    def may_bootstrap(self) -> bool:
        """Whether this node is the one that would write a new record. Its probes say so."""
        url, peers, cluster = self._placement
        return self._me.record is None and not cluster and url == peers[0]

    def answer(self, *, may_bootstrap: bool) -> ProbeResponse:
        """Answer a probe while this node has no log. ``may_bootstrap`` is that of the sender."""
        if may_bootstrap and not self.may_bootstrap:
            # The sender may now write a record. A record that is still on its way to this node may
            # be from the sender's previous disk, and binding to it would split the founders.
            self.epoch += 1
        url, peers, _ = self._placement
        return ProbeResponse(url, self._me.incarnation, peers, self._me.record)

    def urls_to_probe(self, own_view: ClusterView | None = None) -> tuple[str, ...]:
        """Return the URLs to probe. ``own_view`` is this node's view, once it runs."""
        record, latest = self._me.record, self._latest_configuration(own_view)
        members = latest.members if latest else record.founders if record else ()
        urls = (*(each.url for each in members if each.url), *self._placement.peers)
        return tuple({address(url): url for url in urls}.values())

    def record_response(self, url: str, epoch: int, response: ProbeResponse | str) -> None:
        """Record the answer from ``url``, or the reason that there was none."""
        key = address(url)
        incarnation = self._me.incarnation
        if (
            isinstance(response, ProbeResponse)
            and response.incarnation != incarnation
            and address(response.url) != key
        ):
            response = f"the node there calls itself {response.url}; use one spelling everywhere"
        if isinstance(response, str):
            self._responses.pop(key, None)
            self._errors[key] = response
        else:
            self._responses[key], self._response_epochs[key] = response, epoch

    def forget_leader(self) -> None:
        """Discard the leader's answer, which is out of date after a ``Propose``."""
        if (leader := self._find_leader()) is not None:
            del self._responses[address(leader[0])]

    # --- decisions --------------------------------------------------------------------------------

    def decide(self, own_view: ClusterView | None = None) -> Step:
        """Return the next step. ``own_view`` is this node's view, once it runs."""
        record = self._me.record
        if record is None:
            return self._decide_unbound()
        if own_view is not None:
            return self._decide_running(record, own_view)
        initial_member = self._find_own_member(record.founders)
        if initial_member is not None:
            return self._decide_bootstrap(record, initial_member)
        return self._decide_join(record)

    def _decide_unbound(self) -> Step:
        peers, cluster = self._placement.peers, self._placement.cluster
        for key, response in self._responses.items():
            if (
                response.record
                and self._response_epochs[key] == self.epoch
                and self._may_bind(response)
            ):
                return Bind(response.record)
        blockers = self._bootstrap_blockers()
        if cluster:
            return Wait(
                f"no peer is a node of cluster {cluster}"
                f" ({format_url_errors(blockers) or 'all are'}"
                f"{'' if blockers else ' empty'}). Start a node that has its data, or restore a"
                " backup. To form a new, empty cluster instead, start without a cluster ID"
            )
        if blockers:
            return Wait(
                "a new cluster forms only when every peer is running, empty and has the same peer"
                f" list, and no peer has a cluster to join ({format_url_errors(blockers)})"
            )
        if not self.may_bootstrap:
            return Wait(f"every peer is empty, and {peers[0]} is about to form the cluster")
        return Bind(self._new_bootstrap_record())

    def _may_bind(self, response: ProbeResponse) -> bool:
        """Whether a peer's cluster is ours, and not a stranger's at a reused address."""
        assert response.record is not None
        if self._placement.cluster:
            return response.record.cluster == self._placement.cluster
        members = response.view.configuration.members if response.view else response.record.founders
        peer_addresses = [address(url) for url in self._placement.peers]
        voters = [address(each.url) in peer_addresses for each in members if each.part and each.url]
        return self._url_owner(members) is not None or 2 * sum(voters) > len(voters)

    def _bootstrap_blockers(self) -> dict[str, str]:
        peers = self._placement.peers
        blockers = {}
        for url in peers if len(peers) > 1 else ():
            response = self._responses.get(address(url))
            if url == self._placement.url:
                if reason := self._unreachable_reason():
                    blockers[url] = reason
            elif response is None:
                blockers[url] = self._probe_error(url)
            elif response.record is not None:
                blockers[url] = f"is in cluster {response.record.cluster}" + (
                    ""
                    if self._may_bind(response)
                    else ", which is not this node's; check the peers"
                )
            elif list(map(address, response.peers)) != list(map(address, peers)):
                blockers[url] = f"has another peer list: {','.join(response.peers)}"
        return blockers

    def _new_bootstrap_record(self) -> BootstrapRecord:
        incarnations = {key: response.incarnation for key, response in self._responses.items()}
        incarnations[self._address] = self._me.incarnation
        initial_members = tuple(
            Member(node, incarnations[address(url)], Part.VOTER, url)
            for node, url in enumerate(self._placement.peers, 1)
        )
        return BootstrapRecord(
            f"{self._rng.getrandbits(128):032x}", initial_members, self._settings
        )

    def _decide_bootstrap(self, record: BootstrapRecord, initial_member: Member) -> Step:
        # If two founders served and were then wiped, a third that had never stored the record
        # would form a second cluster with them.
        unbound_reasons = self._explain_unbound_members(
            each for each in record.founders if each != initial_member
        )
        if unbound_reasons and self._latest_configuration() is None:
            return Wait(
                f"cluster {record.cluster} starts when every founder has stored its ID"
                f" ({format_url_errors(unbound_reasons)})"
            )
        return Install(initial_member, record.founders)

    def _decide_join(self, record: BootstrapRecord) -> Step:
        latest = self._latest_configuration()
        if latest is not None and (member := self._find_own_member(latest.members)) is not None:
            return Install(member, latest.members)
        leader = self._find_leader()
        if leader is None:
            return self._wait_for_leader(record, latest)
        url, view = leader
        holder = self._url_owner(view.configuration.members)
        if holder is None and self._me.was_member:
            return Wait(
                f"no member of cluster {record.cluster} has the URL {self._placement.url}, so this"
                " node was removed. To join as a new node, empty its data directory"
            )
        if reason := self._url_conflict_reason(view):
            return Wait(reason)
        node = view.configuration.next_node
        learner = Member(node, self._me.incarnation, Part.LEARNER, self._placement.url)
        new_config = plans.with_member(self._with_url_released(view.configuration), learner)
        return Propose(url, new_config, f"add this node as learner {node}")

    def _decide_running(self, record: BootstrapRecord, own_view: ClusterView) -> Step:
        leader = self._find_leader()
        if leader is None:
            return self._wait_for_leader(record, self._latest_configuration(own_view))
        url, view = leader
        latest = view.configuration
        me = self._find_own_member(latest.members)
        if me is None:
            if own_view.node >= latest.next_node or not view.is_settled:
                return Wait(f"configuration {latest.version} does not list this node")
            return Removed() if self._url_owner(latest.members) is None else Replaced()
        if replaced_nodes := [each.node for each in latest.members if not (each.part or each.url)]:
            text = f"remove the replaced node {', '.join(map(str, replaced_nodes))}"
            return Propose(url, plans.without_members(latest, replaced_nodes), text)
        if not me.url:
            # This disk was away, and a successor began to replace it.
            if reason := self._url_conflict_reason(view):
                return Wait(reason)
            restored = [me._replace(url=self._placement.url)]
            return Propose(
                url,
                plans.with_updated_members(self._with_url_released(latest), restored),
                "restore its URL",
            )
        if self._is_joining and not me.part:
            return self._request_promotion(url, view, own_view, me)
        if self._is_joining and not view.is_settled:
            return Wait(f"configuration {latest.version} is not settled yet")
        return Done()

    def _request_promotion(
        self, url: str, view: ClusterView, own_view: ClusterView, me: Member
    ) -> Step:
        latest = view.configuration
        if me.node not in view.connected:
            return Wait(f"node {me.node} has no connection to the leader; the log gives the cause")
        if own_view.applied_through + LAG_SLOTS_MAX < view.applied_through:
            return Wait(f"node {me.node} is catching up with the leader")
        for each in latest.members:
            if each.part is Part.VOTER and not each.url:
                new_config = plans.with_replacements(latest, {each.node: me})
                return Propose(url, new_config, f"take over the vote of node {each.node}")
        try:
            new_config = plans.with_updated_members(latest, [me._replace(part=Part.VOTER)])
        except plans.PlanRefused as error:
            return Wait(f"{error.reason}: run `paxos member promote {me.node}` with new quorums")
        return Propose(url, new_config, "promote this node to a voter")

    def _wait_for_leader(self, record: BootstrapRecord, latest: Configuration | None) -> Wait:
        voters = [each for each in (latest.members if latest else record.founders) if each.part]
        reasons_by_url = {
            each.url or f"node {each.node}": reason
            for each in voters
            if (reason := self._down_reason(each))
        }
        if 2 * len(reasons_by_url) < len(voters):
            return Wait(f"cluster {record.cluster} has no leader yet")
        return Wait(
            f"cluster {record.cluster} has no quorum: {len(voters) - len(reasons_by_url)} of"
            f" {len(voters)}"
            f" voters are running ({format_url_errors(reasons_by_url)}). Start the others. If"
            " their data is"
            " lost for good, see `paxos recover --help`"
        )

    # --- URLs -------------------------------------------------------------------------------------

    def _url_owner(self, members: Iterable[Member]) -> Member | None:
        return next((each for each in members if address(each.url) == self._address), None)

    def _with_url_released(self, latest: Configuration) -> Configuration:
        """Take this node's URL from its holder. A voter keeps its vote until it is succeeded.

        A learner is dropped. Otherwise, repeated wipes would leave dead learners behind.
        """
        holder = self._url_owner(latest.members)
        members = (each._replace(url="") if each == holder else each for each in latest.members)
        return replace(latest, members=tuple(each for each in members if each.part or each.url))

    def _url_conflict_reason(self, leader: ClusterView) -> str:
        """Keep two live processes from replacing each other. Safety does not depend on this."""
        url = self._placement.url
        if reason := self._unreachable_reason():
            return f"this node joins once its URL reaches it ({format_url_errors({url: reason})})"
        holder = self._url_owner(leader.configuration.members)
        if holder is not None and holder.part is Part.WITNESS:
            return f"{url} is a witness: run `paxos member replace {holder.node} --url {url} DIR`"
        if holder is not None and holder.node in (leader.node, *leader.connected):
            return f"node {holder.node} has the URL {url} and is still running; stop one of the two"
        return ""

    def _unreachable_reason(self) -> str:
        for key, response in self._responses.items():
            if response.incarnation == self._me.incarnation and key != self._address:
                return f"this node is also listed as {key}; use one spelling everywhere"
        own_response = self._responses.get(self._address)
        if own_response is None:
            return self._probe_error(self._placement.url)
        return (
            ""
            if own_response.incarnation == self._me.incarnation
            else "another process answers there"
        )

    # --- answers ----------------------------------------------------------------------------------

    def _find_own_member(self, members: Iterable[Member]) -> Member | None:
        return next((each for each in members if each.incarnation == self._me.incarnation), None)

    def _probe_error(self, url: str) -> str:
        return self._errors.get(address(url), "no answer yet")

    def _is_same_cluster(self, response: ProbeResponse) -> bool:
        local, remote = self._me.record, response.record
        return local is not None and remote is not None and local.cluster == remote.cluster

    def _explain_unbound_members(self, members: Iterable[Member]) -> dict[str, str]:
        """Return why each member's URL is not bound to this node's cluster, if it is not."""
        reasons_by_url = {}
        for member in members:
            response = self._responses.get(address(member.url))
            if response is None:
                reasons_by_url[member.url] = self._probe_error(member.url)
            elif response.record is None:
                reasons_by_url[member.url] = "is empty"
            elif not self._is_same_cluster(response):
                reasons_by_url[member.url] = (
                    f"is in cluster {response.record.cluster}; to join that one, empty this node's"
                    " data directory"
                )
        return reasons_by_url

    def _down_reason(self, member: Member) -> str:
        if not member.url:
            return "is being replaced"
        if reasons_by_url := self._explain_unbound_members([member]):
            return reasons_by_url[member.url]
        response = self._responses[address(member.url)]
        if response.incarnation != member.incarnation:
            return "has lost its data"
        return "" if response.view else "is starting"

    def _peer_views(self) -> list[tuple[str, ClusterView]]:
        return [
            (a.url, a.view) for a in self._responses.values() if a.view and self._is_same_cluster(a)
        ]

    def _latest_configuration(self, own_view: ClusterView | None = None) -> Configuration | None:
        configurations = [view.configuration for _, view in self._peer_views()]
        configurations += [own_view.configuration] if own_view else []
        return max(configurations, key=lambda each: each.version, default=None)

    def _find_leader(self) -> tuple[str, ClusterView] | None:
        """Return the URL and view of a leader that knows the latest configuration."""
        latest = self._latest_configuration()
        for url, view in self._peer_views():
            if latest and view.leader == view.node and view.configuration.version == latest.version:
                return url, view
        return None
