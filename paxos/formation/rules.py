"""The rules of a node without a log: it forms a cluster, joins one, or replaces its former self.

Two clusters never share a disk, because a disk stores one record for good, and a cluster starts
only after the disks at all its URLs have stored its record. Silence never counts as an answer. A
node without a log never votes under an old identity: it has a new incarnation, and enters through
membership changes that need a quorum.

A former member rejoins only if some member has its URL. That shows that it was replaced. Otherwise
an operator removed it, and rejoining would undo that.

A node listens for 0.7 s before it forms a cluster. Its peer list may be out of date, and omit the
running members. Those try to connect to a lost peer twice a second.

Nodes that have lost all their volumes look like new ones. Unless an archive tells the two apart,
nodes with public URLs therefore need a permit from ``paxos bootstrap`` to form a cluster. A permit
names one process, is never stored, and counts for that process's next decision only. If the cluster
cannot form then, the permit is gone, and the command sends another for as long as it runs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from random import Random

from paxos.core.config import Member, Part
from paxos.formation.messages import (
    BootstrapRecord,
    Candidate,
    Phase,
    Probe,
    ProbeResponse,
    SettingValue,
)
from paxos.formation.placement import Placement
from paxos.formation.steps import Bind, Install, Propose, Refuse, Restore, Step, Wait
from paxos.formation.survey import CALL_WINDOW_S, Survey
from paxos.net.urls import address, format_url_errors
from paxos.operations import membership_plans as plans

UNLISTED_DELAY_S = 15.0
"""How long a node that no peer list names waits before it joins, so that a test run can end."""

MEMBERS_MAX = 50
"""No node adds itself to this many members, so that strays leave room for successors."""

_BOOTSTRAP_FIX = (
    "If this is the first start, run `paxos bootstrap` once. If the cluster has run before, its"
    " data is missing: check the volumes and PAXOS_DATA, or restore a backup"
)

_RESTORE_FIX = (
    " PAXOS_RESTORE has no effect, because this node found that cluster at a peer. To restore,"
    " stop all nodes, move every data directory aside (even those that were empty before), and"
    " only then start the nodes."
)


@dataclass(slots=True)
class ArchiveCheck:
    """What an empty node knows about its archive. The driver keeps it up to date.

    Attributes:
        restore: The node's ``restore`` setting.
        objection: Why no cluster may form now, or "" if the node has no archive or an unused one.
        is_used: Whether the objection is that the archive has data.
        failure: Why the last attempt to restore has failed, or "".
        has_archive: Whether the node has an ``archive`` setting.
    """

    restore: str = ""
    objection: str = ""
    is_used: bool = False
    failure: str = ""
    has_archive: bool = False


class CandidateRules(Survey[None]):
    """The decisions of one node, from an empty directory until it has a log.

    Create a new instance after each durable step, so that the next decision uses new answers.

    Args:
        settings: The settings of a cluster that this node forms.
        archive: What the node knows about its archive, if it has one.
        rng: The source of a new cluster's ID. The other arguments are those of ``Survey``.
    """

    def __init__(
        self,
        placement: Placement,
        me: Candidate,
        boot: int,
        now: float,
        *,
        settings: Mapping[str, SettingValue],
        rng: Random,
        archive: ArchiveCheck | None = None,
    ) -> None:
        super().__init__(placement, me, boot, now)
        self._archive = archive or ArchiveCheck()
        self._settings = settings
        self._rng = rng
        # Whether a permit has arrived since the last decision.
        self._has_permit = False

    def _phase(self, now: float) -> Phase:
        return Phase.JOINING

    @property
    def _may_bootstrap(self) -> bool:
        """Whether this node is the one that would write a new record. Its probes say so."""
        placement = self._placement
        is_first = placement.url == placement.peers[0]
        return self._me.record is None and not self._expects_cluster and is_first

    @property
    def _expects_cluster(self) -> bool:
        return bool(self._placement.cluster) and not self._archive.restore

    @property
    def _needs_permit(self) -> bool:
        placement = self._placement
        is_part_of_one_program = placement.is_embedded and len(placement.peers) == 1
        return placement.is_public and not (self._archive.has_archive or is_part_of_one_program)

    @property
    def _any_peer_needs_permit(self) -> bool:
        listed = (each for each in self._responses.values() if self._placement.lists(each.url))
        return self._needs_permit or any(each.needs_permit for each in listed)

    def probe_for(self, url: str, own_view: None = None) -> Probe:
        """See ``Survey``."""
        return Probe(self._may_bootstrap, self._placement.url, is_new=not self._me.is_successor)

    def answer(self, probe: Probe, now: float, own_view: None = None) -> ProbeResponse:
        """See ``Survey``."""
        if probe.may_bootstrap and not self._may_bootstrap:
            # The sender may now write a record. A record that is still on its way to this node may
            # be from the sender's previous disk, and binding to it would split the founders.
            self.epoch += 1
        if probe.permit == self._boot:
            self._has_permit = True
        return replace(
            super().answer(probe, now, own_view),
            restore=self._archive.restore,
            objection=self._archive.objection,
            needs_permit=self._me.record is None and self._needs_permit,
        )

    def decide(self, now: float, own_view: None = None) -> Step:
        """See ``Survey``."""
        has_permit, self._has_permit = self._has_permit, False
        record = self._me.record
        if record is None:
            return self._decide_unbound(now, has_permit=has_permit)
        initial_member = self._find_own_member(record.founders)
        if initial_member is not None:
            return self._decide_bootstrap(record, initial_member)
        return self._decide_join(record)

    # --- choosing a cluster -----------------------------------------------------------------------

    def _decide_unbound(self, now: float, *, has_permit: bool) -> Step:
        cluster = self._placement.cluster
        found = [
            (response.record, response)
            for key, response in self._responses.items()
            if response.record
            and self._response_epochs[key] == self.epoch
            and not response.retired
            and self._is_named(response.record, _members(response))
        ]
        for record, response in found:
            members = _members(response)
            if self._url_owner(members) is not None:
                return Bind(record, _has_vacancy(self._with_url_released(members)))
            if self._may_add_itself(response, now):
                return Bind(record)
        if found:
            return Wait(
                f"the peers are cluster {found[0][0].cluster}, and no peer list names this node's"
                f" URL {self._placement.url}. For a separate node, such as in a test, pass peers=()"
                " or unset PAXOS_PEERS. To grow the cluster, add this URL to the peers; unlisted"
                f" nodes join only in pairs, after {UNLISTED_DELAY_S:g} s"
            )
        blockers = self._bootstrap_blockers()
        if self._expects_cluster:
            return Wait(
                f"no peer is a node of cluster {cluster}"
                f" ({format_url_errors(blockers) or 'all are empty'}). Start a node that has its"
                " data, or restore the archive with PAXOS_RESTORE=latest. To form a new, empty"
                " cluster instead, start without a cluster ID"
            )
        if callers := self._describe_callers(now):
            return Wait(
                f"running {callers} expect a member at a URL of this peer"
                " list, so no new cluster forms. To rejoin, add their URLs to the peers. For a"
                " separate cluster, use other URLs"
            )
        if blockers:
            return Wait(
                "a new cluster forms only when every peer is running, empty and has the same peer"
                f" list, and no peer has a cluster to join ({format_url_errors(blockers)})."
                " Start every peer, and give all of them the same peers"
                + (f". {_BOOTSTRAP_FIX}" if self._any_peer_needs_permit else "")
            )
        return self._decide_founding(now, has_permit=has_permit)

    def _is_named(self, record: BootstrapRecord, members: Sequence[Member]) -> bool:
        """Whether a listed peer's cluster is ours, and not a stranger's at a reused address."""
        if self._placement.cluster:
            return self._placement.admits(record.lineage)
        voters = [each for each in members if each.part and each.url]
        return self._url_owner(members) is not None or self._placement.lists_majority(voters)

    def _may_add_itself(self, peer: ProbeResponse, now: float) -> bool:
        """Whether a node with a new URL is part of the deployment, rather than a stray process."""
        placement = self._placement
        listed = (
            url
            for each in self._responses.values()
            if each.boot != self._boot
            for url in each.peers
        )
        if placement.is_listed or any(map(placement.is_at, listed)):
            return True
        has_partner = not all(map(placement.lists, peer.newcomers))
        return has_partner and now >= self._started_at + UNLISTED_DELAY_S

    # --- forming a cluster ------------------------------------------------------------------------

    def _decide_founding(self, now: float, *, has_permit: bool) -> Step:
        """Decide among peers that are all empty. The archive of each one counts."""
        placement = self._placement
        archive = self._archive
        is_due = self._may_bootstrap and now >= self._started_at + CALL_WINDOW_S
        if archive.objection:
            is_final = is_due and archive.is_used
            return Refuse(archive.objection) if is_final else Wait(archive.objection)
        for peer in self._responses.values():
            if peer.objection and placement.lists(peer.url) and not placement.is_at(peer.url):
                return Wait(f"{peer.url} says: {peer.objection}")
        if self._any_peer_needs_permit and not has_permit:
            return Wait(f"every peer is empty. {_BOOTSTRAP_FIX}")
        if not is_due:
            action = "restore" if archive.restore else "form"
            return Wait(
                archive.failure
                or f"every peer is empty, and {placement.peers[0]} is about to {action} the cluster"
            )
        return Restore() if archive.restore else Bind(self._new_bootstrap_record())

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
                blockers[url] = f"is in cluster {response.record.cluster}"
                if response.retired:
                    blockers[url] += ", which is retired"
                elif response.phase is Phase.DISPLACED:
                    blockers[url] += ", and waits because its directory was moved or copied"
                elif not self._is_named(response.record, _members(response)):
                    blockers[url] += (
                        ", which is not this node's unless the peers name most of its voters"
                    )
            elif list(map(address, response.peers)) != list(map(address, peers)):
                blockers[url] = f"has another peer list: {','.join(response.peers)}"
            elif response.restore != self._archive.restore:
                blockers[url] = (
                    f"has PAXOS_RESTORE {response.restore or 'unset'}, and this node"
                    f" {self._archive.restore or 'unset'}; make them the same"
                )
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
        unbound_reasons = {
            each.url: reason
            for each in record.founders
            if each != initial_member and (reason := self._unbound_reason(each.url))
        }
        if unbound_reasons and self._latest_configuration() is None:
            return Wait(
                f"cluster {record.cluster} starts when every founder is a listed peer and has"
                f" stored its ID ({format_url_errors(unbound_reasons)})."
                f"{self._foreign_cluster_fix()}"
            )
        return Install(initial_member, record.founders)

    # --- joining a cluster ------------------------------------------------------------------------

    def _decide_join(self, record: BootstrapRecord) -> Step:
        latest = self._latest_configuration()
        if latest is not None and (member := self._find_own_member(latest.members)) is not None:
            return Install(member, latest.members)
        leader = self._find_leader()
        voters = tuple(
            each for each in (latest.members if latest else record.founders) if each.part
        )
        if leader is None and self._archive.restore and record.origin and len(voters) == 1:
            reason = self._down_reason(voters[0]) or "is starting"
            return Wait(
                f"cluster {record.cluster} was restored, and {voters[0].url} does not serve it yet"
                f" ({reason}). A large state takes a while to load; see that node's log."
                " If its disk is lost, restore again as in docs/operate/recovery.md"
            )
        if leader is None:
            return self._wait_for_leader(latest, _RESTORE_FIX if self._archive.restore else "")
        url, view = leader
        members = view.configuration.members
        if self._responses[address(url)].phase is Phase.MOVING:
            return Wait(f"cluster {record.cluster} has yet to record its new addresses")
        if self._url_owner(members) is None and (
            self._me.was_member or not self._is_named(record, members)
        ):
            return Wait(
                f"no member of cluster {record.cluster} has the URL {self._placement.url}, so this"
                " node was removed or has moved, or its directory is from another URL. `paxos"
                " member list` shows the members. To join as a new node, move the directory aside"
            )
        if reason := self._url_conflict_reason(view):
            return Wait(reason)
        if self._url_owner(members) is None and len(members) >= MEMBERS_MAX:
            return Wait(
                f"cluster {record.cluster} has {len(members)} members. Remove those that are gone"
                " with `paxos member remove`, or use `paxos member add`"
            )
        node = view.configuration.next_node
        learner = Member(node, self._me.incarnation, Part.LEARNER, self._placement.url)
        released = replace(view.configuration, members=self._with_url_released(members))
        return Propose(
            url, plans.with_member(released, learner), f"add this node as learner {node}"
        )


def _members(response: ProbeResponse) -> tuple[Member, ...]:
    assert response.record is not None
    return response.view.configuration.members if response.view else response.record.founders


def _has_vacancy(members: Sequence[Member]) -> bool:
    return any(each.part and not each.url for each in members)
