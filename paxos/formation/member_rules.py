"""The rules of a running node: it gets its vote, records a new address, and watches its peers.

No rule lowers the cluster's fault tolerance. A successor takes the vote of a node that has none to
give. Any other newcomer first serves as a learner for a while, and the voters then grow only to an
odd number, and only while all of them are running. The peers of a restored node do not wait,
because commands wait for them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from paxos.core.config import Configuration, Member, Part
from paxos.core.ids import Voter
from paxos.formation.messages import Candidate, ClusterView, Phase, Probe, ProbeResponse
from paxos.formation.placement import Placement
from paxos.formation.retirement import reason_to_retire
from paxos.formation.steps import Copied, Done, Propose, Removed, Replaced, Retire, Step, Wait
from paxos.formation.survey import Survey, member_urls, unique_urls
from paxos.net.urls import address
from paxos.operations import membership_plans as plans
from paxos.operations.diagnostics import FOREIGN_PEER_REMEDY

LAG_SLOTS_MAX = 64
"""A learner asks for a vote once it is this close to the leader, which then checks for itself."""

PROBATION_S = 10.0
"""How long a new node serves as a learner before it may become an additional voter."""

UNLISTED_PROBATION_S = 60.0
"""The same for a node that its own peer list does not name, which may be a long test run."""

AUDIT_INTERVAL_S = 5.0
"""How often an idle node probes: a settled one its own URL and strangers, a learner everyone."""


class MemberRules(Survey[ClusterView]):
    """The decisions of one node while its log is open.

    Args:
        is_joining: Whether the node has yet to get its vote. Only such a node promotes itself, so a
            restart cannot undo an operator's demotion.
        is_moving: Whether the cluster has yet to record the node's new address.
        find_returned_log: Returns the incarnation of a predecessor whose log has come back, and the
            directory of this node's log. The other arguments are those of ``Survey``.
    """

    def __init__(
        self,
        placement: Placement,
        me: Candidate,
        boot: int,
        now: float,
        *,
        is_joining: bool,
        is_moving: bool,
        find_returned_log: Callable[[], tuple[int, str] | None] = lambda: None,
    ) -> None:
        super().__init__(placement, me, boot, now)
        # These two only change from True to False. Both hold if a node moves before it has its
        # vote, and the move is then finished first.
        self._is_joining = is_joining
        self._is_moving = is_moving
        self._find_returned_log = find_returned_log
        # When this learner was first connected and caught up, or infinity. Its probation starts
        # then, and does not start again if it falls behind.
        self._serving_since = float("inf")
        # Whether a restored node, the only voter, needs this learner's vote to accept commands.
        self._is_awaited = False
        # This node's entry at the last decision. None while it is joining, moving or not listed.
        self._settled_member: Member | None = None
        # When it next probes the URLs that it otherwise skips; see ``AUDIT_INTERVAL_S``.
        self._next_audit = now
        # Whether the last decision was that this learner, past its probation, still waits for a
        # vote. That may last indefinitely, so it probes only at audits while it has a leader.
        self._is_idle = False
        # By incarnation, the URL at which a member was last found running, and the latest
        # configuration version at that time. A later configuration overrides the URL.
        self._locations: dict[int, tuple[str, int]] = {}

    def finish(self) -> None:
        """Record that a ``Done`` step was carried out."""
        if self._is_moving:
            self._is_moving = False
        else:
            self._is_joining = False

    def _phase(self, now: float) -> Phase:
        if self._is_moving:
            return Phase.MOVING
        if not self._is_joining:
            return Phase.MEMBER
        return Phase.ELIGIBLE if now >= self._serving_since + self._probation_s else Phase.JOINING

    @property
    def _probation_s(self) -> float:
        if not self._placement.is_listed:
            return UNLISTED_PROBATION_S
        return 0.0 if self._is_awaited else PROBATION_S

    # --- addresses --------------------------------------------------------------------------------

    def locate(self, latest: Configuration | None, voter: Voter, stored_url: str) -> str:
        """Return the URL at which this node and its clients reach a member, or "" if it is unknown.

        A stored URL may be that of another deployment, if the log was moved or is being replayed.

        Args:
            latest: This node's latest configuration, or None before it has read its log.
            voter: The member.
            stored_url: Its URL in a configuration or in the cluster file.
        """
        is_current = not (self._is_joining or self._is_moving)
        if voter.incarnation == self._me.incarnation:
            is_stale = not is_current and not self._placement.is_at(stored_url)
            return self._placement.url if is_stale else stored_url
        url, version = self._locations.get(voter.incarnation, ("", 0))
        if latest is not None and latest.version <= version:
            return stored_url if address(stored_url) == address(url) else url
        is_known = is_current and stored_url in member_urls(latest)
        return stored_url if is_known or self._placement.lists(stored_url) else ""

    def _update_locations(self, own_view: ClusterView) -> None:
        latest = self._latest_configuration(own_view)
        assert latest is not None
        found: dict[int, list[str]] = {}
        for response in self._running_peers():
            found.setdefault(response.incarnation, []).append(response.url)
        locations = {}
        for member in (*own_view.configuration.members, *latest.members):
            if urls := found.get(member.incarnation):
                is_there = address(member.url) in map(address, urls)
                locations[member.incarnation] = (
                    member.url if is_there else urls[0],
                    latest.version,
                )
            elif member.incarnation in self._locations:
                locations[member.incarnation] = self._locations[member.incarnation]
        self._locations = locations

    # --- probes -----------------------------------------------------------------------------------

    def urls_to_probe(self, now: float, own_view: ClusterView) -> tuple[str, ...]:
        """See ``Survey``. A settled node probes only peers that it has no connection to."""
        configuration = own_view.configuration
        placement = self._placement
        is_audit_due = now >= self._next_audit
        if is_audit_due:
            self._next_audit = now + AUDIT_INTERVAL_S
        if self._is_idle and own_view.leader and not is_audit_due:
            return ()
        # Anyone can send a probe, so only the answer at a caller's URL can retire this node.
        callers = [c.url for c in self._recent_calls(now) if c.url and self._is_foreign(c.cluster)]
        if not self._is_settled(own_view):
            own_urls = () if self._is_joining or self._is_moving else member_urls(configuration)
            return unique_urls(*callers, *own_urls, *super().urls_to_probe(now, own_view))
        me = configuration.member(own_view.node)
        assert me is not None
        connected = [m.url for m in configuration.members if m.node in own_view.connected]
        if not placement.is_forwarded:
            connected.append(placement.url)
        skipped = set(map(address, connected))
        urls = unique_urls(*callers, *member_urls(configuration), *placement.peers)
        urls = tuple(url for url in urls if address(url) not in skipped)
        for key in self._responses.keys() - map(address, urls):
            del self._responses[key]
        if is_audit_due:
            return urls
        return tuple(
            url
            for url in urls
            if url in callers or (url != me.url and self._is_member(own_view, url))
        )

    def probe_for(self, url: str, own_view: ClusterView) -> Probe:
        """See ``Survey``."""
        assert self._me.record is not None
        is_expected = self._is_member(own_view, url) or self._is_listed_relative(url)
        cluster = self._me.record.cluster if is_expected else ""
        is_new = self._is_joining and not self._me.is_successor
        return Probe(url=self._placement.url, cluster=cluster, is_new=is_new)

    def answer(self, probe: Probe, now: float, own_view: ClusterView) -> ProbeResponse:
        """See ``Survey``. A node that has not moved answers with the URL that its peers know."""
        response = super().answer(probe, now, own_view)
        me = self._own_member(own_view)
        is_current = self._phase(now) is Phase.MEMBER
        return replace(response, url=me.url) if me and me.url and is_current else response

    def _is_member(self, own_view: ClusterView, url: str) -> bool:
        return address(url) in map(address, member_urls(own_view.configuration))

    def _is_listed_relative(self, url: str) -> bool:
        """Whether a peer runs a related cluster, which must learn that the two have met."""
        assert self._me.record is not None
        response = self._responses.get(address(url))
        record = response.record if response and self._placement.lists(url) else None
        if record is None or not self._is_foreign(record.cluster):
            return False
        return record.lineage.is_related_to(self._me.record.lineage)

    def _own_member(self, own_view: ClusterView) -> Member | None:
        return self._find_own_member(own_view.configuration.members)

    def _is_settled(self, own_view: ClusterView) -> bool:
        me = self._own_member(own_view)
        return bool(own_view.leader and me and me.url and not (self._is_joining or self._is_moving))

    def conflict(self, now: float) -> tuple[str, bool]:
        """Describe a twin, a wrong URL, or peers in other clusters, if there is such a conflict.

        Also say whether half or more of the peers are in other clusters.
        """
        assert self._me.record is not None
        for key, response in self._responses.items():
            if self._is_twin(response):
                return (
                    f"another process runs as this node at {key}, on a copy of its directory or on"
                    " the original. Stop the copy, and move its directory aside",
                    False,
                )
        me = self._settled_member
        url = self._placement.url
        if me and me.url and not self._placement.is_at(me.url) and self._has_failed(me.url):
            return (
                f"the cluster has the URL {me.url} for this node, but it runs at {url}. Move it"
                f" there, or undo the change: `paxos member update {me.node} --url {url}"
                f" --endpoints {url}`",
                False,
            )
        clusters = {
            each.url: each.record.cluster
            for each in self._responses.values()
            if each.record and self._is_foreign(each.record.cluster)
        }
        retired = {each.url for each in self._responses.values() if each.retired}
        rivals = sum(map(self._placement.lists, clusters.keys() - retired))
        is_outnumbered = 2 * rivals >= len(self._placement.peers)
        clusters |= {
            c.url: c.cluster for c in self._recent_calls(now) if self._is_foreign(c.cluster)
        }
        if not clusters:
            return "", False
        peers = ", ".join(
            f"{url} is in {'the retired cluster' if url in retired else 'cluster'} {each}"
            for url, each in sorted(clusters.items())
        )
        return (
            f"this node is in cluster {self._me.record.cluster}, but its peer {peers}."
            f" {FOREIGN_PEER_REMEDY}",
            is_outnumbered,
        )

    # --- decisions --------------------------------------------------------------------------------

    def decide(self, now: float, own_view: ClusterView) -> Step:
        """See ``Survey``. The reasons to stop come first, because they need no leader."""
        assert self._me.record is not None
        for response in self._responses.values():
            if reason := reason_to_retire(self._me.record.lineage, own_view, response):
                return Retire(reason)
        self._update_locations(own_view)
        latest = self._latest_configuration(own_view)
        assert latest is not None
        me = self._find_own_member(latest.members)
        self._is_idle = False
        self._settled_member = me if self._phase(now) is Phase.MEMBER else None
        if self._is_settled(own_view):
            return Wait("")
        if copied := self._yield_to_twin(own_view, me):
            return copied
        leader = self._find_leader()
        if leader is None or leader[1].configuration.version != latest.version:
            return self._wait_for_leader(latest, self._returned_log_fix(latest))
        url, view = leader
        return self._decide_with_leader(now, url, view, own_view)

    def _yield_to_twin(self, own_view: ClusterView, me: Member | None) -> Copied | None:
        """Of two processes with one identity, only one that is cut off and behind gives way."""
        recorded_url = me.url if me and not self._is_moving else ""
        for url in (self._placement.url, recorded_url):
            twin = self._responses.get(address(url))
            view = twin.view if twin and self._is_twin(twin) else None
            if view and view.leader and view.applied_through >= own_view.applied_through:
                return Copied(url)
        return None

    def _decide_with_leader(
        self, now: float, url: str, view: ClusterView, own_view: ClusterView
    ) -> Step:
        """Return the next step toward being settled, given the leader's ``url`` and ``view``.

        The order is: be listed, record a new address, clean up after replacements, get a vote.
        """
        # The URLs of the bootstrap configuration may differ between the nodes.
        latest = view.configuration
        me = self._own_member(view)
        if me is None:
            if own_view.node >= latest.next_node or not view.is_settled:
                return Wait(f"configuration {latest.version} does not list this node")
            return Removed() if self._url_owner(latest.members) is None else Replaced()
        # A node that was replaced while it moved must leave, or it would stay a learner for good.
        # It then joins again only if it has moved to the URL of a member that it can succeed.
        is_replaced = not (me.part or me.url)
        if self._is_moving and not is_replaced:
            return self._decide_move(url, view, own_view, me)
        if replaced_nodes := [each.node for each in latest.members if not (each.part or each.url)]:
            text = f"remove the replaced node {', '.join(map(str, replaced_nodes))}"
            return Propose(url, plans.without_members(latest, replaced_nodes), text)
        if not me.url:
            # This disk was away, and a successor began to replace it.
            if reason := self._url_conflict_reason(view):
                return Wait(reason)
            released = replace(latest, members=self._with_url_released(latest.members))
            restored = [me._replace(url=self._placement.url)]
            return Propose(url, plans.with_updated_members(released, restored), "restore its URL")
        if not self._is_joining:
            return Wait(f"the leader at {url} has no connection to this node; see both logs")
        if not me.part:
            return self._request_vote(now, url, view, own_view, me)
        if not view.is_settled or self._own_member(own_view) is None:
            return Wait(f"configuration {latest.version} is not settled yet")
        return Done()

    def _returned_log_fix(self, latest: Configuration) -> str:
        incarnation, path = self._find_returned_log() or (0, "")
        if not any(each.part and each.incarnation == incarnation for each in latest.members):
            return ""
        return f" One voter's log is next to this node's: move {path} away, and restart this node."

    def _decide_move(self, url: str, view: ClusterView, own_view: ClusterView, me: Member) -> Step:
        latest = view.configuration
        placement = self._placement
        if placement.is_at(me.url):
            own_member = self._own_member(own_view)
            if own_member is not None and placement.is_at(own_member.url):
                return Done()
            return Wait(f"node {me.node} is catching up with the leader")
        if len(placement.peers) > 1 and (reason := self._unreachable_reason()):
            return Wait(f"this node moves once its URL reaches it ({placement.url}: {reason})")
        found = {incarnation: each for incarnation, (each, _) in self._locations.items()}
        found[me.incarnation] = placement.url
        leader = latest.member(view.node)
        has_leader_moved = leader is None or address(leader.url) != address(url)

        def new_url(member: Member) -> str:
            if member == me or (member.incarnation in found and member.node in view.connected):
                return found[member.incarnation]
            if member.node == view.node:
                return url
            # If the whole cluster has left, whatever runs at the remaining URLs is not part of it.
            is_left_behind = has_leader_moved and not placement.lists(member.url)
            is_taken = any(
                address(each) == address(member.url) and incarnation != member.incarnation
                for incarnation, each in found.items()
            )
            return "" if is_taken or is_left_behind else member.url

        moved = [each._replace(url=new_url(each)) for each in latest.members]
        for waiting in (r for r in self._responses.values() if r.phase is Phase.DISPLACED):
            if any(m.incarnation == waiting.incarnation and not m.url for m in moved):
                return Wait(
                    f"the new URLs are recorded once the node at {waiting.url} has moved too, or is"
                    " stopped. Its log says what to do"
                )
        kept = replace(latest, members=tuple(each for each in moved if each.part or each.url))
        return Propose(url, plans.with_updated_members(kept, ()), "record its new URL")

    def _completes_restore(self, url: str, latest: Configuration, own_view: ClusterView) -> bool:
        """Whether the restored node is the only voter and lists this one, which has its state."""
        record = self._me.record
        assert record is not None
        return (
            record.origin is not None
            and len(record.founders) == 1
            and latest.voters == (record.founders[0].voter,)
            and own_view.applied_through > record.origin.slot
            and any(map(self._placement.is_at, self._responses[address(url)].peers))
        )

    def _request_vote(
        self, now: float, url: str, view: ClusterView, own_view: ClusterView, me: Member
    ) -> Step:
        latest = view.configuration
        if me.node not in view.connected:
            return Wait(f"node {me.node} has no connection to the leader; the log gives the cause")
        if own_view.applied_through + LAG_SLOTS_MAX < view.applied_through:
            return Wait(f"node {me.node} is catching up with the leader")
        self._serving_since = min(self._serving_since, now)
        self._is_awaited = self._completes_restore(url, latest, own_view)
        is_eligible = self._phase(now) is Phase.ELIGIBLE
        for each in latest.members:
            if each.part is Part.VOTER and not each.url and (is_eligible or self._me.is_successor):
                new_config = plans.with_replacements(latest, {each.node: me})
                return Propose(url, new_config, f"take over the vote of node {each.node}")
        voters = [each for each in latest.members if each.part]
        eligible = [r.incarnation for r in self._running_peers() if r.phase is Phase.ELIGIBLE]
        partners = [
            each
            for each in latest.members
            if each != me
            and not each.part
            and each.incarnation in eligible
            and each.node in view.connected
        ]
        promoted = [me, *partners[: len(voters) % 2]]
        if not is_eligible:
            condition = f"it has run for {self._probation_s:g} s"
        elif down := [m.node for m in voters if m.node not in (view.node, *view.connected)]:
            condition = f"voter {down[0]} is running or removed"
        elif (len(voters) + len(promoted)) % 2 == 0:
            condition = f"another node joins: {len(voters) + 1} voters tolerate no more failures"
        elif not self._placement.lists_majority([*voters, *promoted]):
            condition = "its peer list names most of the voters"
        else:
            try:
                new_voters = [each._replace(part=Part.VOTER) for each in promoted]
                new_config = plans.with_updated_members(latest, new_voters)
            except plans.PlanRefused as error:
                condition = f"it is given new quorums, because {error.reason}"
            else:
                nodes = " and ".join(str(each.node) for each in promoted)
                return Propose(url, new_config, f"promote to voter: node {nodes}")
        self._is_idle = is_eligible
        return Wait(
            f"node {me.node} serves as a learner until {condition}. `paxos member promote"
            f" {me.node}` gives it a vote now",
            may_serve=True,
        )
